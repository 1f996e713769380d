package attempt

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A proxy has the whole upload, and a server that does not have it responds to the probes.
func TestDo_PrefersAcknowledgementsToReadiness(t *testing.T) {
	f := func(stalls int, want bool) {
		t.Helper()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
		}))
		defer server.Close()

		var hasProgressed atomic.Bool
		a := &attempt{ctx: ctx, began: time.Now(), timer: time.NewTimer(time.Hour)}
		a.Options = Options{Kind: Upload, Limit: time.Millisecond, Stalls: stalls, OnProgress: func() { hasProgressed.Store(true) }}
		r, _ := http.NewRequestWithContext(httptrace.WithClientTrace(ctx, a.newTrace()), http.MethodPost,
			server.URL+"/Service/Method", bytes.NewReader(make([]byte, 1<<20)))
		res, err := server.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if _, ok := readSendQueue(a.conn); !ok {
			t.Skip("the queue of a socket is unknown here")
		}

		probes := make(readyClient)
		_, stop := a.startProbes(probes, r)
		probes <- struct{}{}
		probes <- struct{}{} // the first has been judged
		stop()
		if got := hasProgressed.Load(); got != want {
			t.Errorf("after %d stalls, progress from a ready server = %v, want %v", stalls, got, want)
		}
	}
	f(0, false)
	f(maxStallsOnAcks-1, false)
	f(maxStallsOnAcks, true)
}

// readyClient responds to one probe for each value that it receives.
type readyClient chan struct{}

func (c readyClient) Do(r *http.Request) (*http.Response, error) {
	select {
	case <-c:
		return &http.Response{StatusCode: http.StatusOK, Header: http.Header{attemptHeader: {stateUnknown}}, Body: http.NoBody}, nil
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

// polledConn counts the attempts to read its queue.
type polledConn struct {
	net.Conn
	polls *atomic.Int64
}

func (c polledConn) SyscallConn() (syscall.RawConn, error) {
	c.polls.Add(1)
	return nil, errors.ErrUnsupported
}

// Alone this upload takes less than the limit, but not if it shares the link.
func TestDo_PollsTheQueueOfAMediumUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var polls atomic.Int64
		f := serve(t, working(0))
		f.client.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := f.link.DialContext(ctx, network, address)
			return polledConn{conn, &polls}, err
		}

		f.expect(Watch, 30_000, 0) // it has no probes, which read the queue too
		if n := polls.Load(); n != 3 {
			t.Errorf("%d polls in an upload of almost 4 s, want 3", n)
		}
	})
}
