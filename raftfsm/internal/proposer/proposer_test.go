package proposer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const commitTime = 10 * time.Millisecond

// fakeLeader commits each entry after commitTime. The outcome of a batch carries its sequence number.
type fakeLeader struct {
	mu         sync.Mutex
	rejections int // number of further entries to reject
	entries    []storage.Entry
}

func (*fakeLeader) State() raft.RaftState { return raft.Leader }
func (*fakeLeader) CurrentTerm() uint64   { return 2 }

func (l *fakeLeader) Apply(data []byte, _ time.Duration) raft.ApplyFuture {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rejections--; l.rejections >= 0 {
		return future{err: raft.ErrEnqueueTimeout}
	}
	e, err := codec.Decode(data)
	l.entries = append(l.entries, e)
	f := future{err: err}
	for _, b := range e.Batches {
		f.outcomes = append(f.outcomes, storage.Outcome{Index: b.Seq})
	}
	return f
}

func (l *fakeLeader) log() []storage.Entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries)
}

type future struct {
	outcomes []storage.Outcome
	err      error
}

func (f future) Error() error  { time.Sleep(commitTime); return f.err }
func (f future) Index() uint64 { return 0 }
func (f future) Response() any { return f.outcomes }

// withProposer runs a test in fake time, once the first entries of a new cluster are committed.
func withProposer(t *testing.T, rejections int, test func(*testing.T, *Proposer, *fakeLeader)) {
	synctest.Test(t, func(t *testing.T) {
		p := New(Config{
			NextClockMs:        func() int64 { return time.Now().UnixMilli() },
			NewClusterSettings: func() *storage.Cluster { return &storage.Cluster{ID: "c", Precision: 7, Tiers: window.ForeverTiers()} },
			OnApplied:          func(int, int, time.Duration) {},
			Log:                slog.New(slog.DiscardHandler),
			Stopping:           t.Context().Done(),
			TickInterval:       5 * time.Second,
			SharedEntryBytes:   DefaultSharedEntryBytes,
		})
		leader := &fakeLeader{rejections: rejections}
		var running sync.WaitGroup
		running.Go(func() { p.Run(leader) })
		t.Cleanup(running.Wait)
		p.NotifyLeadershipChange()
		time.Sleep(2 * time.Second)
		test(t, p, leader)
	})
}

func write(ctx context.Context, p *Proposer, seq uint64) error {
	payload, err := codec.BatchPayload([]storage.Batch{{Producer: storage.ProducerID{1}, Seq: seq}})
	if err != nil {
		return err
	}
	outcomes, err := p.Write(ctx, payload, 1)
	if err == nil && (len(outcomes) != 1 || outcomes[0].Index != seq) {
		return fmt.Errorf("batch %d got the outcomes %+v", seq, outcomes)
	}
	return err
}

// startWrites starts n writes, one after the other, and returns when all are blocked.
func startWrites(t *testing.T, p *Proposer, n uint64) (wait func()) {
	var wg sync.WaitGroup
	for seq := range n {
		wg.Go(func() {
			if err := write(t.Context(), p, seq+1); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
	}
	return wg.Wait
}

// Without the Init entry nothing could ever be written.
func TestProposer_RetriesFirstEntriesOfTerm(t *testing.T) {
	withProposer(t, 2, func(t *testing.T, _ *Proposer, l *fakeLeader) {
		if log := l.log(); len(log) != 2 || log[0].Kind != storage.KindInit || log[1].Kind != storage.KindTick {
			t.Errorf("log = %+v, want Init and Tick", log)
		}
	})
}

func TestProposer_WaitingWritesShareAnEntry(t *testing.T) {
	withProposer(t, 0, func(t *testing.T, p *Proposer, l *fakeLeader) {
		startWrites(t, p, maxEntriesInFlight+1+30)() // one entry waits for a slot
		log := l.log()
		if got := len(log[len(log)-1].Batches); got != 30 {
			t.Errorf("the last entry has %d batches, want 30", got)
		}
	})
}

func TestProposer_ExclusiveCommandIsAloneInFlight(t *testing.T) {
	withProposer(t, 0, func(t *testing.T, p *Proposer, l *fakeLeader) {
		defer startWrites(t, p, 1)()
		go p.Commit(t.Context(), Command{Encode: codec.EncodeAcceptClock, OnExclusiveDone: func() { time.Sleep(commitTime) }})
		synctest.Wait()
		startWrites(t, p, 1)()
		log, ms := l.log()[2:], commitTime.Milliseconds()
		if before, after := log[1].ClockMs-log[0].ClockMs, log[2].ClockMs-log[1].ClockMs; before != ms || after != 2*ms {
			t.Errorf("%d ms before the command and %d ms after it, want %d and %d", before, after, ms, 2*ms)
		}
	})
}

func TestProposer_PostponesPeriodicTicks(t *testing.T) {
	withProposer(t, 0, func(t *testing.T, p *Proposer, l *fakeLeader) {
		end := p.PostponeTicks()
		time.Sleep(2 * p.cfg.TickInterval)
		if log := l.log()[2:]; len(log) != 0 {
			t.Errorf("entries while ticks are postponed = %+v, want none", log)
		}
		end()
		time.Sleep(p.cfg.TickInterval / 2)
		if log := l.log()[2:]; len(log) != 1 || log[0].Kind != storage.KindTick {
			t.Errorf("entries afterwards = %+v, want a Tick", log)
		}
	})
}

func TestProposer_TransferRejectsWritesButNotTicks(t *testing.T) {
	withProposer(t, 0, func(t *testing.T, p *Proposer, l *fakeLeader) {
		end := p.BeginTransfer()
		for range 2 * maxEntriesInFlight {
			if err := write(t.Context(), p, 1); !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
				t.Fatalf("Write = %v, want ErrLeadershipTransferInProgress", err)
			}
		}
		p.RequestTick()
		synctest.Wait()
		if log := l.log()[2:]; len(log) != 1 || log[0].Kind != storage.KindTick {
			t.Errorf("entries during the transfer = %+v, want a Tick", log)
		}
		end()
		startWrites(t, p, 1)()
	})
}

func TestProposer_TimeoutTellsWhetherTheWriteWasQueued(t *testing.T) {
	for earlier, want := range map[uint64]error{0: context.DeadlineExceeded, maxEntriesInFlight + 1: ErrNotQueued} {
		withProposer(t, 0, func(t *testing.T, p *Proposer, _ *fakeLeader) {
			defer startWrites(t, p, earlier)()
			ctx, cancel := context.WithTimeout(t.Context(), commitTime/2)
			defer cancel()
			if err := write(ctx, p, 1); !errors.Is(err, want) {
				t.Errorf("Write after %d others = %v, want %v", earlier, err, want)
			}
		})
	}
}
