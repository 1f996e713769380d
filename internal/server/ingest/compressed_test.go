package ingest

import (
	"testing"
	"testing/synctest"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

func TestWithReceivedBody_NeedsFormat8AndASaving(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		current, upgrading := newTestIngester(t, validate.Limits{}), newUpgradingIngester(t, new(oldPeer))
		f := func(in *Ingester, received, wantEncoding, wantBody string) {
			t.Helper()
			req := &dmtv1.PeerExportRequest{Body: []byte("content"), Token: "ads"}
			got := in.withReceivedBody(t.Context(), req, Payload{Body: req.Body, snappy: []byte(received)})
			if got.GetEncoding() != wantEncoding || string(got.GetBody()) != wantBody || got.GetToken() != "ads" {
				t.Errorf("withReceivedBody(%q) = %v, want %q in the encoding %q, with the token", received, got, wantBody, wantEncoding)
			}
		}
		f(current, "small", "snappy", "small")
		f(current, "even larger", "", "content")
		f(upgrading, "small", "", "content")
	})
}

func TestReceivedBodyOf_GroupHasOnlyASize(t *testing.T) {
	w := &queuedRequests{received: resend.Body{SizeBytes: 3, Gzip: []byte("abc")}}
	if got := receivedBodyOf([]*queuedRequests{w}); got.Gzip == nil {
		t.Errorf("receivedBodyOf(one request) = %+v, want its body", got)
	}
	if got := receivedBodyOf([]*queuedRequests{w, w}); got.Gzip != nil || got.SizeBytes != 6 {
		t.Errorf("receivedBodyOf(two requests) = %+v, want only the size 6", got)
	}
}
