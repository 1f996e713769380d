package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Apply brings the state one entry further and returns one outcome per batch.
// Entries at or below the applied index have no effect and return nil: the log
// is replayed from there. It is deterministic: two members that apply the same
// entries hold the same content. An error means that the member has to stop.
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
	if e.Index <= db.live.index {
		return nil, nil
	}
	if err := db.checkEntry(e); err != nil {
		return nil, fmt.Errorf("storage: entry %d: %w", e.Index, err)
	}
	var outcomes []Outcome
	db.live.advanceClock(e.ClockMs)
	db.evictExpiredProducers()
	db.advanceCutoffs()
	db.evictInactive()
	switch e.Kind {
	case KindInit:
		db.initialise(e.Cluster)
	case KindFormat:
		db.enableFormat(e.Format)
	case KindRetention:
		db.changeRetention(e.Tiers)
	case KindAcceptClock:
		db.acceptClock()
	case KindSetClock:
		db.setClock(e.SetMs)
	case KindCoarse:
		db.live.coarse = db.live.coarse.withSpans(e.Coarse, db.cluster.Tiers, db.live.cutoffs)
		db.current.needsFlush = true
	case KindToken:
		db.live.tokens = db.live.tokens.withToken(e.Token)
		db.current.needsFlush = true
		db.requestFlush() // a member that restarts without a quorum authorizes by its file
	case KindDelete:
		outcomes = []Outcome{{Status: Applied, Index: e.Index, Removal: db.applyDelete(e.Deletion, e.Index)}}
		db.catalogue.markChanged(e.Deletion.Metric, e.Index)
	case KindQuarantine:
		outcomes = []Outcome{{Status: Applied, Index: e.Index, Removal: db.applyQuarantine(e.Quarantine, e.Index)}}
		db.catalogue.markChanged(e.Quarantine.Metric, e.Index)
	case KindBatches:
		outcomes = make([]Outcome, len(e.Batches))
		for i := range e.Batches {
			outcomes[i] = db.applyBatch(&e.Batches[i], e.Index)
		}
	case KindMarked:
		outcomes = make([]Outcome, len(e.Marked))
		for i := range e.Marked {
			outcomes[i] = db.applyMarked(&e.Marked[i], e.Index)
		}
	}
	db.setAppliedIndex(e.Index, e.Term)
	return outcomes, nil
}

