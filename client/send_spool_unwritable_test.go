package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// leaveBacklog leaves three values of the metric "old" in the spool.
func (l *spoolFixture) leaveBacklog(t *testing.T) {
	t.Helper()
	l.w.setFaults(func(string, string) fault { return lostRequest })
	c := l.start(t, Options{})
	c.Recorder("n1", RecorderOptions{}).AddInts("old", []int64{1, 2, 3})
	closeNow(t, c)
	l.w.setFaults(nil)
}

// failRewrites makes each new spool file fail with cause, until the test calls stop.
func (l *spoolFixture) failRewrites(t *testing.T, cause error) (stop func()) {
	stop = fileops.ObserveSyncs(l.dir, func(path string) error {
		if strings.HasSuffix(path, ".new") && fileops.Size(path) > 0 { // a renamed file is synced under its old name
			return cause
		}
		return nil
	})
	t.Cleanup(stop)
	return stop
}

// startWithoutSpool starts a client that has not opened the fixture's directory.
func (l *spoolFixture) startWithoutSpool(t *testing.T) *Client {
	t.Helper()
	return (&spoolFixture{f: l.f, w: l.w}).start(t, Options{})
}

func TestSpool_BacklogLeavesAFullDiskAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.leaveBacklog(t)
		l.failRewrites(t, syscall.ENOSPC)

		var log bytes.Buffer
		mustClose(t, l.start(t, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}))
		if n := l.f.valueCount("old"); n != 3 {
			t.Errorf("%d values arrived, want 3", n)
		}
		for _, want := range []string{"spool cannot be written", "spool has been drained"} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("the log lacks %q:\n%s", want, &log)
			}
		}
		checkSpoolEmpty(t, l.dir)
	})
}

func TestSpool_FullDiskDrainsWithoutWaitingForAFlush(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{FlushEvery: time.Hour, Logger: slog.New(slog.DiscardHandler)})
		defer clienthook.Of(c).Kill()
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("synced", 1)
		c.MedianTracker("synced").AddValue("n2", 1)
		if err := c.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}

		l.failRewrites(t, syscall.ENOSPC)
		c.sender.mu.Lock()
		c.sender.spool.resetChanges(true)
		c.sender.mu.Unlock()
		if err := c.Sync(t.Context()); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("Sync on a full disk = %v, want ENOSPC", err)
		}
		synctest.Wait()
		if n := l.f.valueCount("synced"); n != 2 {
			t.Errorf("%d values arrived at once, want 2", n)
		}

		// The interval still holds for later values.
		rec.AddInt("later", 1)
		time.Sleep(30 * time.Minute)
		if n := l.f.valueCount("later"); n != 0 {
			t.Errorf("%d later values arrived before their flush, want 0", n)
		}
	})
}

// The cluster sends its status, but the backlog could not leave.
func TestSpool_FullDiskKeepsTheBacklogWithoutAnAcknowledgement(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.leaveBacklog(t)
		l.failRewrites(t, syscall.ENOSPC)
		l.w.setFaults(func(_, procedure string) fault {
			if procedure == "Ingest" {
				return lostRequest
			}
			return noFault
		})

		c := l.start(t, Options{})
		c.Recorder("n1", RecorderOptions{}).AddInt("new", 1)
		err := c.Close(t.Context())

		unsent, _ := errors.AsType[*UnsentError](err)
		if unsent == nil || unsent.Values != 4 || unsent.Spooled != 3 || c.Stats().Dropped != 1 || !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("Close = %v with %d dropped, want 3 of 4 values in the spool, and its error", err, c.Stats().Dropped)
		}
		if n := countSpooledValues(t, l.dir); n != 3 {
			t.Errorf("the spool has %d values, want 3", n)
		}
	})
}

func TestSpool_OtherErrorsOfTheFirstRewriteFailNew(t *testing.T) {
	l := newSpoolFixture(t)
	stop := l.failRewrites(t, syscall.EINVAL)
	if _, err := New([]string{"a:1"}, Options{Spool: l.dir}); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("New = %v, want the error of the file system", err)
	}
	stop()
	checkSpoolEmpty(t, l.dir) // it is not locked
}

