package receiver

import (
	"testing"
	"testing/synctest"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

func TestWithReceivedBody_NeedsASaving(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		f := func(received, wantEncoding, wantBody string) {
			t.Helper()
			req := &dmtv1.PeerExportRequest{Body: []byte("content"), Token: "ads"}
			got := rc.withReceivedBody(t.Context(), req, Payload{Body: req.Body, snappy: []byte(received)})
			if got.GetEncoding() != wantEncoding || string(got.GetBody()) != wantBody || got.GetToken() != "ads" {
				t.Errorf("withReceivedBody(%q) = %v, want %q in the encoding %q, with the token", received, got, wantBody, wantEncoding)
			}
		}
		f("small", "snappy", "small")
		f("even larger", "", "content")
	})
}
