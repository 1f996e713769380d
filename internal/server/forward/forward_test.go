package forward_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
)

// fakeLeader returns the errors in errs in order, and then succeeds.
type fakeLeader struct {
	dmtv1connect.UnimplementedTrackerHandler
	errs    []error
	headers []http.Header
}

func (l *fakeLeader) Remove(ctx context.Context, _ *dmtv1.RemoveRequest) (*dmtv1.RemoveResponse, error) {
	l.headers = append(l.headers, api.RequestHeader(ctx))
	if n := len(l.headers); n <= len(l.errs) {
		return nil, l.errs[n-1]
	}
	return &dmtv1.RemoveResponse{}, nil
}

// remove calls AtLeader from a handler, because only a handler's context has a request header.
func remove(ctx context.Context, f *forward.Forwarder, forwardedBy string) error {
	err := errors.New("the handler was not called")
	handle := func(ctx context.Context, req *dmtv1.RemoveRequest) (*dmtv1.RemoveResponse, error) {
		_, err = forward.AtLeader(ctx, f, req, nil, dmtv1connect.TrackerClient.Remove)
		return &dmtv1.RemoveResponse{}, nil
	}

	r := httptest.NewRequestWithContext(ctx, http.MethodPost, dmtv1connect.TrackerRemoveProcedure, nil)
	r.Header.Set("Content-Type", "application/proto")
	r.Header.Set(api.ForwardedHeader, forwardedBy)
	connect.NewUnaryHandlerSimple(r.URL.Path, handle).ServeHTTP(httptest.NewRecorder(), r)
	return err
}

func TestAtLeader_WaitsForAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &fakeLeader{}
		node, f := nodetest.Follow(t, l)
		const election = 1234 * time.Millisecond
		time.AfterFunc(election, func() { node.SetLeader(nodetest.LeaderAddress) })
		began := time.Now()
		if err := remove(forward.WithAnonymous(t.Context()), f, ""); err != nil || time.Since(began) != election {
			t.Fatalf("AtLeader = %v after %v, want success after %v", err, time.Since(began), election)
		}
		if h := l.headers[0]; !api.IsForwarded(h) || h.Get(api.AnonymousHeader) == "" {
			t.Errorf("the leader got headers %v, want forwarded and anonymous", h)
		}
	})
}

func TestAtLeader_RetriesOnlyTransientErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &fakeLeader{errs: []error{connect.NewError(connect.CodeUnavailable, nil), connect.NewError(connect.CodeNotFound, nil)}}
		node, f := nodetest.Follow(t, l)
		node.SetLeader(nodetest.LeaderAddress)
		synctest.Wait()
		if err := remove(t.Context(), f, "other"); connect.CodeOf(err) != connect.CodeUnavailable || len(l.headers) != 0 {
			t.Fatalf("forwarded request: %v after %d calls, want unavailable after none", err, len(l.headers))
		}
		if err := remove(t.Context(), f, ""); connect.CodeOf(err) != connect.CodeNotFound || len(l.headers) != 2 {
			t.Fatalf("AtLeader = %v after %d calls, want not_found after 2", err, len(l.headers))
		}
		for i, h := range l.headers {
			if _, repeated := api.RetryAge(h); repeated != (i > 0) {
				t.Errorf("attempt %d is marked as a retry: %v", i, repeated)
			}
		}
	})
}

func TestWithCommandID_IsTheSameInAllAttempts(t *testing.T) {
	forwardedID := func(h http.Header) (id commandid.ID) {
		synctest.Test(t, func(t *testing.T) {
			l := &fakeLeader{errs: []error{connect.NewError(connect.CodeUnavailable, nil)}}
			node, f := nodetest.Follow(t, l)
			node.SetLeader(nodetest.LeaderAddress)
			if err := remove(forward.WithCommandID(t.Context(), h), f, ""); err != nil {
				t.Fatal(err)
			}

			id = api.CommandID(l.headers[0])
			if second := api.CommandID(l.headers[1]); second != id {
				t.Errorf("with %v, the attempts have the IDs %x and %x", h, id, second)
			}
		})
		return id
	}

	h := make(http.Header)
	if a, b := forwardedID(h), forwardedID(h); a == commandid.None || a == b {
		t.Errorf("two requests without an ID get %x and %x, want new ones", a, b)
	}

	api.SetRepeated(h, time.Second)
	if got := forwardedID(h); got != commandid.None {
		t.Errorf("a retry without an ID gets %x, want none", got)
	}

	api.SetCommandID(h, 0xabc)
	if got := forwardedID(h); got != 0xabc {
		t.Errorf("a request with the ID abc gets %x", got)
	}
}

func TestAtLeader_ReturnsTheCauseBeforeTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, f := nodetest.Follow(t, &fakeLeader{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if d, _ := api.FromError(remove(ctx, f, "")); d.GetReason() != api.ReasonNoLeader || ctx.Err() != nil {
			t.Errorf("AtLeader = %v with context error %v, want no_leader in time", d, ctx.Err())
		}
	})
}
