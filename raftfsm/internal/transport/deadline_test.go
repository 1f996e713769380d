package transport

import (
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestLimitRequest_KeepsAtLeastOneEntry(t *testing.T) {
	f := func(want int, sizes ...int) {
		t.Helper()
		var req raft.AppendEntriesRequest
		for _, size := range sizes {
			req.Entries = append(req.Entries, &raft.Log{Data: make([]byte, size)})
		}
		LimitRequest(&req)
		if len(req.Entries) != want {
			t.Errorf("LimitRequest(%v) keeps %d entries, want %d", sizes, len(req.Entries), want)
		}
	}
	f(0)
	f(2, maxRequestBytes-1, 1, 1)
	f(1, maxRequestBytes+1, 1)
}

func TestRaftTransport_TimeoutGrowsWithTheRequest(t *testing.T) {
	for size, want := range map[int]time.Duration{1: 5 * time.Second, 4 * minBytesPerSecond: 9 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			server, addr := serveLayer(t, fakeMember{cluster: "c1", id: "b@2"})
			go func() { // a peer that never responds
				if in, err := server.Accept(); err == nil {
					io.Copy(io.Discard, in)
				}
			}()
			trans := NewRaftTransport(dialer(t, "c1"), slog.New(slog.DiscardHandler))
			defer trans.Close()
			req := &raft.AppendEntriesRequest{Entries: []*raft.Log{{Data: make([]byte, size)}}}
			start := time.Now()
			err := trans.AppendEntries("b@2", raft.ServerAddress(addr), req, new(raft.AppendEntriesResponse))
			if took := time.Since(start); err == nil || took != want {
				t.Errorf("AppendEntries of %d bytes = %v after %v, want a timeout after %v", size, err, took, want)
			}
		})
	}
}
