package download

import (
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
)

// fullSocket returns a socket whose send buffer is full, and its peer.
func fullSocket(t *testing.T) (conn, peer net.Conn) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	if peer, err = net.Dial("tcp", port.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { peer.Close() })
	if conn, err = port.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	data := make([]byte, 1<<20)
	for err == nil {
		conn.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
		_, err = conn.Write(data)
	}
	return conn, peer
}

func TestResponse_DrainingSocketIsProgress(t *testing.T) {
	conn, peer := fullSocket(t)
	r := &response{conn: conn, stallTimeout: StallTimeout}
	if !r.checkStall() {
		t.Fatal("checkStall = false without any progress")
	}

	peer.SetReadDeadline(time.Now().Add(time.Minute))
	for r.checkStall() {
		if _, err := io.CopyN(io.Discard, peer, minDrainBytes); err != nil || attempt.SendQueueBytes(conn) == 0 {
			t.Fatalf("checkStall = true although the peer has read all: %v", err)
		}
	}
	if _, err := conn.Write(nil); err != nil {
		t.Errorf("Write = %v, want a renewed deadline", err)
	}
}

type leaseRecorder struct {
	http.ResponseWriter
	deadline time.Time
}

func (l *leaseRecorder) SetWriteDeadline(t time.Time) error {
	l.deadline = t
	return nil
}

func TestResponse_LastLeaseCoversTheQueue(t *testing.T) {
	conn, _ := fullSocket(t)
	lease := new(leaseRecorder)
	r := &response{ResponseWriter: lease, supervisor: new(Supervisor), conn: conn, writtenBytes: bodyBytes}

	began := time.Now()
	r.finish()
	if got := lease.deadline.Sub(began); got < StallTimeout+time.Second {
		t.Errorf("the last lease is %v, want more than %v", got, StallTimeout)
	}
}
