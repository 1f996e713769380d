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

	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// maxFloodBytes is the amount after which a test gives up sending. The server must disconnect an
// endless sender long before that.
const maxFloodBytes = 64 << 20

func TestFloods_EndlessRequestsAreDisconnected(t *testing.T) {
	testenv.Long(t)
	onEachPort(t, func(t *testing.T, p *portFixture) {
		var all sync.WaitGroup
		defer all.Wait()
		// f sends begin once, and then repeats again until the server closes the connection.
		f := func(desc string, conn net.Conn, begin, again, want string) {
			t.Helper()
			again = strings.Repeat(again, 1+(16<<10)/len(again))
			all.Go(func() {
				_, err := io.WriteString(conn, begin)
				for sent := 0; err == nil; sent += len(again) {
					if sent > maxFloodBytes {
						t.Errorf("%s: the server read %d bytes without disconnecting", desc, sent)
						return
					}
					_, err = io.WriteString(conn, again)
				}
			})
			all.Go(func() {
				response, err := io.ReadAll(conn)
				if errors.Is(err, os.ErrDeadlineExceeded) || !strings.Contains(string(response), want) {
					t.Errorf("%s: response %.300q, %v, want %q and a disconnect", desc, response, err, want)
				}
			})
		}
		one := func() net.Conn { return p.dial(t, p.clientTLS, "http/1.1") }
		two := func() net.Conn { return p.dial(t, p.clientTLS, "h2") }
		const begin = "GET /healthz HTTP/1.1\r\nHost: x\r\n"
		f("a line without end", one(), "", "GET", "431 ")
		f("a header without end", one(), begin+"A: ", "a", "431 ")
		f("headers without end", one(), begin, "a:\r\n", "431 ")
		const chunked = "POST /dmt.v1.Tracker/Query HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n"
		f("a trailer without end", one(), chunked+"2\r\n{}\r\n0\r\n", "a: a\r\n", "400 ")
		f("chunks with long extensions", one(), chunked, "1;"+strings.Repeat("a", 2000)+"\r\n \r\n", "400 ")
		head := http2Preface + http2Frame(headersFrame, endStream, 1, p.postHeaderBlock("/", ""))
		f("a header over HTTP/2 without end", two(), head, http2Frame(continuationFrame, 0, 1, strings.Repeat("\x00\x01a\x01a", 3000)), "")
	})
}

// The test sends HTTP/2 frames that are valid individually, but in excessive numbers.
func TestFloods_ExcessiveHTTP2Frames(t *testing.T) {
	testenv.Long(t)
	onEachPort(t, func(t *testing.T, p *portFixture) {
		open := func(i int, flags byte) string {
			return http2Frame(headersFrame, endHeaders|flags, uint32(2*i+1), p.postHeaderBlock("/dmt.v1.Tracker/AddValues", "application/json"))
		}
		connect := func() net.Conn { return p.dial(t, p.clientTLS, "h2") }
		// f sends frames and a ping, and reads until the ping is acknowledged or the connection
		// ends.
		f := func(desc, text string) (rejected int) {
			t.Helper()
			conn := connect()
			defer conn.Close()
			// the server may close the connection before it has read everything
			go func() { _, _ = io.WriteString(conn, http2Preface+text+http2Frame(pingFrame, 0, 0, "the last")) }()
			err := readFrames(conn, func(kind byte, payload string) bool {
				if kind == resetFrame {
					rejected++
				}
				return kind != goAwayFrame && payload != "the last"
			})
			if errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: timed out without an acknowledgement or a disconnect", desc)
			}
			return rejected
		}
		var streams, resets strings.Builder
		for i := range 300 {
			streams.WriteString(open(i, 0))
		}
		for i := range 3000 {
			resets.WriteString(open(i, endStream) + http2Frame(resetFrame, 0, uint32(2*i+1), "\x00\x00\x00\x08"))
		}
		if rejected := f("300 streams", streams.String()); rejected != 50 {
			t.Errorf("of 300 streams at once %d are rejected, want 50", rejected)
		}
		f("streams that are reset", resets.String())
		f("settings", strings.Repeat(http2Frame(settingsFrame, 0, 0, "\x00\x04\x00\x00\xff\xff"), testenv.Rounds(20_000, 100_000)))

		// The client sends pings and never reads their acknowledgements.
		conn := connect()
		pings := strings.Repeat(http2Frame(pingFrame, 0, 0, "12345678"), 1000)
		_, err := io.WriteString(conn, http2Preface)
		for sent := 0; err == nil && sent < maxFloodBytes; sent += len(pings) {
			_, err = io.WriteString(conn, pings)
		}
		if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("pings without end: %v, want the end of the connection", err)
		}
	})
}

