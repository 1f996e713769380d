package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Apply applies one log entry and returns one outcome per batch. Entries at or below the applied
// index are skipped and return nil, so the log can be replayed. Apply is deterministic: members
// that apply the same entries have the same content. After an error the member must stop.
func (db *DB) Apply(e *Entry) ([]Outcome, error) {
	if db.readOnly {
		return nil, ErrReadOnly
	}
	db.waitForHeadCapacity()
	db.mu.Lock()
	defer db.mu.Unlock()
	if err := db.checkUsable(); err != nil {
		return nil, err
	}
	if e.Index <= db.appliedState.index {
		return nil, nil
	}
	if err := db.checkEntry(e); err != nil {
		return nil, fmt.Errorf("storage: entry %d: %w", e.Index, err)
	}
	db.catalogue.mu.Lock()
	defer db.catalogue.mu.Unlock()
	var outcomes []Outcome
	db.appliedState.advanceClock(e.ClockMs)
	db.evictExpiredProducers()
	db.advanceRetentionCutoffs()
	db.evictInactiveSeries()
	switch e.Kind {
	case KindInit:
		db.applyInit(e.Cluster)
	case KindFormat:
		db.enableFormat(e.Format)
	case KindRetention:
		db.changeRetention(e.Tiers)
	case KindAcceptClock:
		db.acceptClockJump()
	case KindSetClock:
		db.setClock(e.SetMs)
	case KindCoarse:
		db.appliedState.coarseSpans = db.appliedState.coarseSpans.withSpans(e.Coarse, db.cluster.Tiers, db.appliedState.cutoffs)
		db.currentHead.needsFlush = true
	case KindToken:
		db.appliedState.tokens = db.appliedState.tokens.withToken(e.Token)
		db.currentHead.needsFlush = true
		db.requestFlush() // flush now: a member that restarts without a quorum reads the tokens from its file
	case KindDelete:
		outcomes = []Outcome{{Status: Applied, Index: e.Index, Removal: db.applyDelete(e.Deletion, e.Index)}}
		db.catalogue.recordMetricChange(e.Deletion.Metric, e.Index)
	case KindQuarantine:
		outcomes = []Outcome{{Status: Applied, Index: e.Index, Removal: db.applyQuarantine(e.Quarantine, e.Index)}}
		db.catalogue.recordMetricChange(e.Quarantine.Metric, e.Index)
	case KindBatches:
		outcomes = make([]Outcome, len(e.Batches))
		for i := range e.Batches {
			outcomes[i] = db.applyBatch(&e.Batches[i], e.Index)
		}
	case KindMarked:
		outcomes = make([]Outcome, len(e.Marked))
		for i := range e.Marked {
			outcomes[i] = db.applyWriteWithMarks(&e.Marked[i], e.Index)
		}
	}
	db.setAppliedIndex(e.Index, e.Term)
	return outcomes, nil
}

// checkEntry returns an error for an entry that this member cannot apply. Skipping it instead would
// make the members diverge.
func (db *DB) checkEntry(e *Entry) error {
	switch {
	case e.Kind == KindTick, e.Kind == KindAcceptClock, e.Kind == KindVerify, e.Kind == KindSetClock:
		return nil
	case e.Kind == KindRetention:
		return e.Tiers.Check()
	case e.Kind == KindDelete && e.Deletion == nil:
		return errors.New("delete entry has no payload")
	case e.Kind == KindDelete:
		return e.Deletion.Check()
	case e.Kind == KindQuarantine && e.Quarantine == nil:
		return errors.New("quarantine entry has no payload")
	case e.Kind == KindQuarantine:
		return e.Quarantine.Check()
	case e.Kind == KindToken && e.Token == nil:
		return errors.New("token entry has no payload")
	case e.Kind == KindToken && db.cluster.ID != "":
		return e.Token.Check()
	case e.Kind == KindInit && e.Cluster == nil:
		return errors.New("init entry has no cluster settings")
	case e.Kind == KindInit:
		return e.Cluster.check()
	case (e.Kind == KindBatches || e.Kind == KindCoarse || e.Kind == KindToken || e.Kind == KindMarked || e.Kind == KindFormat) && db.cluster.ID == "":
		return ErrNotInitialised
	case e.Kind == KindFormat:
		return e.Format.check()
	case e.Kind == KindCoarse:
		for i := range e.Coarse {
			if err := e.Coarse[i].Check(); err != nil {
				return err
			}
		}
		return nil
	case e.Kind == KindBatches, e.Kind == KindMarked:
		return nil
	}
	return fmt.Errorf("entry kind %d is not known to this version: update this member", e.Kind)
}

