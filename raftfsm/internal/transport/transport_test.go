package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

const (
	uuidA = "000102030405060708090a0b0c0d0e0f"
	uuidB = "f00102030405060708090a0b0c0d0e0f"
)

var network memnet.Network

func serverID(id, uuid string) raft.ServerID { return raft.ServerID(id + "@" + uuid) }

type fakeMember struct {
	cluster   string
	id        raft.ServerID
	handshake Handshake
}

func (f fakeMember) ClusterID() string                                                    { return f.cluster }
func (f fakeMember) LocalID() raft.ServerID                                               { return f.id }
func (f fakeMember) PeerAddress(_ raft.ServerID, a raft.ServerAddress) raft.ServerAddress { return a }
func (f fakeMember) ValidID(id raft.ServerID) bool                                        { return strings.Contains(string(id), "@") }

// Term changes with each hour of fake time.
func (f fakeMember) Term() uint64 { return uint64(time.Now().UTC().Hour() + 1) }

func (f fakeMember) Handshake(uint64) Handshake { return f.handshake }
func (f fakeMember) CheckHandshake(_ raft.ServerID, hs Handshake) error {
	if !reflect.DeepEqual(hs, f.handshake) {
		return fmt.Errorf("%+v, this is %+v", hs, f.handshake)
	}
	return nil
}

func (f fakeMember) RejectionError(_ string, status int, reason string) error {
	return &rejectionError{status, reason}
}

type rejectionError struct {
	Status int
	Reason string
}

func (e *rejectionError) Error() string { return e.Reason }

// serveLayer runs a member's upgrade handler behind a real HTTP server.
func serveLayer(t *testing.T, n fakeMember) (*Layer, string) {
	t.Helper()
	ln, err := network.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	layer := NewLayer(ln.Addr().String(), n, network.Dial, testQueueDelay)
	mux := http.NewServeMux()
	mux.Handle("GET "+upgradePath, layer)
	server := &http.Server{Handler: mux, ReadHeaderTimeout: time.Second, ReadTimeout: 2 * time.Second, WriteTimeout: 2 * time.Second}
	done := make(chan error, 1)
	go func() { done <- server.Serve(ln) }()
	t.Cleanup(func() {
		layer.Close()
		server.Close()
		time.Sleep(time.Second) // net/http lingers after a rejected request
		if err := <-done; !errors.Is(err, http.ErrServerClosed) {
			t.Errorf("Serve = %v", err)
		}
	})
	return layer, ln.Addr().String()
}

func dialer(t *testing.T, cluster string) *Layer {
	t.Helper()
	l := NewLayer("127.0.0.1:1", fakeMember{cluster: cluster, id: serverID("a", uuidA)}, network.Dial, testQueueDelay)
	t.Cleanup(func() { l.Close() })
	return l
}

func TestLayer_CarriesBytesBothWays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := serverID("b", uuidB)
		server, addr := serveLayer(t, fakeMember{cluster: "c1", id: b})
		out, err := dialer(t, "c1").Dial(Endpoint(b, addr), time.Second)
		if err != nil {
			t.Fatal(err)
		}
		in, err := server.Accept()
		if err != nil {
			t.Fatal(err)
		}
		f := func(from, to net.Conn, text string) {
			t.Helper()
			if _, err := io.WriteString(from, text); err != nil {
				t.Fatal(err)
			}
			got := make([]byte, len(text))
			if _, err := io.ReadFull(to, got); err != nil || string(got) != text {
				t.Errorf("read %q, %v, want %q", got, err, text)
			}
		}
		f(out, in, "request")
		f(in, out, "response")
		// The deadlines of the HTTP server must be cleared, so that an idle connection stays open.
		time.Sleep(time.Hour)
		f(out, in, "later request")
		f(in, out, "later response")
		if s, ok := in.(*receiverConn); !ok || s.layer != server {
			t.Errorf("accepted a %T", in)
		}
	})
}

// Bytes that directly follow the upgrade request or the 101 must not be lost.
func TestLayer_KeepsEarlyBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := serverID("b", uuidB)
		server, addr := serveLayer(t, fakeMember{cluster: "c1", id: b})
		conn, err := network.Dial(t.Context(), addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		io.WriteString(conn, upgradeText("c1", string(serverID("a", uuidA)), string(b), "0")+"early")
		in, err := server.Accept()
		if err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 5)
		if _, err := io.ReadFull(in, got); err != nil || string(got) != "early" {
			t.Errorf("server read %q, %v, want the early bytes", got, err)
		}

		ln, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		go func() {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			if _, err := http.ReadRequest(bufio.NewReader(c)); err != nil {
				return
			}
			io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nDmt-Receipts: 1\r\nDmt-Release: "+release.Current+"\r\nConnection: Upgrade\r\nUpgrade: dmt-raft/1\r\n\r\nearly")
			io.Copy(io.Discard, c)
		}()
		out, err := dialer(t, "c1").Dial(Endpoint(b, ln.Addr().String()), time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(out, got); err != nil || string(got) != "early" {
			t.Errorf("dialer read %q, %v, want the early bytes", got, err)
		}
	})
}

func upgradeText(cluster, member, target, group string) string {
	return "GET /raft HTTP/1.1\r\nHost: x\r\nConnection: keep-alive, Upgrade\r\nUpgrade: dmt-raft/1\r\n" +
		"Dmt-Cluster: " + cluster + "\r\nDmt-Member: " + member + "\r\nDmt-Target: " + target + "\r\nDmt-Group: " + group +
		"\r\nDmt-Receipts: 1\r\nDmt-Release: " + release.Current + "\r\n\r\n"
}

