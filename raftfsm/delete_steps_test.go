package raftfsm

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// holdSteps keeps the leader from committing steps until release is called.
func holdSteps(n *Node) (release func()) {
	n.verifyStartSem <- struct{}{}
	return func() { <-n.verifyStartSem }
}

func TestDelete_NextLeaderFinishesItsSteps(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "gone", 5))
		c.ingest(testBatch(t, 2, 1, "stays", 3))

		first := c.leader()
		holdSteps(first.running())
		done, err := first.running().Delete(t.Context(), Delete{Metric: "m", Nodes: []string{"gone"}})
		if err != nil || !done.Uncounted {
			t.Fatalf("Delete without its steps = %+v, %v, want it committed and uncounted", done, err)
		}
		if got := first.running().Store().Stats().RemovalBacklog; got != 1 {
			t.Errorf("RemovalBacklog = %d, want 1", got)
		}

		// These values arrive after the delete, though before its steps.
		c.ingest(testBatch(t, 1, 2, "gone", 2))
		first.kill()
		c.awaitCounts(map[string]uint64{"gone": 2, "stays": 3})

		first.start()
		c.ready()
		c.awaitCounts(map[string]uint64{"gone": 2, "stays": 3})
	})
}

func TestDelete_RetryDoesNotWaitForItsOwnSteps(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "n", 5))
		n := c.leader().running()
		release := holdSteps(n)

		began := time.Now()
		d := Delete{Metric: "m", Span: window.Last(time.Hour)}
		first, err := n.Delete(t.Context(), d)
		if err != nil {
			t.Fatal(err)
		}

		retry := func(d Delete, since time.Duration) (Deleted, error) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			return n.Delete(Repeated(ctx, since), d)
		}

		// Each of these is another command, and must not pass for done.
		if got, err := retry(d, time.Since(began)-500*time.Millisecond); err == nil {
			t.Errorf("retry of a later command = %+v, want it to wait", got)
		}
		if got, err := retry(Delete{Metric: "m", Span: window.Last(2 * time.Hour)}, time.Since(began)); err == nil {
			t.Errorf("retry with a longer span = %+v, want it to wait", got)
		}

		if got, err := retry(d, time.Since(began)); err != nil || got.Index != first.Index {
			t.Errorf("retry = %+v, %v, want the result of entry %d", got, err, first.Index)
		}
		release()
	})
}

func TestBackup_WaitsForStepsUnlessItIsStale(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "n", 5))
		n := c.leader().running()
		release := holdSteps(n)
		if _, err := n.Delete(t.Context(), Delete{Metric: "m"}); err != nil {
			t.Fatal(err)
		}

		backUp := func(read window.Read) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			file, _, _, err := n.Backup(ctx, read)
			if err != nil {
				return err
			}
			return file.Close()
		}
		if err := backUp(window.Stale); err != nil {
			t.Errorf("stale backup: %v", err)
		}
		if err := backUp(window.Linearizable); err == nil {
			t.Error("a backup of the half-done delete succeeds, want it to wait")
		}

		release()
		if err := backUp(window.Linearizable); err != nil {
			t.Errorf("backup after the steps: %v", err)
		}
	})
}

func TestDelete_ConcurrentCommandsOfANameTakeTurns(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		const commands = 20
		for i := range commands {
			c.ingest(testBatch(t, byte(i+1), 1, fmt.Sprint("n", i), 2))
		}

		n := c.leader().running()
		before := appliedIndex(n.db)
		var deletes sync.WaitGroup
		for i := range commands {
			deletes.Go(func() {
				if done, err := n.Delete(t.Context(), Delete{Metric: "m", Nodes: []string{fmt.Sprint("n", i)}}); err != nil || done.Values != 2 {
					t.Errorf("Delete of node %d = %+v, %v, want 2 values", i, done, err)
				}
			})
		}
		deletes.Wait()

		if got := appliedIndex(n.db) - before; got > 3*commands {
			t.Errorf("the deletes took %d entries, want about two each", got)
		}
	})
}