// applyInit stores the cluster settings. It does nothing if an earlier KindInit entry has already
// set them.
func (db *DB) applyInit(c *Cluster) {
	if db.cluster.ID != "" {
		return
	}
	db.cluster = Cluster{ID: c.ID, Precision: c.Precision, Tiers: slices.Clone(c.Tiers), Format: c.Format}
	db.appliedState.initTiers(len(c.Tiers))
	db.catalogue.recentSeries.baseWidth = c.Tiers.Base()
	// Do not suspend expiry: a new cluster has no data that a clock jump could expire.
	db.appliedState.expirySuspendedAtMs, db.appliedState.expiryClockMs = 0, db.appliedState.clockMs
	db.currentHead.needsFlush = true
	db.advanceRetentionCutoffs()
}

// setAppliedIndex records the applied index and wakes the callers of WaitApplied that wait for it.
func (db *DB) setAppliedIndex(index, term uint64) {
	db.appliedState.index, db.appliedState.term = index, term
	db.appliedState.metricCount, db.appliedState.nodeCount = uint32(len(db.catalogue.metrics)), db.catalogue.nodes.Len()
	db.appliedState.markCount = uint32(db.marks.Len())
	db.appliedState.numTotals = uint32(len(db.catalogue.totals))
	db.indexWaiters = slices.DeleteFunc(db.indexWaiters, func(w indexWaiter) bool {
		if w.index > index {
			return false
		}
		close(w.appliedCh)
		return true
	})
	if db.currentHead.totalBytes() > db.headLimitBytes && db.frozenHead == nil {
		db.requestFlush()
	}
}

func (db *DB) applyBatch(b *Batch, index uint64) Outcome {
	status, rejected := db.producers.Classify(b.header(), db.appliedState.expiryClockMs, db.appliedState.dedupCutoffMs())
	if status != dedup.Applied {
		return Outcome{Status: Status(status), Refused: rejected, Index: index}
	}
	if !db.ingestDeltas(b.Deltas, index) {
		return Outcome{Status: TotalOverflow, Index: index}
	}
	change := db.producers.Record(b.header(), db.appliedState.producerLastActiveMs(b), db.appliedState.expiryClockMs)
	db.currentHead.producerChanges = appendDoubling(db.currentHead.producerChanges, change)
	db.currentHead.sizeBytes += deltaOverheadBytes
	for i := range b.Sums {
		if db.quarantineRulesFor(b.Sums[i].Metric) != nil {
			continue // the leader's merge of the batch may include deltas that are now quarantined
		}
		m, _ := db.catalogue.ensureMetric(b.Sums[i].Metric)
		db.currentHead.attachPremergedBatch(m, db.cluster.Tiers.Base().Floor(b.Sums[i].Start), &b.Sums[i])
	}
	return Outcome{Status: Applied, Refused: rejected, Index: index}
}

// ingestDeltas adds deltas to the head. It adds none and returns false if the total number of
// values would exceed MaxTotal.
func (db *DB) ingestDeltas(deltas []Delta, index uint64) bool {
	total := db.appliedState.ingestedValueCount
	for i := range deltas {
		if deltas[i].Count > MaxTotal-total {
			return false
		}
		total += deltas[i].Count
	}
	db.currentHead.needsFlush = true
	var m *metric
	for i := range deltas {
		m = db.applyDelta(&deltas[i], m, index)
		db.appliedState.ingestedValueCount += deltas[i].Count
	}
	return true
}

