package server_test

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testenv"
)

// Who sends without an end is stopped long before the end of this test's patience, which
// is at flood bytes.
const flood = 64 << 20

func TestFloods_EndWithTheirConnection(t *testing.T) {
	onEachPort(t, func(t *testing.T, p *port) {
		var all sync.WaitGroup
		defer all.Wait()
		// f begins with a text and sends another one again and again.
		f := func(what string, conn net.Conn, begin, again, want string) {
			t.Helper()
			again = strings.Repeat(again, 1+(16<<10)/len(again))
			all.Go(func() {
				_, err := io.WriteString(conn, begin)
				for sent := 0; err == nil; sent += len(again) {
					if sent > flood {
						t.Errorf("%s: %d bytes were taken", what, sent)
						return
					}
					_, err = io.WriteString(conn, again)
				}
			})
			all.Go(func() {
				answer, err := io.ReadAll(conn)
				if errors.Is(err, os.ErrDeadlineExceeded) || !strings.Contains(string(answer), want) {
					t.Errorf("%s: answered %.300q, %v, want %q and the end", what, answer, err, want)
				}
			})
		}
		one := func() net.Conn { return p.dial(t, p.client, "http/1.1") }
		two := func() net.Conn { return p.dial(t, p.client, "h2") }
		const begin = "GET /healthz HTTP/1.1\r\nHost: x\r\n"
		f("a line without end", one(), "", "GET", "431 ")
		f("a header without end", one(), begin+"A: ", "a", "431 ")
		f("headers without end", one(), begin, "a:\r\n", "431 ")
		const chunked = "POST /dmt.v1.Tracker/Query HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n"
		f("a trailer without end", one(), chunked+"2\r\n{}\r\n0\r\n", "a: a\r\n", "400 ")
		f("chunks with long extensions", one(), chunked, "1;"+strings.Repeat("a", 2000)+"\r\n \r\n", "400 ")
		head := preface + frame(headersFrame, endStream, 1, p.request("/", ""))
		f("a header over HTTP/2 without end", two(), head, frame(continuationFrame, 0, 1, strings.Repeat("\x00\x01a\x01a", 3000)), "")
	})
}

// What is allowed over HTTP/2, but not so often.
func TestFloods_FramesOfHTTP2(t *testing.T) {
	onEachPort(t, func(t *testing.T, p *port) {
		open := func(i int, flags byte) string {
			return frame(headersFrame, endHeaders|flags, uint32(2*i+1), p.request("/dmt.v1.Tracker/AddValues", "application/json"))
		}
		connect := func() net.Conn { return p.dial(t, p.client, "h2") }
		// f sends frames and a ping, and reads until that is answered or the connection ends.
		f := func(what, text string) (refused int) {
			t.Helper()
			conn := connect()
			defer conn.Close()
			go func() { _, _ = io.WriteString(conn, preface+text+frame(pingFrame, 0, 0, "the last")) }() // or as much as is taken
			err := frames(conn, func(kind byte, payload string) bool {
				if kind == resetFrame {
					refused++
				}
				return kind != goAwayFrame && payload != "the last"
			})
			if errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: neither taken nor refused", what)
			}
			return refused
		}
		var streams, resets strings.Builder
		for i := range 300 {
			streams.WriteString(open(i, 0))
		}
		for i := range 3000 {
			resets.WriteString(open(i, endStream) + frame(resetFrame, 0, uint32(2*i+1), "\x00\x00\x00\x08"))
		}
		if refused := f("300 streams", streams.String()); refused != 50 {
			t.Errorf("of 300 streams at once %d are refused, want 50", refused)
		}
		f("streams that are reset", resets.String())
		f("settings", strings.Repeat(frame(settingsFrame, 0, 0, "\x00\x04\x00\x00\xff\xff"), testenv.Rounds(20_000, 100_000)))

		// The answers to pings wait for somebody who does not read them.
		conn := connect()
		pings := strings.Repeat(frame(pingFrame, 0, 0, "12345678"), 1000)
		_, err := io.WriteString(conn, preface)
		for sent := 0; err == nil && sent < flood; sent += len(pings) {
			_, err = io.WriteString(conn, pings)
		}
		if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("pings without end: %v, want the end of the connection", err)
		}
	})
}

// frames reads those of HTTP/2 until f says no.
func frames(conn io.Reader, f func(kind byte, payload string) bool) error {
	for head := make([]byte, 9); ; {
		if _, err := io.ReadFull(conn, head); err != nil {
			return err
		}
		payload := make([]byte, int(head[0])<<16|int(head[1])<<8|int(head[2]))
		if _, err := io.ReadFull(conn, payload); err != nil {
			return err
		}
		if !f(head[3], string(payload)) {
			return nil
		}
	}
}

// Random bytes, to whoever they may reach: HTTP, TLS, HTTP/2, and Raft behind its upgrade.
func TestFloods_RandomBytes(t *testing.T) {
	onEachPort(t, func(t *testing.T, p *port) {
		const seed = 7
		random := rand.NewChaCha8([32]byte{seed})
		var all sync.WaitGroup
		defer all.Wait()
		f := func(what string, conn net.Conn, begin, want string) {
			t.Helper()
			noise := make([]byte, 100_000)
			_, _ = random.Read(noise) // never fails
			all.Go(func() {
				_, err := io.WriteString(conn, begin+string(noise))
				if c, ok := conn.(interface{ CloseWrite() error }); ok && err == nil {
					_ = c.CloseWrite() // the member may have closed it
				}
			})
			all.Go(func() {
				answer, err := io.ReadAll(conn)
				if errors.Is(err, os.ErrDeadlineExceeded) || !strings.Contains(string(answer), want) {
					t.Errorf("%s (seed %d): answered %.300q, %v, want %q and the end", what, seed, answer, err, want)
				}
			})
		}
		node := p.Node()
		upgrade := "GET /raft HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: dmt-raft/1\r\nDmt-Cluster: " + node.ClusterID() +
			"\r\nDmt-Group: 0\r\nDmt-Member: other@00112233445566778899aabbccddeeff\r\nDmt-Target: " + node.ID() + "@" + node.UUID() + "\r\n\r\n"
		for kind := range 8 {
			f("HTTP", p.dial(t, p.client, "http/1.1"), "", "")
			f("a header", p.dial(t, p.client, "http/1.1"), "GET / HTTP/1.1\r\n", "400 ")
			f("HTTP/2", p.dial(t, p.client, "h2"), preface, "")
			f("a port", p.dial(t, nil), "", "")
			f("TLS", p.dial(t, nil), "\x16\x03\x01", "")
			f("Raft", p.dial(t, p.member, "http/1.1"), upgrade+string(rune(kind)), "101 Switching")
		}
		// Lists and texts of four gigabytes, of which nothing comes.
		for _, what := range []string{"Entries\xdd", "Leader\xc6", "Leader\xdb", "Leader\xdd"} {
			name := what[:len(what)-1]
			f("a long "+name, p.dial(t, p.member, "http/1.1"), upgrade+"\x00\x81"+string([]byte{0xa0 | byte(len(name))})+what+"\xff\xff\xff\xff", "101 Switching")
		}
		if p.client != nil {
			f("Raft with the certificate of a client", p.dial(t, p.client, "http/1.1"), upgrade, "not_member")
			f("Raft without TLS", p.dial(t, nil), upgrade, "needs_tls")
		}
	})
}
