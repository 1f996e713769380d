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

	const ms, succeeds = time.Millisecond, 0
	f := func(name string, meter *DelayMeter, c bufferingClient, stallsBy time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			c.socket = socket
			send := func(kind Kind, sizeBytes int) error {
				r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://a/Service/Method", bytes.NewReader(make([]byte, sizeBytes)))
				_, err := Do(c, r, Options{Kind: kind, Limit: testLimit, Delays: meter})
				return err
			}
			if err := send(Call, 0); (err != nil) != (c.statusTime == 0) {
				t.Fatalf("%s: status request: %v", name, err)
			}

			c.began = time.Now()
			err := send(Upload, 1<<20)
			if took := time.Since(c.began); (err == nil) != (stallsBy == succeeds) || err != nil && took > stallsBy {
				t.Errorf("%s: Do = %v after %v, want a stall within %v (0 for success)", name, err, took, stallsBy)
			}
		})
	}
	f("frozen server", new(DelayMeter), bufferingClient{statusTime: ms, probeTime: ms}, testLimit)
	f("frozen server, no meter", nil, bufferingClient{statusTime: ms, probeTime: ms}, testLimit)
	f("distant frozen server", new(DelayMeter), bufferingClient{statusTime: 150 * ms, probeTime: 150 * ms, connectTime: 300 * ms}, testLimit)
	f("distant frozen server, jitter", new(DelayMeter), bufferingClient{statusTime: 150 * ms, probeTime: 160 * ms}, testLimit)
	f("distant frozen server, more jitter", new(DelayMeter), bufferingClient{statusTime: 150 * ms, probeTime: 161 * ms}, 50*time.Second)
	f("distant frozen server, one late probe", new(DelayMeter), bufferingClient{statusTime: 150 * ms, probeTime: 150 * ms, hasHiccup: true}, testLimit)
	f("distant frozen server, failed status", new(DelayMeter), bufferingClient{probeTime: 150 * ms}, testLimit)

	f("tunnel", new(DelayMeter), bufferingClient{statusTime: 100 * ms, probeTime: 200 * ms}, succeeds)
	f("tunnel, short delay", new(DelayMeter), bufferingClient{statusTime: 100 * ms, probeTime: 115 * ms}, succeeds)
	f("tunnel, no meter", nil, bufferingClient{statusTime: 100 * ms, probeTime: 200 * ms}, succeeds)

	// With equal pauses, each probe would wait for the same 4 ms.
	f("tunnel, slow status", new(DelayMeter), bufferingClient{statusTime: time.Second, probeTime: 130 * ms, packetTime: 167 * ms}, succeeds)
}

// bufferingClient responds to an upload after a minute. Its socket has an empty queue all the time.
type bufferingClient struct {
	socket net.Conn
	began  time.Time // of the upload

	statusTime  time.Duration // of a request without a body, which fails if this is 0
	probeTime   time.Duration
	connectTime time.Duration // of each probe
	hasHiccup   bool          // no probe is answered in the fifth second of the upload, until its last 100 ms
	packetTime  time.Duration // if not 0, a probe also waits for the end of a packet of the upload
}

func (c bufferingClient) Do(r *http.Request) (*http.Response, error) {
	wait := time.Minute
	switch {
	case isProbe(r):
		throttle.Sleep(r.Context(), c.connectTime)
		wait = c.probeTime
		if age := time.Since(c.began); c.hasHiccup && age > 4*time.Second {
			wait = max(wait, 4900*time.Millisecond-age)
		}
		if c.packetTime > 0 {
			wait += c.packetTime - time.Since(c.began)%c.packetTime
		}
	case r.ContentLength == 0 && c.statusTime == 0:
		time.Sleep(time.Millisecond)
		return nil, syscall.ECONNREFUSED
	case r.ContentLength == 0:
		wait = c.statusTime
	}

	httptrace.ContextClientTrace(r.Context()).GotConn(httptrace.GotConnInfo{Conn: c.socket})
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

// On loopback, the sender's buffer alone would take the whole request.
func TestDo_ReportsOnlyARequestThatHasLeftTheSocket(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0") // nobody reads its connections
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	for sizeBytes, want := range map[int]bool{100: true, 1 << 20: false} {
		var wasSent atomic.Bool
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		limit := map[bool]time.Duration{true: time.Minute, false: 200 * time.Millisecond}[want]

		r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+listener.Addr().String()+"/Service/Method", bytes.NewReader(make([]byte, sizeBytes)))
		_, err := Do(&http.Client{Transport: new(http.Transport)}, r, Options{Kind: Upload, Limit: limit, OnSent: func() {
			wasSent.Store(true)
			cancel()
		}})
		if err == nil || wasSent.Load() != want {
			t.Errorf("Do with %d bytes = %v, and has reported them as sent: %v, want an error and %v", sizeBytes, err, wasSent.Load(), want)
		}
	}
}
