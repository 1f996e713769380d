package transport

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

const (
	testQueueDelay = 75 * time.Millisecond
	testRoundTrip  = 40 * time.Millisecond
	fastRate       = progress.Rate(1 << 30)
)

// testLink leads to a follower that accepts every request. Its queue is unlimited, so a write never blocks.
type testLink struct {
	net.Conn
	sender, receiver *Layer
	router           *Router
	address          raft.ServerAddress

	rate  progress.Rate
	cutAt time.Time

	freeAt     time.Time
	lastQueued time.Duration // time that the last packet spent in the queue
	packets    sync.WaitGroup
}

func (l *testLink) Write(p []byte) (int, error) {
	for rest := bytes.Clone(p); len(rest) > 0; {
		packet := rest[:min(len(rest), 1400)]
		rest = rest[len(packet):]

		l.lastQueued = max(0, time.Until(l.freeAt)) + l.rate.TimeFor(int64(len(packet))) + 1
		l.freeAt = time.Now().Add(l.lastQueued)
		delay := l.lastQueued + testRoundTrip
		if l.cutAt.IsZero() || l.freeAt.Before(l.cutAt) {
			l.packets.Go(func() {
				time.Sleep(delay)
				l.Conn.Write(packet)
			})
		}
	}
	return len(p), nil
}

func withLink(t *testing.T, rate progress.Rate, test func(*testing.T, *testLink)) {
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		receiver, address := serveLayer(t, fakeMember{cluster: "c1", id: "b@2"})
		follower := NewRaftTransport(receiver, log)
		defer follower.Close()
		go func() {
			for {
				select {
				case rpc := <-follower.Consumer():
					if rpc.Reader != nil {
						io.Copy(io.Discard, rpc.Reader)
					}
					rpc.Respond(&raft.InstallSnapshotResponse{Success: true}, nil) // also decodes as that of an append
				case <-t.Context().Done():
					return
				}
			}
		}()

		l := &testLink{sender: dialer(t, "c1"), receiver: receiver, address: raft.ServerAddress(address), rate: rate}
		defer l.packets.Wait()
		l.sender.dial = func(ctx context.Context, address string) (_ net.Conn, err error) {
			l.Conn, err = network.Dial(ctx, address)
			return l, err
		}
		l.router = NewRaftTransport(l.sender, log)
		defer l.router.Close()
		test(t, l)
	})
}

func (l *testLink) appendEntry(sizeBytes int) (time.Duration, error) {
	began := time.Now()
	req := &raft.AppendEntriesRequest{Entries: []*raft.Log{{Data: bytes.Repeat([]byte{receiptByte}, sizeBytes)}}}
	err := l.router.AppendEntries("b@2", l.address, req, new(raft.AppendEntriesResponse))
	return time.Since(began), err
}

func TestReceipts_AppendFillsANarrowLinkButNotItsQueue(t *testing.T) {
	withLink(t, progress.MinMemberRate, func(t *testing.T, l *testLink) {
		took, err := l.appendEntry(1 << 20)
		if want := l.rate.TimeFor(1<<20) * 11 / 10; err != nil || took > want || l.lastQueued > 2*testQueueDelay {
			t.Errorf("append = %v after %v with a queue of %v, want success within %v", err, took, l.lastQueued, want)
		}
		for _, side := range []*Layer{l.sender, l.receiver} {
			if age := time.Since(side.SlowTransferAt()); age > testRoundTrip {
				t.Errorf("SlowTransferAt of %s is %v ago, want just now", side.address, age)
			}
		}
	})
}

func TestReceipts_SnapshotCrossesANarrowLink(t *testing.T) {
	withLink(t, progress.MinMemberRate, func(t *testing.T, l *testLink) {
		time.Sleep(time.Hour - time.Second) // the term ends during the transfer
		req := &raft.InstallSnapshotRequest{Size: 1 << 20}
		var resp raft.InstallSnapshotResponse
		if err := l.router.InstallSnapshot("b@2", l.address, req, &resp, bytes.NewReader(make([]byte, req.Size))); err != nil || !resp.Success {
			t.Errorf("InstallSnapshot = %+v, %v, want success", resp, err)
		}
	})
}

func TestReceipts_WindowFollowsTheLink(t *testing.T) {
	withLink(t, fastRate, func(t *testing.T, l *testLink) {
		l.appendEntry(2 << 20)
		time.Sleep(time.Minute)
		l.appendEntry(chunkBytes)
		if took, err := l.appendEntry(1 << 20); err != nil || took >= 2*testRoundTrip {
			t.Errorf("append on a fast link = %v after %v, want one round trip", err, took)
		}
		if !l.sender.SlowTransferAt().IsZero() || !l.receiver.SlowTransferAt().IsZero() {
			t.Error("a fast link has a slow transfer")
		}

		l.rate = progress.MinMemberRate
		_, first := l.appendEntry(1 << 20)
		_, second := l.appendEntry(1 << 18)
		if first != nil || second != nil || l.lastQueued > 2*testQueueDelay {
			t.Errorf("appends on the narrowed link = %v, %v with a queue of %v, want a short one", first, second, l.lastQueued)
		}
	})
}

func TestReceipts_CutEndsTheRequest(t *testing.T) {
	withLink(t, progress.MinMemberRate, func(t *testing.T, l *testLink) {
		l.cutAt = time.Now().Add(3 * time.Second)
		if took, err := l.appendEntry(2 << 20); err == nil || took.Round(time.Second) != 8*time.Second {
			t.Errorf("append = %v after %v, want a timeout 5s after the cut at 3s", err, took)
		}
	})
}

func TestReceipts_AppendEndsWithItsTerm(t *testing.T) {
	withLink(t, progress.MinMemberRate, func(t *testing.T, l *testLink) {
		time.Sleep(time.Hour - time.Second)
		if took, err := l.appendEntry(1 << 20); err == nil || took.Round(time.Second) != time.Second {
			t.Errorf("append = %v after %v, want an error after 1s", err, took)
		}
	})
}

func TestReceipts_OtherBytesFailTheRequest(t *testing.T) {
	for reply, want := range map[string]error{"x": errEarlyResponse, "": os.ErrDeadlineExceeded} {
		synctest.Test(t, func(t *testing.T) {
			server, address := serveLayer(t, fakeMember{cluster: "c1", id: "b@2"})
			out, err := dialer(t, "c1").Dial(Endpoint("b@2", address), time.Second)
			if err != nil {
				t.Fatal(err)
			}
			in, _ := server.Accept()
			io.WriteString(in, reply)

			out.SetDeadline(time.Now().Add(time.Second))
			if _, err := out.Write(make([]byte, 1<<20)); !errors.Is(err, want) {
				t.Errorf("Write with the reply %q = %v, want %v", reply, err, want)
			}
		})
	}
}