// readOnlyStore is a store that cannot be loaded until isWritable is set.
type readOnlyStore struct {
	record.Store
	isWritable atomic.Bool
}

func (s *readOnlyStore) Load(add func(record.Record)) ([]error, error) {
	if !s.isWritable.Load() {
		return nil, record.ErrUnwritable
	}
	return s.Store.Load(add)
}

// openReadOnly gives c the fixture's directory, on a read-only disk.
func (l *spoolFixture) openReadOnly(t *testing.T, c *Client, waitForDisk bool) (*readOnlyStore, error) {
	t.Helper()
	store, err := record.NewStore(l.dir)
	if err != nil {
		t.Fatal(err)
	}
	disk := &readOnlyStore{Store: store}
	return disk, c.sender.openStore(disk, l.dir, waitForDisk)
}

func TestSpool_IsOpenedOnceTheDiskIsWritable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.leaveBacklog(t)
		c := l.startWithoutSpool(t)
		if _, err := l.openReadOnly(t, c, false); !errors.Is(err, record.ErrUnwritable) {
			t.Errorf("opening like Options.Spool = %v, want an error", err)
		}
		disk, err := l.openReadOnly(t, c, true)
		if err != nil {
			t.Fatal(err)
		}

		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("new", 1)
		flush(t, c)
		if syncErr := c.Sync(t.Context()); !errors.Is(syncErr, ErrNoSpool) || !errors.Is(rec.Err(), record.ErrUnwritable) {
			t.Errorf("Sync = %v and Err = %v, want ErrNoSpool and the error of the disk", syncErr, rec.Err())
		}

		disk.isWritable.Store(true)
		time.Sleep(time.Minute)
		if n := l.f.valueCount("old"); n != 3 || rec.Err() != nil {
			t.Errorf("%d old values arrived and Err = %v, want 3 and nil", n, rec.Err())
		}
		mustClose(t, c)
	})
}

func TestSpool_AnotherDirectoryReplacesOneThatCannotBeOpened(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.startWithoutSpool(t)
		if _, err := l.openReadOnly(t, c, true); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute + 2*time.Second) // into a long retry delay

		rec := c.Recorder("n1", RecorderOptions{Spool: t.TempDir()})
		if err := rec.Err(); err != nil {
			t.Errorf("Err = %v, want nil", err)
		}
		synctest.Wait()

		rec.AddInt("m", 1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := c.Close(ctx); err != nil {
			t.Errorf("Close = %v, want nil", err)
		}
	})
}

// Close does not wait for values that it did not know, so they must stay on disk until they are sent.
func TestSpool_LosesNothingIfItIsOpenedDuringClose(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.leaveBacklog(t)
		l.failRewrites(t, syscall.ENOSPC)
		c := l.startWithoutSpool(t)
		disk, err := l.openReadOnly(t, c, true)
		if err != nil {
			t.Fatal(err)
		}

		l.w.setFaults(func(string, string) fault { return slowRequest })
		c.Recorder("n1", RecorderOptions{}).AddInt("new", 1)
		disk.isWritable.Store(true)
		if err := c.Close(t.Context()); errors.As(err, new(*UnsentError)) {
			t.Errorf("Close = %v, want the new value delivered", err)
		}

		mustClose(t, l.start(t, Options{}))
		if old, fresh := l.f.valueCount("old"), l.f.valueCount("new"); old != 3 || fresh != 1 {
			t.Errorf("%d old and %d new values arrived, want 3 and 1", old, fresh)
		}
	})
}

