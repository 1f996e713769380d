package client

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

var quietLogger = slog.New(slog.DiscardHandler)

// fillDiskWithBacklog leaves one value of the metric "old" in each of the first buckets, in a spool that cannot be
// rewritten until the test calls stop. The network is down.
func (l *spoolFixture) fillDiskWithBacklog(t *testing.T, buckets int64) (stop func()) {
	t.Helper()
	l.w.setFaults(func(string, string) fault { return lostRequest })
	c := l.start(t, Options{Logger: quietLogger})
	rec := c.Recorder("n1", RecorderOptions{})
	for i := range buckets {
		enqueueValue(rec, "old", 10*i)
	}
	if err := c.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}

	clienthook.Of(c).Kill()
	return l.failRewrites(t, syscall.ENOSPC)
}

// checkBacklogCountsOnce fails the test unless the cluster has each value of fillDiskWithBacklog once, in its bucket.
func (l *spoolFixture) checkBacklogCountsOnce(t *testing.T, buckets int64) {
	t.Helper()
	for i := range buckets {
		if s := l.f.rows[row{"old", "n1", 10 * i}]; s == nil || s.Count() != 1 {
			t.Errorf("bucket %d has %v, want one value", i, s)
		}
	}
	l.f.check(t)
}

// Each process gets a few requests through, and is then killed or closed. The size of its batches differs from that of
// the previous one, and the disk may get room at any time.
func TestDrain_CountsEachValueOnceThroughKillsAndStops(t *testing.T) {
	t.Parallel()
	first := testenv.Seed(t)
	for i := range uint64(testenv.Rounds(3, 100)) {
		synctest.Test(t, func(t *testing.T) {
			const buckets = 40
			rng := rand.New(rand.NewPCG(first+i, 0))
			l := newSpoolFixture(t)
			makeRoom := l.fillDiskWithBacklog(t, buckets)

			for range 12 {
				c := l.start(t, Options{Logger: quietLogger, MaxInFlight: 1 + rng.IntN(4)})
				c.sender.mu.Lock()
				c.sender.queue.reducedMaxBatchBytes = 1 + rng.Int64N(150)
				c.sender.mu.Unlock()

				var requestsLeft atomic.Int64
				requestsLeft.Store(1 + rng.Int64N(4))
				lastFault := []fault{lostRequest, lostResponse}[rng.IntN(2)]
				l.w.setFaults(func(string, string) fault {
					if left := requestsLeft.Add(-1); left != 0 {
						return map[bool]fault{true: noFault, false: lostRequest}[left > 0]
					}
					return lastFault
				})
				time.Sleep(time.Minute)

				if rng.IntN(20) == 0 {
					makeRoom()
				}
				if rng.IntN(2) == 0 {
					closeNow(t, c)
				} else {
					clienthook.Of(c).Kill()
				}
			}

			l.w.setFaults(nil)
			mustClose(t, l.start(t, Options{Logger: quietLogger}))
			l.checkBacklogCountsOnce(t, buckets)
			checkSpoolEmpty(t, l.dir)
		})
		if t.Failed() {
			t.Fatalf("failed with DMT_TEST_SEED=%d", first+i)
		}
	}
}

// The backlog exceeds the memory limit of the process. It is neither merged nor dropped, and leaves room for new values.
func TestDrain_BacklogAtTheLimitDisplacesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.fillDiskWithBacklog(t, 20)
		c := l.start(t, Options{Logger: quietLogger, MaxPendingBytes: 4 * deltaOverheadBytes})
		rec := c.Recorder("n1", RecorderOptions{})
		for range 30 {
			rec.AddInt("new", 1)
			time.Sleep(10 * time.Second)
		}

		l.w.setFaults(nil)
		mustClose(t, c)
		l.checkBacklogCountsOnce(t, 20)
		if n := l.f.valueCount("new"); n != 30 {
			t.Errorf("%d new values arrived, want 30", n)
		}
	})
}

func TestDrain_MemoryLimitDropsOnlyNewValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.fillDiskWithBacklog(t, 3)
		c := l.start(t, Options{Logger: quietLogger, MaxPendingBytes: 4 * deltaOverheadBytes})
		rec := c.Recorder("n1", RecorderOptions{})
		for i := range 30 {
			rec.AddInt(fmt.Sprint("new", i), 1)
		}
		time.Sleep(time.Minute)

		l.w.setFaults(nil)
		if err := c.Close(t.Context()); !isRefusedFor(err, ReasonMemory) {
			t.Errorf("Close = %v, want losses at the memory limit", err)
		}
		l.checkBacklogCountsOnce(t, 3)
	})
}

// The commit that fails would have replaced spooled deltas with their merge, which also has a new value.
func TestDrain_UndoesAMergeThatWasNotCommitted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, Options{Logger: quietLogger, MaxPendingBytes: 6 * deltaOverheadBytes})
		rec := c.Recorder("n1", RecorderOptions{})
		for i := range int64(5) {
			enqueueValue(rec, "old", 10*i)
		}
		synctest.Wait()

		disk := replaceDisk(c, false)
		disk.allowsRenames = true
		disk.set(c, true)
		enqueueValue(rec, "old", 50)
		if c.Stats().Coarsened == 0 {
			t.Fatal("nothing was merged")
		}

		l.w.setFaults(nil)
		flush(t, rec)
		if stats := c.Stats(); stats.AckedValues != 6 || stats.PendingBytes != 0 {
			t.Errorf("%d values are acknowledged and %d bytes pending, want 6 and 0", stats.AckedValues, stats.PendingBytes)
		}
		clienthook.Of(c).Kill()

		mustClose(t, l.start(t, Options{}))
		l.checkBacklogCountsOnce(t, 6)
	})
}

