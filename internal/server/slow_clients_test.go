package server_test

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server"
)

// Many kinds of slow client connect at once. Each is disconnected by its timeout, and other clients
// are not affected.
func TestSlowClients_AreDisconnectedWithoutAffectingOthers(t *testing.T) {
	onEachPortInBubble(t, func(t *testing.T, p *portFixture) {
		var all sync.WaitGroup
		defer all.Wait()
		// f sends text and then stalls. If drip is set, it keeps sending single bytes slowly.
		f := func(desc string, conn net.Conn, text, want string, drip bool) {
			t.Helper()
			all.Go(func() {
				if _, err := io.WriteString(conn, text); err != nil {
					t.Errorf("%s: %v", desc, err)
				}
				if drip {
					all.Go(func() { trickle(conn) })
				}
				response, err := io.ReadAll(conn)
				if errors.Is(err, os.ErrDeadlineExceeded) || !strings.Contains(string(response), want) {
					t.Errorf("%s, more: %v: response %.300q, %v, want %q and a disconnect", desc, drip, response, err, want)
				}
			})
		}
		call := func(method, contentType string) string {
			return "POST /dmt.v1.Tracker/" + method + " HTTP/1.1\r\nHost: x\r\nContent-Type: " + contentType + "\r\nContent-Length: 1000000\r\n\r\n"
		}
		const late = "the request did not arrive in time"
		for _, drip := range []bool{false, true} {
			one := func() net.Conn { return p.dial(t, p.clientTLS, "http/1.1") }
			f("nothing", p.dial(t, nil), "", "", drip)
			f("the start of a TLS handshake", p.dial(t, nil), "\x16\x03\x01\x02\x00\x01", "", drip)
			f("a header", one(), "POST /dmt.v1.Tracker/Query HTTP/1.1\r\nHost: ", "", drip)
			f("a body", one(), call("AddValues", "application/json")+"{", late, drip)
			f("the request of a streaming RPC", one(), call("QueryStream", "application/json")+"{", late, drip)
			f("the request of a Connect stream", one(), call("Watch", "application/connect+json")+"\x00\x00\x0f\x00\x00{", late, drip)
		}
		two := func(desc, text, want string) {
			f(desc+" over HTTP/2", p.dial(t, p.clientTLS, "h2"), http2Preface+text, want, false)
		}
		two("nothing", "", "")
		two("a header", http2Frame(headersFrame, 0, 1, p.postHeaderBlock("/", "")), "")
		two("a body", http2Frame(headersFrame, endHeaders, 1, p.postHeaderBlock("/dmt.v1.Tracker/AddValues", "application/json"))+http2Frame(dataFrame, 0, 1, "{"), late)
		two("the request of a streaming RPC", http2Frame(headersFrame, endHeaders, 1, p.postHeaderBlock("/dmt.v1.Tracker/Watch", "application/connect+json"))+http2Frame(dataFrame, 0, 1, "\x00\x00\x0f"), late)

		// These clients request far more data than fits into the socket buffers, and never read it.
		unread := func(desc string, conn net.Conn, text string) {
			t.Helper()
			all.Go(func() { _, _ = io.WriteString(conn, text) }) // the server may stop reading before the end
			all.Go(func() {
				select {
				case <-p.closeSignals.channelFor(conn.LocalAddr()):
				case <-time.After(2 * longestTimeout): // HTTP/2 restarts the write timeout after a partial write
					t.Errorf("unread %s: still connected", desc)
				}
			})
		}
		const file = "/dmt/v1/tracker.proto" // the file has about 60 KB
		unread("responses", p.dial(t, p.clientTLS, "http/1.1"), strings.Repeat("GET "+file+" HTTP/1.1\r\nHost: x\r\n\r\n", 1000))
		requests := http2Preface + http2Frame(settingsFrame, 0, 0, "\x00\x04\x7f\xff\xff\xff") + http2Frame(windowFrame, 0, 0, "\x7f\x00\x00\x00")
		for i := range 200 {
			requests += http2Frame(headersFrame, endHeaders|endStream, uint32(2*i+1), "\x82"+p.postHeaderBlock(file, "")[1:])
		}
		unread("responses over HTTP/2", p.dial(t, p.clientTLS, "h2"), requests)
	})
}

// trickle writes single bytes slowly until a write fails.
func trickle(conn net.Conn) {
	for range 400 {
		if _, err := conn.Write([]byte(" ")); err != nil {
			return
		}
		time.Sleep(hangTimeout / 400)
	}
}

func TestSlowClients_StalledUploadFreesItsBuffer(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startReady(t, server.Options{})
		conn, err := networkOf(t).DialContext(t.Context(), "tcp", srv.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		f := func(text string, pause time.Duration, wantHeld bool) {
			t.Helper()
			if _, err := io.WriteString(conn, text); err != nil {
				t.Fatal(err)
			}
			time.Sleep(pause)
			if _, _, held := server.ResourcesInUse(srv); (held > 0) != wantHeld {
				t.Errorf("%d bytes are held after a pause of %v, want any: %v", held, pause, wantHeld)
			}
		}
		const header = "POST /v1/metrics HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 1000000\r\n\r\n"
		f(header+strings.Repeat(" ", 100_000), 9*time.Second, true)
		f(" ", 9*time.Second, true)
		f(" ", 11*time.Second, false)
	})
}

func TestSlowClients_OwnClientsMayPauseWhileBuffersAreSpare(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const budget, sent = 12 << 20, 1 << 20
		srv := startReady(t, server.Options{MemoryScale: 0.25})
		addSilentSenders := func(n int) {
			for range n {
				conn, err := networkOf(t).DialContext(t.Context(), "tcp", srv.Addr())
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { conn.Close() })
				io.WriteString(conn, "POST /dmt.v1.Tracker/Ingest HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"+
					"Dmt-Attempt: 3600000\r\nContent-Length: 2000000\r\n\r\n"+strings.Repeat(" ", sent))
			}
		}
		f := func(pause time.Duration, least, most int64) {
			t.Helper()
			time.Sleep(pause)
			if _, _, held := server.ResourcesInUse(srv); held < least || held > most {
				t.Errorf("%d bytes are held after a pause of %v, want %d to %d", held, pause, least, most)
			}
		}

		addSilentSenders(1)
		f(39*time.Second, sent, sent)
		f(2*time.Second, 0, 0)

		addSilentSenders(11)
		f(9*time.Second, 11*sent, budget)
		f(2*time.Second, 0, budget/2)

		// A graceful stop does not wait that long.
		time.Sleep(time.Minute)
		addSilentSenders(1)
		f(time.Second, sent, sent)
		if err := srv.Shutdown(t.Context()); err != nil {
			t.Errorf("Shutdown with a silent sender = %v, want nil", err)
		}
	})
}
