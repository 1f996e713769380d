package memnet_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

func wantError(t *testing.T, call string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("%s: error %v, want %v", call, got, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// withConns runs f in a bubble with both ends of a connection.
func withConns(t *testing.T, f func(t *testing.T, client, server *memnet.Conn)) {
	synctest.Test(t, func(t *testing.T) {
		var n memnet.Network
		l, err := n.Listen("localhost:0")
		wantError(t, "Listen", err, nil)
		client, err := n.DialContext(t.Context(), "tcp", l.Addr().String())
		wantError(t, "Dial", err, nil)
		server, err := l.Accept()
		wantError(t, "Accept", err, nil)
		f(t, client.(*memnet.Conn), server.(*memnet.Conn))
	})
}

func TestNetwork_ListenerOwnsAddressUntilClosed(t *testing.T) {
	const address = "127.0.0.1:49152" // the first dynamic port
	var n memnet.Network
	l, err := n.Listen(address)
	wantError(t, "Listen", err, nil)
	wantError(t, "second Listen", errorOf(n.Listen(address)), syscall.EADDRINUSE)
	wantError(t, "Listen on port 0", errorOf(n.Listen("127.0.0.1:0")), nil)
	pending, err := n.Dial(t.Context(), address)
	wantError(t, "Dial", err, nil)

	wantError(t, "Close", l.Close(), nil)
	wantError(t, "second Close", l.Close(), net.ErrClosed)
	wantError(t, "Read without Accept", errorOf(io.ReadAll(pending)), syscall.ECONNRESET)
	wantError(t, "Dial after Close", errorOf(n.Dial(t.Context(), address)), syscall.ECONNREFUSED)
	wantError(t, "Listen after Close", errorOf(n.Listen(address)), nil)
}

func TestNetwork_RejectsBadArguments(t *testing.T) {
	var n memnet.Network
	for _, address := range []string{"", "127.0.0.1", "name:80"} {
		if errorOf(n.Listen(address)) == nil || errorOf(n.Dial(t.Context(), address)) == nil {
			t.Errorf("Listen or Dial accepts %q, want an error", address)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	wantError(t, "Dial", errorOf(n.Dial(ctx, "127.0.0.1:1")), context.Canceled)
}

func TestListener_AcceptWaitsForDialOrClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n memnet.Network
		l, err := n.Listen("127.0.0.1:0")
		wantError(t, "Listen", err, nil)
		time.AfterFunc(time.Minute, func() { _, _ = n.Dial(t.Context(), l.Addr().String()) })
		time.AfterFunc(time.Hour, func() { _ = l.Close() })
		c, err := l.Accept()
		wantError(t, "Accept", err, nil)
		if c.LocalAddr().String() != l.Addr().String() || !c.RemoteAddr().(*net.TCPAddr).IP.IsLoopback() {
			t.Errorf("connection from %v to %v, want from loopback to %v", c.RemoteAddr(), c.LocalAddr(), l.Addr())
		}
		wantError(t, "second Accept", errorOf(l.Accept()), net.ErrClosed)
	})
}

func TestConn_DeliversDataBeforeEOF(t *testing.T) {
	withConns(t, func(t *testing.T, client, server *memnet.Conn) {
		wantError(t, "Write", errorOf(io.WriteString(client, "echo")), nil)
		wantError(t, "CloseWrite", client.CloseWrite(), nil)
		wantError(t, "Copy", errorOf(io.Copy(server, server)), nil)
		wantError(t, "Close", server.Close(), nil)
		if got, err := io.ReadAll(client); string(got) != "echo" || err != nil {
			t.Errorf("ReadAll = %q, %v, want echo", got, err)
		}
	})
}

func TestConn_CloseInterruptsReadAndWrite(t *testing.T) {
	withConns(t, func(t *testing.T, client, server *memnet.Conn) {
		wantError(t, "SetReadBuffer", client.SetReadBuffer(1), nil)
		written := make(chan error, 1)
		go func() { written <- errorOf(io.WriteString(server, "too long")) }()
		time.AfterFunc(time.Hour, func() { _ = server.Close() })
		wantError(t, "Read", errorOf(io.ReadAll(server)), net.ErrClosed)
		wantError(t, "Write", <-written, net.ErrClosed)
		wantError(t, "Write by the peer", errorOf(io.WriteString(client, "x")), syscall.EPIPE)
		wantError(t, "second Close", server.Close(), net.ErrClosed)
	})
}

func TestConn_Deadlines(t *testing.T) {
	withConns(t, func(t *testing.T, client, server *memnet.Conn) {
		start := time.Now()
		wantError(t, "SetDeadline", client.SetDeadline(start.Add(time.Minute)), nil)
		time.AfterFunc(time.Second, func() { _ = client.SetReadDeadline(start.Add(time.Hour)) })
		wantError(t, "SetReadBuffer", server.SetReadBuffer(3), nil)
		if n, err := io.WriteString(client, "too long"); n != 3 || !os.IsTimeout(err) || time.Since(start) != time.Minute {
			t.Errorf("Write = %d, %v after %v, want 3 and a timeout after 1m", n, err, time.Since(start))
		}
		time.AfterFunc(time.Second, func() { _ = client.SetReadDeadline(start.Add(2 * time.Minute)) })
		if _, err := io.ReadAll(client); !os.IsTimeout(err) || time.Since(start) != 2*time.Minute {
			t.Errorf("Read: %v after %v, want a timeout after 2m", err, time.Since(start))
		}
		wantError(t, "SetWriteDeadline", client.SetWriteDeadline(time.Time{}), nil)
		wantError(t, "Write without a deadline", errorOf(client.Write(nil)), nil)
	})
}

func TestConn_WritesAreNotInterleaved(t *testing.T) {
	withConns(t, func(t *testing.T, client, server *memnet.Conn) {
		wantError(t, "SetReadBuffer", server.SetReadBuffer(3), nil)
		a, b := strings.Repeat("a", 100), strings.Repeat("b", 100)
		for _, s := range []string{a, b} {
			go func() { _, _ = io.WriteString(client, s) }()
			synctest.Wait()
		}
		if got, err := io.ReadAll(io.LimitReader(server, 200)); string(got) != a+b || err != nil {
			t.Errorf("ReadAll = %q, %v, want %q", got, err, a+b)
		}
	})
}
