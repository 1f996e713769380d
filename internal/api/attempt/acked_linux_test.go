package attempt

import (
	"io"
	"net"
	"testing"
	"time"
)

func TestAckPoller_CountsOnlyNewAcknowledgements(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	peer, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	go io.Copy(peer, peer)

	hasProgressed := false
	a := &attempt{conn: conn, timer: time.NewTimer(time.Hour), Options: Options{OnProgress: func() { hasProgressed = true }}}
	poll := a.newAckPoller()

	f := func(step string, sizeBytes int, want bool) {
		t.Helper()
		conn.Write(make([]byte, sizeBytes))
		io.ReadFull(conn, make([]byte, sizeBytes)) // the echo carries the acknowledgement

		hasProgressed = false
		poll()
		if hasProgressed != want {
			t.Errorf("%s: progress is %v, want %v", step, hasProgressed, want)
		}
	}
	f("first poll", 100, false)
	f("more bytes", 100, true)
	f("no bytes", 0, false)
	a.hasReports = true
	f("server that reports", 100, false)
}