// holdRejectedBatch returns a client whose disk has failed between the commit of a batch and its rejection.
func holdRejectedBatch(t *testing.T, l *spoolFixture) (*Client, *faultyStore) {
	t.Helper()
	c := l.start(t, Options{MaxInFlight: 1, SpoolAge: defaultSpoolAge, Logger: slog.New(slog.DiscardHandler)})
	disk := replaceDisk(c, false)
	l.f.admit = func(b *dmtv1.Batch) error {
		if b.GetEntries()[0].GetMetric() != "rejected" {
			return nil
		}
		disk.set(c, true)
		return api.Error(connect.CodeInvalidArgument, api.ErrorDetail{Reason: api.ReasonPrecision, Field: "batches[0]"}, "no")
	}
	c.Recorder("held", RecorderOptions{}).AddInt("rejected", 1)
	time.Sleep(time.Minute)
	return c, disk
}

func TestSpool_NewValuesPassARejectedBatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c, _ := holdRejectedBatch(t, l)
		defer clienthook.Of(c).Kill()

		rec := c.Recorder("n1", RecorderOptions{})
		for range 3 * seqWindow {
			rec.AddInt("m", 1)
			time.Sleep(15 * time.Second)
		}
		if n := l.f.valueCount("m"); n != 3*seqWindow || len(l.f.batches) != 2 {
			t.Errorf("%d values of %d producers arrived, want %d of 2", n, len(l.f.batches), 3*seqWindow)
		}
	})
}

func TestSpool_ExpiredBatchDoesNotStopItsProducer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c, disk := holdRejectedBatch(t, l)
		defer clienthook.Of(c).Kill()
		c.sender.mu.Lock()
		c.sender.dropExpiredSpoolData(time.Now().Add(2 * defaultSpoolAge))
		c.sender.mu.Unlock()
		disk.set(c, false)
		time.Sleep(time.Minute)

		rec := c.Recorder("n1", RecorderOptions{})
		for range seqWindow {
			rec.AddInt("m", 1)
			time.Sleep(15 * time.Second)
		}
		if n := l.f.valueCount("m"); n != seqWindow {
			t.Errorf("%d values arrived, want %d", n, seqWindow)
		}
	})
}

func TestSpool_ExpiredBatchReturnsItsLossReport(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c, _ := holdRejectedBatch(t, l)
		defer clienthook.Of(c).Kill()

		c.sender.mu.Lock()
		c.sender.queue.batchesToResend[0].losses = []*dmtv1.LossReport{{Metric: "m", Node: "n1", Reason: ReasonNotFinite, Values: 3}}
		c.sender.dropExpiredSpoolData(time.Now().Add(2 * defaultSpoolAge))
		c.sender.mu.Unlock()
		time.Sleep(time.Minute)

		checkLosses(t, l.f, map[string]uint64{"m n1 not_finite": 3, "rejected held age?": 1})
	})
}

// After seqWindow further batches, a held batch belongs to an earlier producer.
func TestClose_CountsAHeldBatchOnce(t *testing.T) {
	t.Parallel()
	for _, laterBatches := range []int{0, 2 * seqWindow} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := holdRejectedBatch(t, newSpoolFixture(t))
			rec := c.Recorder("n1", RecorderOptions{})
			for range laterBatches {
				rec.AddInt("m", 1)
				flush(t, rec)
			}

			err := c.Close(t.Context())
			if unsent, _ := errors.AsType[*UnsentError](err); unsent == nil || unsent.Batches != 1 {
				t.Errorf("Close after %d later batches = %v, want 1 batch", laterBatches, err)
			}
		})
	}
}

func TestClose_DrainsNewValuesPastAStaleSpool(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c, _ := holdRejectedBatch(t, l)
		l.w.setFaults(func(string, string) fault { return slowRequest })
		c.sender.mu.Lock()
		c.sender.queue.reducedMaxBatchBytes = 1 // so the drain takes longer than the default timeout
		c.sender.mu.Unlock()

		rec := c.Recorder("n1", RecorderOptions{})
		for i := range int64(30) {
			rec.AddIntAt("m", time.Unix(10*i, 0), 1)
		}
		err := c.Close(t.Context())
		if unsent, _ := errors.AsType[*UnsentError](err); unsent == nil || unsent.Values != 1 || unsent.Spooled != 1 {
			t.Errorf("Close = %v, want only the value in the spool", err)
		}
	})
}

