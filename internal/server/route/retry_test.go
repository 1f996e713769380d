package route

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// handlerClient serves a client's requests without a network.
type handlerClient struct{ http.Handler }

func (c handlerClient) Do(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	c.ServeHTTP(w, r)
	return w.Result(), nil
}

func TestRetryHints_ReachGRPCClients(t *testing.T) {
	f := func(sent *connect.Error, wantDelay time.Duration, wantHeader string) {
		t.Helper()
		fail := func(context.Context, *emptypb.Empty) (*emptypb.Empty, error) { return nil, sent }
		for name, h := range map[string]http.Handler{
			"middleware": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { Reject(w, r, sent) }),
			"handler":    connect.NewUnaryHandlerSimple("/s/m", fail, connect.WithInterceptors(RetryInterceptor())),
		} {
			client := connect.NewClient[emptypb.Empty, emptypb.Empty](handlerClient{h}, "http://member/s/m", connect.WithGRPC())
			_, err := client.CallUnary(t.Context(), connect.NewRequest(&emptypb.Empty{}))
			got, ok := errors.AsType[*connect.Error](err)
			if !ok || got.Error() != sent.Error() {
				t.Fatalf("%s: error %v, want %v", name, err, sent)
			}
			var delay time.Duration
			for _, d := range got.Details() {
				v, _ := d.Value() // v is nil for an unknown detail type
				if info, ok := v.(*errdetails.RetryInfo); ok {
					delay += info.GetRetryDelay().AsDuration()
				}
			}
			if header := got.Meta().Get("Retry-After"); delay != wantDelay || header != wantHeader {
				t.Errorf("%s: %v has RetryInfo %v and Retry-After %q, want %v and %q", name, sent, delay, header, wantDelay, wantHeader)
			}
		}
	}
	full := api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonDiskFull, RetryAfterMs: 1500}, "full")
	forwarded := connect.NewWireError(full.Code(), errors.New("the leader is full"))
	forwarded.AddDetail(full.Details()[0])
	f(full, 1500*time.Millisecond, "2")
	f(forwarded, 1500*time.Millisecond, "2")
	f(connect.NewError(connect.CodeUnavailable, errors.New("no detail")), api.ShortRetryMs*time.Millisecond, "1")
	f(api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "", ""), "permanent"), 0, "")
}

func TestWithRetryHints_LeavesAnExporterTimeToRetry(t *testing.T) {
	full := api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonDiskFull, RetryAfterMs: 10_000}, "full")
	for isForeign, want := range map[bool]time.Duration{true: 5 * time.Second, false: 10 * time.Second} {
		ctx := NewContext(t.Context(), &Route{IsForeign: isForeign})
		got := WithRetryHints(ctx, http.Header{"Content-Type": {"application/grpc"}}, full)

		v, _ := got.Details()[1].Value()
		info, _ := v.(*errdetails.RetryInfo)
		if header := got.Meta().Get("Retry-After"); header+"s" != want.String() || info.GetRetryDelay().AsDuration() != want {
			t.Errorf("foreign %v: Retry-After %q and RetryInfo %v, want %v", isForeign, header, info, want)
		}
	}
}