// applyDelta appends one delta to the head and returns the delta's metric. m is the metric of the
// previous delta, or nil; it usually saves a catalogue lookup.
func (db *DB) applyDelta(d *Delta, m *metric, index uint64) *metric {
	if d.Count == 0 {
		return m
	}
	start, name := db.cluster.Tiers.Base().Floor(d.Start), d.Metric
	if w := db.quarantineRulesFor(name); w.isQuarantined(d.Node, start) {
		name = w.quarantineMetricName
	}
	if m == nil || m.name != name {
		m = db.addMetric(name)
	}
	node := db.addNode(d.Node)
	m.lastChangeLogIndex, db.catalogue.lastChangeLogIndex = index, index
	m.extendValueSpan(window.Span{From: start, To: start + 1})
	db.catalogue.addSeries(m, node)
	db.catalogue.nodeTimeBounds.Widen(node, start, start)
	db.applyLivenessSignal(m, node, start, rows.SignalValue)
	db.currentHead.add(m.number, start, node, d, start < db.appliedState.cutoffs.fleetRows[0])
	db.currentHead.addToTotals(m.containingTotals, start)
	if d.GapSeconds > 0 && db.cluster.Format >= ClusterFormat7 {
		db.applyGap(m, d)
	}
	return m
}

// addMetric returns the metric with the given name and labels, adding it to the catalogue if
// needed.
func (db *DB) addMetric(name string) *metric {
	m, isNew := db.catalogue.ensureMetric(name)
	if isNew {
		db.currentHead.sizeBytes += int64(len(name))
	}
	return m
}

// addNode returns the number of a node, which it adds to the catalogue if needed.
func (db *DB) addNode(id string) uint32 {
	node, isNew := db.catalogue.ensureNode(id)
	if isNew {
		db.currentHead.sizeBytes += int64(len(id))
		db.catalogue.recentSeries.metricsByNode.AddNode(node, db.appliedState.clockMs/60_000)
	}
	return node
}

// SetConfiguration records the Raft configuration in the log entry at index, which then counts as
// applied. The next flush stores it. A configuration at or below the applied index is still
// recorded if it is newer than the current one.
func (db *DB) SetConfiguration(index, term uint64, conf []byte) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.checkUsable() != nil {
		return // the DB has stopped, and the next Apply returns the error
	}
	if index > db.raftConfig.index {
		db.raftConfig = raftConfiguration{index: index, encoded: slices.Clone(conf)}
		db.currentHead.needsFlush = true
	}
	if index > db.appliedState.index {
		db.setAppliedIndex(index, term)
	}
}

// Configuration returns the last Raft configuration passed to SetConfiguration, or nil.
func (db *DB) Configuration() []byte {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.raftConfig.encoded
}

// ConfigurationIndex returns the index with which Configuration was set, or 0 if there is none.
func (db *DB) ConfigurationIndex() uint64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.raftConfig.index
}

// Applied returns index and term of the last entry that was applied.
func (db *DB) Applied() (index, term uint64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.appliedState.index, db.appliedState.term
}

// ClockMs returns the log clock, in unix milliseconds.
func (db *DB) ClockMs() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.appliedState.clockMs
}

// Cluster returns the cluster settings, and false before KindInit has been applied.
func (db *DB) Cluster() (Cluster, bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.cluster, db.cluster.ID != ""
}

// currentCatalogue returns the catalogue, which Replace may replace at any time.
func (db *DB) currentCatalogue() *catalogue {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.catalogue
}

// indexWaiter is a pending WaitApplied call. appliedCh is closed once index is applied.
type indexWaiter struct {
	index     uint64
	appliedCh chan struct{}
}

// WaitApplied returns once the entry at index is applied.
func (db *DB) WaitApplied(ctx context.Context, index uint64) error {
	db.mu.Lock()
	if err := db.checkUsable(); err != nil || db.appliedState.index >= index {
		db.mu.Unlock()
		return err
	}
	w := indexWaiter{index, make(chan struct{})}
	db.indexWaiters = append(db.indexWaiters, w)
	db.mu.Unlock()
	select {
	case <-w.appliedCh:
		return nil
	case <-db.stopped:
		return db.stoppedError()
	case <-ctx.Done():
		db.mu.Lock()
		defer db.mu.Unlock()
		db.indexWaiters = slices.DeleteFunc(db.indexWaiters, func(o indexWaiter) bool { return o == w })
		return ctx.Err()
	}
}

// HeadBytes returns the size of the current head and the size that triggers a flush.
func (db *DB) HeadBytes() (current, limit int64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.currentHead.totalBytes(), db.headLimitBytes
}