// readFrames reads HTTP/2 frames until f returns false.
func readFrames(conn io.Reader, f func(kind byte, payload string) bool) error {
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

// The test sends random bytes to every protocol parser: HTTP, TLS, HTTP/2, and Raft after its
// upgrade.
func TestFloods_RandomBytes(t *testing.T) {
	testenv.Long(t)
	onEachPort(t, func(t *testing.T, p *portFixture) {
		const seed = 7
		random := rand.NewChaCha8([32]byte{seed})
		var all sync.WaitGroup
		defer all.Wait()
		f := func(desc string, conn net.Conn, begin, want string) {
			t.Helper()
			noise := make([]byte, 100_000)
			_, _ = random.Read(noise) // never fails
			all.Go(func() {
				_, err := io.WriteString(conn, begin+string(noise))
				if c, ok := conn.(interface{ CloseWrite() error }); ok && err == nil {
					_ = c.CloseWrite() // the member may have closed the connection
				}
			})
			all.Go(func() {
				response, err := io.ReadAll(conn)
				if errors.Is(err, os.ErrDeadlineExceeded) || !strings.Contains(string(response), want) {
					t.Errorf("%s (seed %d): response %.300q, %v, want %q and a disconnect", desc, seed, response, err, want)
				}
			})
		}
		node := p.Node()
		upgrade := "GET /raft HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: dmt-raft/1\r\nDmt-Cluster: " + node.ClusterID() +
			"\r\nDmt-Group: 0\r\nDmt-Member: other@00112233445566778899aabbccddeeff\r\nDmt-Target: " + node.ID() + "@" + node.UUID() +
			"\r\nDmt-Receipts: 1\r\nDmt-Release: " + release.Current + "\r\n\r\n"
		for kind := range 8 {
			f("HTTP", p.dial(t, p.clientTLS, "http/1.1"), "", "")
			f("a header", p.dial(t, p.clientTLS, "http/1.1"), "GET / HTTP/1.1\r\n", "400 ")
			f("HTTP/2", p.dial(t, p.clientTLS, "h2"), http2Preface, "")
			f("a port", p.dial(t, nil), "", "")
			f("TLS", p.dial(t, nil), "\x16\x03\x01", "")
			f("Raft", p.dial(t, p.memberTLS, "http/1.1"), upgrade+string(rune(kind)), "101 Switching")
		}
		// These Raft messages declare lists and strings of four gigabytes, and never send them.
		for _, desc := range []string{"Entries\xdd", "Leader\xc6", "Leader\xdb", "Leader\xdd"} {
			name := desc[:len(desc)-1]
			f("a long "+name, p.dial(t, p.memberTLS, "http/1.1"), upgrade+"\x00\x81"+string([]byte{0xa0 | byte(len(name))})+desc+"\xff\xff\xff\xff", "101 Switching")
		}
		if p.clientTLS != nil {
			f("Raft with the certificate of a client", p.dial(t, p.clientTLS, "http/1.1"), upgrade, "not_member")
			f("Raft without TLS", p.dial(t, nil), upgrade, "needs_tls")
		}
	})
}