// checkEntry refuses what no member may skip, since others would not.
func (db *DB) checkEntry(e *Entry) error {
	switch {
	case e.Kind == KindTick, e.Kind == KindAcceptClock, e.Kind == KindVerify, e.Kind == KindSetClock:
		return nil
	case e.Kind == KindRetention:
		return e.Tiers.Check()
	case e.Kind == KindDelete && e.Deletion == nil:
		return errors.New("delete of nothing")
	case e.Kind == KindDelete:
		return e.Deletion.Check()
	case e.Kind == KindQuarantine && e.Quarantine == nil:
		return errors.New("quarantine of nothing")
	case e.Kind == KindQuarantine:
		return e.Quarantine.Check()
	case e.Kind == KindToken && e.Token == nil:
		return errors.New("token of nothing")
	case e.Kind == KindToken && db.cluster.ID != "":
		return e.Token.Check()
	case e.Kind == KindInit && e.Cluster == nil:
		return errors.New("init without a cluster")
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
	return fmt.Errorf("kind %d is not known to this version: update this member", e.Kind)
}

// initialise fixes the cluster. Who lost the race to do it changes nothing.
func (db *DB) initialise(c *Cluster) {
	if db.cluster.ID != "" {
		return
	}
	db.cluster = Cluster{ID: c.ID, Precision: c.Precision, Tiers: slices.Clone(c.Tiers), Format: c.Format}
	db.live.initTiers(len(c.Tiers))
	db.catalogue.active.base = c.Tiers.Base()
	db.live.suspendedAtMs, db.live.expiryMs = 0, db.live.clockMs // nothing was there to expire before
	db.current.needsFlush = true
	db.advanceCutoffs()
}

// setAppliedIndex sets the applied index and wakes who waits for it.
func (db *DB) setAppliedIndex(index, term uint64) {
	db.live.index, db.live.term = index, term
	db.live.metrics, db.live.nodes = uint32(len(db.catalogue.metrics)), db.catalogue.nodes.len()
	db.live.marks = uint32(db.marks.len())
	db.live.totals = uint32(len(db.catalogue.totals))
	db.waiters = slices.DeleteFunc(db.waiters, func(w indexWaiter) bool {
		if w.index > index {
			return false
		}
		close(w.reached)
		return true
	})
	if db.current.bytes > db.headLimit && db.flushing == nil {
		db.requestFlush()
	}
}

func (db *DB) applyBatch(b *Batch, index uint64) Outcome {
	status, refused := db.producers.classifyBatch(b, db.live.expiryMs, db.live.dedupCutoffMs())
	if status != Applied {
		return Outcome{Status: status, Refused: refused, Index: index}
	}
	if !db.ingestDeltas(b.Deltas, index) {
		return Outcome{Status: TotalOverflow, Index: index}
	}
	s := resolvedBatch{id: b.Producer, seq: b.Seq, lastMs: db.live.producerActivityMs(b), expiryMs: db.live.expiryMs, batchRecord: batchRecord{b.Hash, b.Refused}}
	if b.Producer.SharedByRequests() && db.producers[b.Producer] == nil {
		db.sharedProducers++
	}
	db.producers.resolve(s)
	db.current.resolved = appendDoubling(db.current.resolved, s)
	db.current.bytes += deltaOverhead
	for i := range b.Sums {
		if db.quarantineRulesFor(b.Sums[i].Metric) != nil {
			continue // some of it may have gone there
		}
		m, _ := db.catalogue.ensureMetric(b.Sums[i].Metric)
		db.current.addSum(m, db.cluster.Tiers.Base().Floor(b.Sums[i].Start), &b.Sums[i])
	}
	return Outcome{Status: Applied, Refused: refused, Index: index}
}

// ingestDeltas adds values to the state, or none where there would be more than MaxTotal.
func (db *DB) ingestDeltas(deltas []Delta, index uint64) bool {
	total := db.live.totalValues
	for i := range deltas {
		if deltas[i].Count > MaxTotal-total {
			return false
		}
		total += deltas[i].Count
	}
	db.live.totalValues = total
	db.current.needsFlush = true
	var m *metric
	for i := range deltas {
		m = db.applyDelta(&deltas[i], m, index)
	}
	return true
}

// applyDelta appends one delta to the head. m is the metric of the one before it,
// which most often is its own, nil for none; it returns that of this one.
func (db *DB) applyDelta(d *Delta, m *metric, index uint64) *metric {
	if d.Count == 0 {
		return m
	}
	start, name := db.cluster.Tiers.Base().Floor(d.Start), d.Metric
	if w := db.quarantineRulesFor(name); w.isQuarantined(d.Node, start) {
		name = w.shadowName
	}
	if m == nil || m.name != name {
		m = db.addMetric(name)
	}
	node := db.addNode(d.Node)
	m.changedIndex, db.catalogue.changedIndex = index, index
	m.extend(window.Span{From: start, To: start + 1})
	db.catalogue.addSeries(m, node)
	db.catalogue.nodeExtents.extend(node, start, start)
	db.applySignal(m, node, start, rows.SignalValue)
	db.current.add(m.number, start, node, d, start < db.live.cutoffs.fleet[0])
	db.current.addToTotals(m.totals, start)
	return m
}

// addMetric returns the metric of a name, which it adds to the catalogue if needed.
func (db *DB) addMetric(name string) *metric {
	m, isNew := db.catalogue.ensureMetric(name)
	if isNew {
		db.current.bytes += int64(len(name))
	}
	return m
}

// addNode returns the number of a node, which it adds to the catalogue if needed.
func (db *DB) addNode(id string) uint32 {
	node, isNew := db.catalogue.ensureNode(id)
	if isNew {
		db.current.bytes += int64(len(id))
		db.catalogue.active.metricsOf.addNode(node, db.live.clockMs/60_000)
	}
	return node
}

// SetConfiguration hands over the consensus configuration that the entry at
// index holds, for the next flush to store. Such an entry counts as applied. One
// at or below the applied index is kept if it is newer than what is known.
func (db *DB) SetConfiguration(index, term uint64, conf []byte) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.checkUsable() != nil {
		return // nothing is stored any more, and Apply says why
	}
	if index > db.config.index {
		db.config = raftConfiguration{index: index, bytes: slices.Clone(conf)}
		db.current.needsFlush = true
	}
	if index > db.live.index {
		db.setAppliedIndex(index, term)
	}
}

// Configuration returns the last one that SetConfiguration was given, nil before that.
func (db *DB) Configuration() []byte {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.config.bytes
}

// Applied returns index and term of the last entry that was applied.
func (db *DB) Applied() (index, term uint64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.live.index, db.live.term
}

// ClockMs returns the log clock, in unix milliseconds.
func (db *DB) ClockMs() int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.live.clockMs
}

// Cluster returns what KindInit fixed; false before that.
func (db *DB) Cluster() (Cluster, bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.cluster, db.cluster.ID != ""
}

// indexWaiter is closed when an index is reached.
type indexWaiter struct {
	index   uint64
	reached chan struct{}
}

// WaitApplied returns once the entry at index is applied.
func (db *DB) WaitApplied(ctx context.Context, index uint64) error {
	db.mu.Lock()
	if err := db.checkUsable(); err != nil || db.live.index >= index {
		db.mu.Unlock()
		return err
	}
	w := indexWaiter{index, make(chan struct{})}
	db.waiters = append(db.waiters, w)
	db.mu.Unlock()
	select {
	case <-w.reached:
		return nil
	case <-db.done:
		return db.stopReason()
	case <-ctx.Done():
		db.mu.Lock()
		defer db.mu.Unlock()
		db.waiters = slices.DeleteFunc(db.waiters, func(o indexWaiter) bool { return o == w })
		return ctx.Err()
	}
}

// HeadBytes returns how many bytes of deltas the current head holds, and how
// many of them ask for a flush.
func (db *DB) HeadBytes() (current, limit int64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.current.bytes, db.headLimit
}