// spyStore counts rewrites, and can fail all commits.
type spyStore struct {
	record.Store
	commitErr    error
	rewriteCount atomic.Int64
}

func (s *spyStore) Commit(put iter.Seq[record.Record], remove [][]byte) (bool, error) {
	if s.commitErr != nil {
		return false, s.commitErr
	}
	return s.Store.Commit(put, remove)
}

func (s *spyStore) Rewrite(all iter.Seq[record.Record]) (bool, error) {
	s.rewriteCount.Add(1)
	return s.Store.Rewrite(all)
}

func TestSpool_RewritesInsteadOfALargeOrFailedCommit(t *testing.T) {
	f := func(sketchBytes int, commitErr error, wantRewrites int64) {
		t.Helper()
		c := newSpoolFixture(t).start(t, Options{})
		defer clienthook.Of(c).Kill()
		s := c.sender
		spy := &spyStore{Store: s.spool.store, commitErr: commitErr}

		s.spool.commitMu.Lock()
		s.spool.store = spy
		s.mu.Lock()
		s.spoolDelta(&delta{encodedSketch: make([]byte, sketchBytes)})
		s.mu.Unlock()
		s.spool.commitMu.Unlock()

		if err := c.Sync(t.Context()); err != nil || spy.rewriteCount.Load() != wantRewrites {
			t.Errorf("%d bytes, commit error %v: Sync = %v after %d rewrites, want nil after %d",
				sketchBytes, commitErr, err, spy.rewriteCount.Load(), wantRewrites)
		}
	}
	f(100, nil, 0)
	f(100, errFull, 1)
	f(maxCommitBytes, nil, 1)
}

// The last commit fails while a batch waits for it.
func TestClose_CountsTheValuesOfAWaitingBatchOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSpoolFixture(t).start(t, Options{FlushEvery: time.Hour, Logger: slog.New(slog.DiscardHandler)})
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		if err := c.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		disk := replaceDisk(c, false)
		disk.set(c, true)
		resume := make(chan struct{})
		c.sender.spool.commitMu.Lock()
		c.sender.spool.store = stalledStore{disk, resume}
		c.sender.spool.commitMu.Unlock()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		time.AfterFunc(2*time.Second, func() { close(resume) })
		err := c.Close(ctx)
		if unsent, _ := errors.AsType[*UnsentError](err); unsent == nil || unsent.Values != 1 || unsent.Spooled != 1 {
			t.Errorf("Close = %v, want one value, in the spool", err)
		}
	})
}

// countSpooledValues returns the number of values in the spool in dir.
func countSpooledValues(t *testing.T, dir string) (values uint64) {
	t.Helper()
	for _, r := range readSpool(t, dir) {
		values += valuesInRecord(r)
	}
	return values
}

// A power failure could bring back the file in which the values of that batch are still deltas.
func TestSpool_RecoveredBatchWaitsForADurableFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(_, procedure string) fault {
			if procedure == "Ingest" {
				return lostRequest
			}
			return noFault
		})
		c := l.start(t, Options{})
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		time.Sleep(time.Minute)
		clienthook.Of(c).Kill()

		l.w.setFaults(nil)
		stop := fileops.ObserveSyncs(l.dir, func(string) error { return syscall.ENOSPC })
		c = l.start(t, Options{})
		time.Sleep(time.Minute)
		before := l.f.valueCount("m")
		stop()
		time.Sleep(time.Minute)
		if after := l.f.valueCount("m"); before != 0 || after != 1 {
			t.Errorf("%d values arrived while syncs failed and %d afterwards, want 0 and 1", before, after)
		}
		mustClose(t, c)
	})
}

func TestSpool_RecoveredDeltasWaitForADurableFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.leaveBacklog(t)
		defer fileops.ObserveSyncs(l.dir, func(path string) error {
			if path == l.dir {
				return nil
			}
			return syscall.ENOSPC
		})()

		err := l.start(t, Options{}).Close(t.Context())
		if unsent, _ := errors.AsType[*UnsentError](err); unsent == nil || unsent.Values != 3 || unsent.Spooled != 3 {
			t.Errorf("Close = %v, want 3 values in the spool", err)
		}
	})
}