// The cluster rejects each batch that has a certain delta. The process is killed after each number of requests.
func TestDrain_PassesARejectedDelta(t *testing.T) {
	t.Parallel()
	for requests := range int64(7) {
		synctest.Test(t, func(t *testing.T) {
			l := newSpoolFixture(t)
			l.fillDiskWithBacklog(t, 5)
			l.f.admit = func(b *dmtv1.Batch) error {
				for i, e := range b.GetEntries() {
					if e.GetStart() == 20 {
						return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, fmt.Sprintf("batches[0].entries[%d].start", i), ""), "no")
					}
				}
				return nil
			}

			var sent atomic.Int64
			l.w.setFaults(func(string, string) fault {
				if n := sent.Add(1); n != requests {
					return map[bool]fault{true: noFault, false: lostRequest}[n < requests]
				}
				return lostResponse
			})
			c := l.start(t, Options{Logger: quietLogger})
			time.Sleep(time.Minute)
			clienthook.Of(c).Kill()

			l.w.setFaults(nil)
			if err := l.start(t, Options{Logger: quietLogger}).Close(t.Context()); errors.As(err, new(*UnsentError)) {
				t.Errorf("Close after %d requests = %v", requests, err)
			}
			if n := l.f.valueCount("old"); n != 4 {
				t.Errorf("%d values arrived after %d requests, want 4", n, requests)
			}
			checkSpoolEmpty(t, l.dir)
		})
	}
}

// The commit has reached the file, so the keys that the client knows are not those that a restart finds.
func TestDrain_WaitsAfterACommitOfUnknownOutcome(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{Logger: quietLogger, FlushEvery: time.Hour})
		rec := c.Recorder("n1", RecorderOptions{})
		enqueueValue(rec, "old", 0)
		synctest.Wait()

		disk := replaceDisk(c, true)
		disk.allowsRenames = true
		disk.set(c, true)
		c.sender.mu.Lock()
		c.sender.spoolDelta(rec.deltasAwaitingFlush[0]) // it gets a new key
		c.sender.mu.Unlock()
		enqueueValue(rec, "old", 10)
		time.Sleep(time.Minute)
		clienthook.Of(c).Kill()

		mustClose(t, l.start(t, Options{}))
		l.checkBacklogCountsOnce(t, 2)
	})
}

// The client corrects the times of half of its deltas, which the file cannot store. Their batch loses its response, and
// a restart must build the same one.
func TestDrain_RepeatsABatchWithCorrectedTimes(t *testing.T) {
	t.Parallel()
	for _, moment := range []string{"before the failure", "before a merge", "after a merge", "during a commit", "after the failure"} {
		synctest.Test(t, func(t *testing.T) {
			l := newSpoolFixture(t)
			l.w.setFaults(func(string, string) fault { return lostRequest })
			c := l.start(t, Options{Logger: quietLogger})
			s, rec := c.sender, c.Recorder("n1", RecorderOptions{})
			shiftAt := func(now string) {
				s.mu.Lock()
				defer s.mu.Unlock()
				if now == moment {
					s.shiftDeltas(undated, -time.Hour, dated)
				}
			}

			disk := replaceDisk(c, false)
			disk.allowsRenames = true
			writes := 0
			s.spool.commitMu.Lock()
			s.spool.store = interruptedStore{disk, func() {
				writes++
				disk.full = writes > 1
				shiftAt("during a commit")
			}}
			for _, key := range []int64{presentKey(3600), presentKey(3610), 60, 120} {
				enqueueValue(rec, "m", key)
			}
			s.spool.commitMu.Unlock()
			synctest.Wait()

			s.spool.commitMu.Lock()
			shiftAt("before the failure")
			shiftAt("before a merge")
			if strings.HasSuffix(moment, "merge") {
				s.mu.Lock()
				rec.moveDeltasToSendQueue()
				s.mergeIntoWiderBuckets(make(map[mergeKey]*delta), 60, math.MaxInt64, 0)
				s.mu.Unlock()
			}
			shiftAt("after a merge")
			s.spool.commitMu.Unlock()

			enqueueValue(rec, "new", 0)
			if c.Sync(t.Context()) == nil {
				t.Fatal("Sync on a full disk = nil")
			}
			shiftAt("after the failure")

			l.w.setFaults(func(_, procedure string) fault { return map[string]fault{"Ingest": lostResponse}[procedure] })
			time.Sleep(time.Minute)
			clienthook.Of(c).Kill()

			l.w.setFaults(nil)
			mustClose(t, l.start(t, Options{Logger: quietLogger}))
			for _, start := range []int64{0, 10, 60, 120} {
				if s := l.f.rows[row{"m", "n1", start}]; s == nil || s.Count() != 1 {
					t.Errorf("corrected %s: bucket %d has %v, want one value", moment, start, s)
				}
			}
		})
	}
}

// Close ends while a batch of spooled deltas waits for its commit, which then fails.
func TestClose_KeepsTheDeltasOfAnUncommittedBatchInAStaleFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{Logger: quietLogger, FlushEvery: time.Hour})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("first", 1)
		flush(t, c)
		enqueueValue(rec, "old", 0)
		synctest.Wait()

		disk := replaceDisk(c, false)
		disk.allowsRenames = true
		disk.set(c, true)
		s := c.sender
		s.mu.Lock()
		s.cancel()
		rec.moveDeltasToSendQueue()
		s.queue.batchesToResend = append(s.queue.batchesToResend, s.nextBatch())
		s.mu.Unlock()
		closeNow(t, c)

		mustClose(t, l.start(t, Options{}))
		l.checkBacklogCountsOnce(t, 1)
	})
}
