package attempt

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

// The peer has acknowledged the whole upload, and a server that does not have it responds to the probes.
func TestDo_PrefersAcknowledgementsToReadiness(t *testing.T) {
	socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	if _, ok := readSendQueue(socket); !ok {
		t.Skip("the queue of a socket is unknown here")
	}

	f := func(name string, mayBeNarrow bool, probeTime time.Duration, wantStall bool) {
		synctest.Test(t, func(t *testing.T) {
			r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://a/Service/Method", bytes.NewReader(make([]byte, 1<<20)))
			began := time.Now()
			_, err := Do(bufferingClient{socket, probeTime}, r, Options{Kind: Upload, Limit: testLimit, MayBeNarrow: mayBeNarrow})
			if took := time.Since(began); wantStall && took != testLimit || !wantStall && err != nil {
				t.Errorf("%s: Do = %v after %v, want a stall after %v: %v", name, err, took, testLimit, wantStall)
			}
		})
	}
	f("frozen server", false, time.Millisecond, true)
	f("distant frozen server", false, 200*time.Millisecond, true)
	f("retry at a frozen server", true, time.Millisecond, true)
	f("retry through a tunnel", true, 200*time.Millisecond, false)
}

// bufferingClient responds to an upload after a minute. Its socket has an empty queue all the time.
type bufferingClient struct {
	socket    net.Conn
	probeTime time.Duration
}

func (c bufferingClient) Do(r *http.Request) (*http.Response, error) {
	wait := c.probeTime
	if !isProbe(r) {
		wait = time.Minute
		httptrace.ContextClientTrace(r.Context()).GotConn(httptrace.GotConnInfo{Conn: c.socket})
	}
	if !throttle.Sleep(r.Context(), wait) {
		return nil, r.Context().Err()
	}
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{attemptHeader: {stateUnknown}}, Body: http.NoBody}, nil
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
