package storage

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// Passes archive the pods again and again, while entries recall them and readers count their values.
func TestArchive_IsConsistentUnderLoad(t *testing.T) {
	testenv.Long(t)
	const pods, entries = 150, 120
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.archivePolicy = eagerArchive
	db.wait(day)

	// The backfill of a new series lets the census release the older ones.
	add := func(from, to int) {
		index, _ := db.Applied()
		deltas := []Delta{newDelta(fmt.Sprintf(`backfill{i="%d"}`, index), "n", db.now-2*3600, 1)}
		for pod := from; pod < to; pod++ {
			deltas = append(deltas, newDelta(fmt.Sprintf(`m{pod="%d"}`, pod), podName(0, pod), db.now-5*3600, 1))
		}
		db.apply(marked(0, 0, Marked{Deltas: deltas}))
	}
	add(0, pods)
	first, _ := db.Applied()

	running, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	repeat := func(step func() error) {
		wg.Go(func() {
			for running.Err() == nil {
				if err := step(); err != nil {
					t.Error(err)
					stop()
				}
			}
		})
	}

	var queries []window.Query
	for _, q := range []window.Query{{}, {ByNode: true}, {GroupBy: []string{"pod"}}, {Nodes: []string{"pod-*"}}} {
		q.Metric = "m{*}"
		queries = append(queries, checkedQuery(t, q))
	}
	repeat(func() error {
		for _, q := range queries {
			a, err := db.Query(ctx, q)
			if want := pods + a.AppliedIndex - first; err != nil || a.Count() != want {
				return fmt.Errorf("query %+v at index %d has %d values, want %d; error: %w", q, a.AppliedIndex, a.Count(), want, err)
			}
		}
		return nil
	})

	repeat(func() error {
		values, err := db.LabelValues(ctx, Filter{Names: []string{"m"}}, "pod")
		if err != nil || len(values) != pods {
			return fmt.Errorf("LabelValues has %d pods, want %d; error: %w", len(values), pods, err)
		}
		if _, _, isKnown := db.Knows(`m{pod="7"}`, podName(0, 7)); !isKnown {
			return fmt.Errorf("the series of %s is unknown", podName(0, 7))
		}
		_, _, err = db.Hash(ctx)
		return err
	})

	passEnded := make(chan struct{})
	repeat(func() error {
		if err := db.Flush(ctx); err != nil {
			return err
		}

		_, err := db.archiveIdle(1)
		select {
		case passEnded <- struct{}{}:
		case <-running.Done():
		}
		return err
	})

	// Every three entries race with a flush and a pass.
	for i := range entries {
		pod := []int{7, i * 37 % pods}[i%2]
		add(pod, pod+1)
		if i%3 == 0 {
			select {
			case <-passEnded:
			case <-running.Done():
			}
		}
	}
	stop()
	wg.Wait()

	if s := db.Stats(); s.ArchivedMetrics == 0 {
		t.Errorf("none of %d label sets is archived, want some", s.ResidentMetrics)
	}
	if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
		t.Errorf("Check = %v, %v", r.Damaged, err)
	}
}

// Apply reads the file without a lock, so a pass may evict a name that it has just found resident.
func TestArchive_PassWhileApplyReadsTheFile(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 2)
	f.scrape(0, 0, f.now-day, false)
	mustFlush(t, f.db)

	f.db.testHookOpenView = once(func() { mustArchive(t, f.db, always) })
	f.apply(marked(0, 0, Marked{Deltas: []Delta{
		newDelta(podMetric(0, 0, 0), podName(0, 0), f.now, 1), newDelta("new", podName(0, 0), f.now, 1),
	}}))
	f.db.testHookOpenView = nil

	f.check()
	f.restart()
}