func TestLayer_RejectsBeforeAnyByteIsDecoded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := string(serverID("a", uuidA)), string(serverID("b", uuidB))
		server, addr := serveLayer(t, fakeMember{cluster: "c1", id: raft.ServerID(b)})
		_, unjoined := serveLayer(t, fakeMember{id: raft.ServerID(b)})
		f := func(addr, text string, want int) {
			t.Helper()
			conn, err := network.Dial(t.Context(), addr)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(5 * time.Second))
			io.WriteString(conn, text)
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				t.Fatalf("%q: %v", text, err)
			}
			defer resp.Body.Close()
			if resp.StatusCode != want {
				body, _ := io.ReadAll(resp.Body)
				t.Errorf("%q got the response %d %s, want %d", text, resp.StatusCode, body, want)
			}
		}
		f(addr, upgradeText("c2", a, b, "0"), http.StatusConflict)
		f(addr, upgradeText("", a, b, "0"), http.StatusConflict)
		f(addr, upgradeText("c1", a, string(serverID("b", uuidA)), "0"), http.StatusMisdirectedRequest)
		f(addr, upgradeText("c1", "a", b, "0"), http.StatusBadRequest)
		f(addr, upgradeText("c1", a, b, "1"), http.StatusNotFound)
		f(addr, strings.Replace(upgradeText("c1", a, b, "0"), "dmt-raft/1", "h2c", 1), http.StatusUpgradeRequired)
		f(addr, strings.Replace(upgradeText("c1", a, b, "0"), "keep-alive, Upgrade", "close", 1), http.StatusUpgradeRequired)
		f(addr, strings.Replace(upgradeText("c1", a, b, "0"), "Dmt-Group", "Content-Length: 1\r\nDmt-Group", 1)+"x", http.StatusBadRequest)
		f(addr, strings.Replace(upgradeText("c1", a, b, "0"), "GET", "POST", 1), http.StatusMethodNotAllowed)
		f(addr, "\x00\x01\x02\x93 random bytes\r\n\r\n", http.StatusBadRequest)
		f(unjoined, upgradeText("c1", a, b, "0"), http.StatusServiceUnavailable)
		server.mu.Lock()
		defer server.mu.Unlock()
		if len(server.conns) != 0 {
			t.Errorf("%d rejected connections were hijacked", len(server.conns))
		}
	})
}

func TestLayer_DialerReportsTheRejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := string(serverID("b", uuidB))
		_, addr := serveLayer(t, fakeMember{cluster: "c1", id: raft.ServerID(b)})
		_, err := dialer(t, "c2").Dial(Endpoint(raft.ServerID(b), addr), time.Second)
		var refused *rejectionError
		if !errors.As(err, &refused) || refused.Status != http.StatusConflict || !strings.Contains(refused.Reason, "c1") {
			t.Errorf("Dial = %v, want the refusal with both cluster ids", err)
		}
		if _, err := dialer(t, "").Dial(Endpoint(raft.ServerID(b), addr), time.Second); err == nil {
			t.Error("a member that knows no cluster dialed")
		}
	})
}

func TestLayer_SilentPeerEndsTheHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		addr := ln.Addr().String()
		start := time.Now()
		if _, err := dialer(t, "c1").Dial(Endpoint("b@x", addr), 50*time.Millisecond); err == nil {
			t.Error("Dial to a peer that never responds returned no error")
		}
		if d := time.Since(start); d != 50*time.Millisecond {
			t.Errorf("Dial took %v, its timeout is 50 ms", d)
		}
	})
}

func TestLayer_CloseEndsHijackedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := serverID("b", uuidB)
		server, addr := serveLayer(t, fakeMember{cluster: "c1", id: b})
		client := dialer(t, "c1")
		out, err := client.Dial(Endpoint(b, addr), time.Second)
		if err != nil {
			t.Fatal(err)
		}
		in, err := server.Accept()
		if err != nil {
			t.Fatal(err)
		}
		server.Close()
		server.Close()
		if _, err := in.Read(make([]byte, 1)); err == nil {
			t.Error("a closed layer's connection can still be read")
		}
		if _, err := out.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("the peer of a closed layer reads %v, want EOF", err)
		}
		if _, err := server.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after Close = %v", err)
		}
		if _, err := client.Dial(Endpoint(b, addr), time.Second); err == nil {
			t.Error("Dial to a closed layer returned a connection")
		}
		client.Close()
		if _, err := client.dialOnly(addr); err == nil {
			t.Error("a closed layer dialed")
		}
	})
}

func (l *Layer) dialOnly(addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn, err := l.dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return l.trackConn(conn, bufio.NewReader(conn), "")
}

// A connection that was admitted just before the first token may be registered just after it.
func TestLayer_RequireTLSEndsEarlierAndLaterPlainConnections(t *testing.T) {
	l := NewLayer("127.0.0.1:1", fakeMember{}, nil, testQueueDelay)
	defer l.Close()
	open := func() net.Conn {
		ours, theirs := net.Pipe()
		_, _ = l.trackConn(ours, nil, "peer") // the peer's end shows the outcome
		return theirs
	}
	isOpen := func(c net.Conn) bool { return c.SetDeadline(time.Time{}) == nil }

	earlier := open()
	l.RequireTLS(true)
	if later := open(); isOpen(earlier) || isOpen(later) {
		t.Errorf("with TLS required, the earlier connection is open: %v, and the later: %v", isOpen(earlier), isOpen(later))
	}

	l.RequireTLS(false)
	if !isOpen(open()) {
		t.Error("plain text is refused although TLS is no longer required")
	}
}