// The log clock stands still while it is ahead of the wall clocks, so it cannot order a command and a request.
func TestCommandCache_EarlierCommandDoesNotCoverARetryWhileTheLogClockIsAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clockMs := time.Now().Add(time.Minute).UnixMilli()
		cache := &commandCache{clockMs: func() int64 { return clockMs }}
		d := &storage.Deletion{Metric: "m", Span: window.Span{From: window.MinTime, To: window.MaxTime}}
		cache.recordEntry(&storage.Entry{Index: 7, ClockMs: clockMs, Kind: storage.KindDelete, Deletion: d}, commandid.None, nil)

		time.Sleep(30 * time.Second)
		for since, want := range map[time.Duration]bool{time.Second: false, 31 * time.Second: true} {
			if _, got := cache.findCoveringAttempt(Repeated(t.Context(), since), deleteCacheKey(d), d.Span, time.Now()); got != want {
				t.Errorf("a delete of 30s ago covers one that began %v ago: %v, want %v", since, got, want)
			}
		}
	})
}

func TestDelete_RaisesAnAlarmAfterAMinute(t *testing.T) {
	flushByDefault := func(o *Options) { o.Storage.FlushEvery = 0 }
	inBubble(t, 3, flushByDefault, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "n", 5))
		n := c.leader().running()
		release := holdSteps(n)
		if _, err := n.Delete(t.Context(), Delete{Metric: "m"}); err != nil {
			t.Fatal(err)
		}

		f := func(after time.Duration, want int) {
			t.Helper()
			time.Sleep(after)
			got := slices.DeleteFunc(n.Status().AlarmDetails, func(a Alarm) bool { return a.Name != alarmSlowRemoval })
			if len(got) != want || want > 0 && !strings.Contains(got[0].Text, "of m has") {
				t.Errorf("after %v more, the alarms are %v, want %d for the name m", after, got, want)
			}
		}
		f(50*time.Second, 0)
		f(15*time.Second, 1)
		release()
		f(10*time.Second, 0)
	})
}

func TestRemovalTracker_TimesEachCommandOnItsOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tracker removalTracker
		for index := range uint64(3) {
			tracker.observe(map[uint64]string{index: "m"})
			time.Sleep(slowRemovalThreshold / 2)
		}
		if got := tracker.alarms(); len(got) > 0 {
			t.Errorf("alarms after three short commands = %v, want none", got)
		}
	})
}

func TestCommandCache_CommandThatLeavesValuesDoesNotCoverARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := func(loggedAgo time.Duration, deletedTo int64, want bool) {
			t.Helper()
			cache := &commandCache{clockMs: func() int64 { return time.Now().UnixMilli() }}
			cache.add(appliedCommand{cacheKey: "key", clockMs: time.Now().Add(-loggedAgo).UnixMilli(), span: window.Span{From: 10, To: deletedTo}})

			if _, got := cache.findCoveringAttempt(Repeated(t.Context(), time.Second), "key", window.Span{From: 10, To: 60}, time.Now()); got != want {
				t.Errorf("a delete up to %d, logged %v ago, covers the retry: %v, want %v", deletedTo, loggedAgo, got, want)
			}
		}
		f(time.Second, 60, true)
		f(time.Second, 50, false)
		f(time.Second+time.Millisecond, 60, false) // this member has applied it late
	})
}

func TestDelete_LeaderRetriesAFailedStep(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "n", 5))
		n := c.leader().running()
		release := holdSteps(n)
		if _, err := n.Delete(t.Context(), Delete{Metric: "m"}); err != nil {
			t.Fatal(err)
		}

		// The step is refused, and no event announces that the next one would pass.
		n.fsm.suspended.Store(true)
		release()
		synctest.Wait()
		n.fsm.suspended.Store(false)

		time.Sleep(2 * stepRetryInterval)
		if err := n.flushRemovals(t.Context()); err != nil || n.db.Stats().RemovalBacklog > 0 {
			t.Errorf("the backlog is %d (%v), want none", n.db.Stats().RemovalBacklog, err)
		}
	})
}
