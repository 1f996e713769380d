package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// ErasedNames is the result of EraseUnusedNames.
type ErasedNames struct {
	LabelSets, Nodes int
	Kept             KeptNames
}

// CommitErase logs an entry of KindErase, and returns its status once this DB has applied it. It must call choose for
// the entry's names when this DB has applied all entries that will precede it.
type CommitErase func(choose func() erasure.Names) (Status, error)

// WaitingSeries is a series whose names are stored outside the catalogue: in the pending list, or with the held
// values of a checkpoint.
type WaitingSeries struct {
	Metric, Node  string
	HasCheckpoint bool
}

// ListWaiting takes the finished scrapes out of the pending list, and returns all WaitingSeries. It may repeat some.
type ListWaiting func(context.Context) ([]WaitingSeries, error)

// ErrSweepInterrupted means that EraseUnusedNames cannot tell which names were written since its scan. It can be repeated.
var ErrSweepInterrupted = errors.New("storage: the state file was replaced while names were being erased")

// EraseUnusedNames finds the label sets and nodes whose values have all been deleted, and passes them to commit. It
// omits those that are waiting, or that an entry writes meanwhile. The leader calls it. It waits for unfinished deletes,
// and reads the records of all metrics. After an error, a later call erases the remaining names. listWaiting may be nil.
func (db *DB) EraseUnusedNames(ctx context.Context, listWaiting ListWaiting, commit CommitErase) (ErasedNames, error) {
	select {
	case db.sweepLock <- struct{}{}:
		defer func() { <-db.sweepLock }()
	case <-ctx.Done():
		return ErasedNames{}, ctx.Err()
	}

	// Each entry is either in the file that the scan reads, or has left its names in touched.
	touched := new(touchedNames)
	db.setTouched(touched)
	defer db.setTouched(nil)
	unused, err := db.scanForUnusedNames(ctx)
	if err != nil {
		return ErasedNames{}, fmt.Errorf("find the unused names: %w", err)
	}

	if _, err := db.keepWaitingNames(ctx, listWaiting, unused); err != nil {
		return ErasedNames{}, err
	}

	result := ErasedNames{Kept: unused.kept}
	countLabelSets := func(metrics []uint32) int {
		return len(slices.DeleteFunc(slices.Clone(metrics), unused.shadowsOfListed.Has))
	}

	maxMetrics, maxNodes := db.erasedNamesPerEntry()
	for isDue := unused.hasStaleRecords; isDue || unused.metrics.Count+unused.nodes.Count > 0; isDue = false {
		candidates := erasure.Names{Metrics: takeNumbers(&unused.metrics, maxMetrics), Nodes: takeNumbers(&unused.nodes, maxNodes)}
		erased, err := db.eraseUntouched(ctx, candidates, touched, commit)
		if err != nil {
			return ErasedNames{}, err
		}

		labelSets := countLabelSets(erased.Metrics)
		result.LabelSets += labelSets
		result.Nodes += len(erased.Nodes)
		result.Kept.Written += countLabelSets(candidates.Metrics) - labelSets + len(candidates.Nodes) - len(erased.Nodes)
	}

	// Samples without values, such as stale markers, may have brought erased names back into the pending list.
	returned, err := db.keepWaitingNames(ctx, listWaiting, unused)
	result.Kept.Written += returned
	return result, err
}

// keepWaitingNames moves the names of the waiting series from the unused to the kept ones. It returns how many of their
// names are erased already, which a checkpoint tells from new ones.
func (db *DB) keepWaitingNames(ctx context.Context, listWaiting ListWaiting, unused *unusedNames) (int, error) {
	if listWaiting == nil {
		return 0, nil
	}
	waiting, err := listWaiting(ctx)
	if err != nil {
		return 0, fmt.Errorf("list the waiting samples: %w", err)
	}

	keep := func(names *rows.NodeSet, number uint32) {
		if names.Has(number) {
			names.Remove(number)
			unused.kept.Written++
		}
	}
	erasedMetrics, erasedNodes := make(map[string]bool), make(map[string]bool)
	err = db.readCatalogue(ctx, func(v *view) error {
		for _, s := range waiting {
			m, metricErr := v.findMetric(s.Metric)
			if m == nil && metricErr == nil {
				m, metricErr = v.findMetric(rows.ShadowMark + s.Metric)
			}
			nodes, err := v.lookUpNodes(s.Node)
			if err = cmp.Or(metricErr, err); err != nil {
				return err
			}

			if m != nil {
				keep(&unused.metrics, m.number)
			} else if s.HasCheckpoint {
				erasedMetrics[s.Metric] = true
			}
			if len(nodes) > 0 {
				keep(&unused.nodes, nodes[0])
			} else if s.HasCheckpoint {
				erasedNodes[s.Node] = true
			}
		}
		return nil
	})
	return len(erasedMetrics) + len(erasedNodes), err
}