func TestSpool_NewValuesLeaveABatchWithHeldOnes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{FlushEvery: time.Hour})
		defer clienthook.Of(c).Kill()
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("first", 1)
		flush(t, c) // so the next batch need not wait for the cluster's settings
		enqueueValue(rec, "old", 10)
		synctest.Wait()

		disk := replaceDisk(c, false)
		s := c.sender
		s.spool.commitMu.Lock()
		disk.full = true
		enqueueValue(rec, "new", 10)
		s.mu.Lock()
		rec.moveDeltasToSendQueue()
		s.startQueuedBatches()
		s.mu.Unlock()
		s.spool.commitMu.Unlock()

		time.Sleep(time.Minute)
		if old, fresh := l.f.valueCount("old"), l.f.valueCount("new"); old != 0 || fresh != 1 {
			t.Errorf("%d old and %d new values arrived, want 0 and 1", old, fresh)
		}
	})
}

// interruptedStore calls onWrite at the start of each write.
type interruptedStore struct {
	record.Store
	onWrite func()
}

func (s interruptedStore) Commit(put iter.Seq[record.Record], remove [][]byte) (bool, error) {
	s.onWrite()
	return s.Store.Commit(put, remove)
}

func (s interruptedStore) Rewrite(all iter.Seq[record.Record]) (bool, error) {
	s.onWrite()
	return s.Store.Rewrite(all)
}

// A new delta exceeds the memory limit during or after the commit of others, and the next commit fails.
func TestSpool_MergeAroundACommit(t *testing.T) {
	t.Parallel()
	f := func(oldDeltas uint64, newStart int64, isDuringCommit bool) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			l := newSpoolFixture(t)
			l.w.setFaults(func(string, string) fault { return lostRequest })
			c := l.start(t, Options{MaxPendingBytes: int64(oldDeltas+1) * deltaOverheadBytes, Logger: slog.New(slog.DiscardHandler)})
			rec := c.Recorder("n1", RecorderOptions{})
			disk := replaceDisk(c, false)

			writes := 0
			c.sender.spool.commitMu.Lock()
			c.sender.spool.store = interruptedStore{disk, func() {
				writes++
				disk.full = writes > 1
				if writes == 1 && isDuringCommit {
					enqueueValue(rec, "m", newStart)
				}
			}}
			for range oldDeltas {
				enqueueValue(rec, "m", 10)
			}
			c.sender.spool.commitMu.Unlock()
			synctest.Wait()
			if !isDuringCommit {
				enqueueValue(rec, "m", newStart)
				synctest.Wait()
			}

			if n := sendableValues(c); n != 1 {
				t.Errorf("%d values are sendable, want only the new one", n)
			}
			unsent, _ := errors.AsType[*UnsentError](c.Close(t.Context()))
			if stored := countSpooledValues(t, l.dir); stored != oldDeltas || unsent.Spooled != stored {
				t.Errorf("the spool has %d values after Close = %v, want %d", stored, unsent, oldDeltas)
			}
		})
	}
	f(2, 10, true)
	f(2, 10, false)
	f(1, 0, true) // the new delta takes the values of the old one
}

// If the rewrite succeeds, a restart finds that delta.
func TestSpool_HeldDeltasIncludeThoseOfARewrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, Options{})
		defer clienthook.Of(c).Kill()
		disk := replaceDisk(c, false)
		disk.set(c, true)
		enqueueValue(c.Recorder("n1", RecorderOptions{}), "m", 10)
		synctest.Wait()

		before, during := sendableValues(c), uint64(1)
		c.sender.spool.commitMu.Lock()
		c.sender.spool.store = interruptedStore{disk, func() { during = sendableValues(c) }}
		c.sender.spool.commitMu.Unlock()
		if err := c.Sync(t.Context()); err == nil || before != 1 || during != 0 {
			t.Errorf("Sync = %v; %d values are sendable before it and %d during it, want an error, 1 and 0", err, before, during)
		}
	})
}

func TestClose_RewritesAnUnfinishedBatchOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("m", 1)
		flush(t, c)

		disk := replaceDisk(c, false)
		disk.set(c, true)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		rec.AddInt("m", 2)
		time.Sleep(time.Minute + time.Second/2)
		disk.set(c, false)
		closeNow(t, c)

		if n := countSpooledValues(t, l.dir); n != 1 {
			t.Errorf("the spool has %d values, want 1", n)
		}
	})
}

func TestSpool_LoadedDuringCloseCountsNothingTwice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		o := Options{MaxPendingBytes: 32 << 10}
		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, o)
		for i := range 185 { // nearly the limit
			c.Recorder("n1", RecorderOptions{}).AddInt(fmt.Sprint("old", i), 1)
		}
		closeNow(t, c)

		l.w.setFaults(func(_, procedure string) fault { return map[string]fault{"Ingest": lostRequest}[procedure] })
		c = (&spoolFixture{f: l.f, w: l.w}).start(t, o)
		disk, err := l.openReadOnly(t, c, true)
		if err != nil {
			t.Fatal(err)
		}
		rec := c.Recorder("n1", RecorderOptions{})
		for range 20 {
			rec.AddInt("new", 1)
			time.Sleep(10 * time.Second)
		}
		disk.isWritable.Store(true)
		closeNow(t, c)

		l.w.setFaults(nil)
		mustClose(t, l.start(t, Options{}))
		if n := l.f.valueCount("new"); n != 20 {
			t.Errorf("%d values arrived, want 20", n)
		}
	})
}

func TestSpool_IsNotClearedWhileValuesAreDenied(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.f.admit = func(*dmtv1.Batch) error {
			return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonLimited, "", ""), "may not write")
		}
		c := l.start(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("m", 1)
		time.Sleep(time.Minute)

		stop := l.failRewrites(t, syscall.ENOSPC)
		c.sender.mu.Lock()
		c.sender.spool.resetChanges(true)
		c.sender.mu.Unlock()
		rec.AddInt("bad name", 1) // the cluster accepts the empty batch with this report
		time.Sleep(time.Minute)

		clienthook.Of(c).Kill()
		stop()
		if found := readSpool(t, l.dir); len(found) != 1 || l.f.emptyBatches != 1 {
			t.Errorf("the spool has %d records after %d empty batches, want 1 and 1", len(found), l.f.emptyBatches)
		}
	})
}

func TestSpool_NewRecorderDoesNotWaitForACommit(t *testing.T) {
	t.Parallel()
	l := newSpoolFixture(t)
	c := l.start(t, Options{})
	defer closeNow(t, c)

	c.sender.spool.commitMu.Lock()
	defer c.sender.spool.commitMu.Unlock()
	if err := c.Recorder("n1", RecorderOptions{Spool: l.dir}).Err(); err != nil {
		t.Error(err)
	}
}

func TestSpool_MemoryIsBoundedIfTheDirectoryCannotBeSynced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{Logger: quietLogger, MaxPendingBytes: 10000})
		stop := fileops.ObserveSyncs(l.dir, func(path string) error {
			if strings.HasSuffix(path, ".new") {
				return nil
			}
			return syscall.EIO
		})
		t.Cleanup(stop)
		requireRewrite(c)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		checkMemoryIsBounded(t, c, 60)

		// One commit takes the new deltas too, once the disk works.
		stop()
		if err := c.Sync(t.Context()); err != nil {
			t.Fatalf("Sync = %v, want nil", err)
		}
		stats := c.Stats()
		clienthook.Of(c).Kill()

		l.w.setFaults(nil)
		c = l.start(t, Options{})
		if got, want := c.Stats().Recovered, stats.Values-stats.Dropped; got != want {
			t.Errorf("%d values are recovered, want %d", got, want)
		}
		mustClose(t, c)
	})
}

// requireRewrite makes the next commit of c write a new file.
func requireRewrite(c *Client) {
	c.sender.mu.Lock()
	defer c.sender.mu.Unlock()
	c.sender.spool.resetChanges(true)
}
