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

// Slow clients, all at once: each is cut off in its time, and nobody else notices.
func TestSlowClients_AreCutOffAlone(t *testing.T) {
	onEachPortInBubble(t, func(t *testing.T, p *port) {
		var all sync.WaitGroup
		defer all.Wait()
		// f sends a text, and then nothing, or a byte now and then.
		f := func(what string, conn net.Conn, text, want string, drip bool) {
			t.Helper()
			all.Go(func() {
				if _, err := io.WriteString(conn, text); err != nil {
					t.Errorf("%s: %v", what, err)
				}
				if drip {
					all.Go(func() { trickle(conn) })
				}
				answer, err := io.ReadAll(conn)
				if errors.Is(err, os.ErrDeadlineExceeded) || !strings.Contains(string(answer), want) {
					t.Errorf("%s, more: %v: answered %.300q, %v, want %q and the end", what, drip, answer, err, want)
				}
			})
		}
		call := func(method, contentType string) string {
			return "POST /dmt.v1.Tracker/" + method + " HTTP/1.1\r\nHost: x\r\nContent-Type: " + contentType + "\r\nContent-Length: 1000000\r\n\r\n"
		}
		const late = "the request did not arrive in time"
		for _, drip := range []bool{false, true} {
			one := func() net.Conn { return p.dial(t, p.client, "http/1.1") }
			f("nothing", p.dial(t, nil), "", "", drip)
			f("the begin of TLS", p.dial(t, nil), "\x16\x03\x01\x02\x00\x01", "", drip)
			f("a header", one(), "POST /dmt.v1.Tracker/Query HTTP/1.1\r\nHost: ", "", drip)
			f("a body", one(), call("AddValues", "application/json")+"{", late, drip)
			f("the question of a stream", one(), call("QueryStream", "application/json")+"{", late, drip)
			f("the same of Connect", one(), call("Watch", "application/connect+json")+"\x00\x00\x0f\x00\x00{", late, drip)
		}
		two := func(what, text, want string) {
			f(what+" over HTTP/2", p.dial(t, p.client, "h2"), preface+text, want, false)
		}
		two("nothing", "", "")
		two("a header", frame(headersFrame, 0, 1, p.request("/", "")), "")
		two("a body", frame(headersFrame, endHeaders, 1, p.request("/dmt.v1.Tracker/AddValues", "application/json"))+frame(dataFrame, 0, 1, "{"), late)
		two("the question of a stream", frame(headersFrame, endHeaders, 1, p.request("/dmt.v1.Tracker/Watch", "application/connect+json"))+frame(dataFrame, 0, 1, "\x00\x00\x0f"), late)

		// Nobody reads what is asked for, far more than fits into the buffers of sockets.
		unread := func(what string, conn net.Conn, questions string) {
			t.Helper()
			all.Go(func() { _, _ = io.WriteString(conn, questions) }) // or as many as are taken
			all.Go(func() {
				select {
				case <-p.ends.of(conn.LocalAddr()):
				case <-time.After(2 * longestTimeout): // HTTP/2 restarts the write timeout after a partial write
					t.Errorf("%s that nobody reads: still connected", what)
				}
			})
		}
		const file = "/dmt/v1/tracker.proto" // 60 KB
		unread("answers", p.dial(t, p.client, "http/1.1"), strings.Repeat("GET "+file+" HTTP/1.1\r\nHost: x\r\n\r\n", 1000))
		ask := preface + frame(settingsFrame, 0, 0, "\x00\x04\x7f\xff\xff\xff") + frame(windowFrame, 0, 0, "\x7f\x00\x00\x00")
		for i := range 200 {
			ask += frame(headersFrame, endHeaders|endStream, uint32(2*i+1), "\x82"+p.request(file, "")[1:])
		}
		unread("answers over HTTP/2", p.dial(t, p.client, "h2"), ask)
	})
}

// trickle writes a byte now and then until nobody takes it.
func trickle(conn net.Conn) {
	for range 400 {
		if _, err := conn.Write([]byte(" ")); err != nil {
			return
		}
		time.Sleep(hangTimeout / 400) // it is slow on purpose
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
			if _, _, held := server.Held(srv); (held > 0) != wantHeld {
				t.Errorf("%d bytes are held after a pause of %v, want any: %v", held, pause, wantHeld)
			}
		}
		const header = "POST /v1/metrics HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 1000000\r\n\r\n"
		f(header+strings.Repeat(" ", 100_000), 9*time.Second, true)
		f(" ", 9*time.Second, true)
		f(" ", 11*time.Second, false)
	})
}