// erasedNamesPerEntry returns the limits for the entries of a sweep. Each entry reloads the resident state, so the limits
// grow with it: a sweep then needs about four reloads. A larger share would pause the writes for longer.
func (db *DB) erasedNamesPerEntry() (metrics, nodes int) {
	db.mu.RLock()
	defer db.mu.RUnlock()

	metrics, nodes = erasure.MaxNamesBeforeFormat11, erasure.MaxNamesBeforeFormat11
	if db.cluster.Format >= ClusterFormat11 {
		metrics = max(metrics, (len(db.catalogue.metricsByNumber)+db.marks.Len())/4+1)
		nodes = max(nodes, metrics, len(db.catalogue.nodeNumbersByID)/4+1)
	}
	return min(metrics, db.maxErasedNames), min(nodes, db.maxErasedNames)
}

func (db *DB) setTouched(t *touchedNames) {
	db.mu.Lock()
	defer db.mu.Unlock()
	db.touched = t
}

func (db *DB) scanForUnusedNames(ctx context.Context) (*unusedNames, error) {
	if err := db.Flush(ctx); err != nil {
		return nil, err
	}
	if damage := db.Health().Damage; damage != nil { // a lost record could make a name look unused
		return nil, damage
	}

	v, err := db.openView(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer v.close()
	return v.findUnusedNames(ctx)
}

// takeNumbers removes the lowest numbers from a set, and returns them.
func takeNumbers(set *rows.NodeSet, limit int) (numbers []uint32) {
	for n := set.Ceil(0); n >= 0 && len(numbers) < limit; n = set.Ceil(n) {
		numbers = append(numbers, uint32(n))
		set.Remove(uint32(n))
	}
	return numbers
}

// eraseUntouched commits one entry that takes effect, and returns its names.
func (db *DB) eraseUntouched(ctx context.Context, candidates erasure.Names, touched *touchedNames, commit CommitErase) (erasure.Names, error) {
	for {
		if err := db.awaitSteps(ctx, func(l unfinishedRemovalList) bool { return len(l) > 0 }); err != nil {
			return erasure.Names{}, err
		}

		// After an error, choose may still run on another goroutine.
		var chosen erasure.Names
		isWatched := false
		status, err := commit(func() erasure.Names {
			db.mu.RLock()
			defer db.mu.RUnlock()

			if isWatched = db.touched == touched; isWatched {
				chosen.Metrics = slices.DeleteFunc(slices.Clone(candidates.Metrics), touched.metrics.Has)
				chosen.Nodes = slices.DeleteFunc(slices.Clone(candidates.Nodes), touched.nodes.Has)
			}
			return chosen
		})

		switch {
		case err != nil:
			return erasure.Names{}, err
		case !isWatched:
			return erasure.Names{}, ErrSweepInterrupted
		case status == Applied:
			return chosen, nil
		}
	}
}

// erasesNamesNow is erasesNames, with the lock.
func (db *DB) erasesNamesNow(e *Entry) bool {
	if e.Kind != KindErase {
		return false
	}

	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.erasesNames(e)
}

// applyErase applies an entry that erases names. Readers use names without a lock, and many indexes repeat them. So it
// changes the file, and then loads that as a start would. Running readers keep the old catalogue.
func (db *DB) applyErase(e *Entry) ([]Outcome, error) {
	began := time.Now()
	if err := db.lockWriter(context.Background()); err != nil {
		return nil, err
	}
	defer db.unlockWriter()

	// The file must hold the whole state. Rollups can wait, but the rows of a removal are found by their metric.
	isRemoving := func() bool { return len(db.flusher.state.pendingRemovals) > 0 }
	for isFlushed := false; !isFlushed; isFlushed = !isRemoving() {
		if err := db.flushAndMaintain(isRemoving); err != nil {
			return nil, fmt.Errorf("storage: entry %d: %w", e.Index, err)
		}
	}

	f := db.flusher
	w := &archiveWriter{file: db.file, catalogue: f.catalogue, cluster: f.cluster, state: f.state}
	loaded, err := w.eraseNames(e, db.testHookBeforeCommit)
	if err != nil {
		return nil, fmt.Errorf("storage: entry %d: %w", e.Index, db.fail(err))
	}

	db.mu.Lock()
	touched := db.touched
	db.installFile(db.file, loaded)
	db.touched = touched // the sweep has missed no entry
	db.wakeWaiters()
	db.mu.Unlock()

	db.releaseMapped(db.file)
	db.log.Info("erased the names of deleted label sets and nodes", "metrics", len(e.Erased.Metrics), "nodes", len(e.Erased.Nodes),
		"took", time.Since(began))
	return []Outcome{{Status: Applied, Index: e.Index}}, nil
}
