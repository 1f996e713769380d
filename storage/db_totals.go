package storage

import (
	"context"

	"go.etcd.io/bbolt"
)

// planTotals switches sets of totals on or off for the metric names that have grown, and returns the
// changed sets. The caller holds writeLock, and freezes the head next. Apply continues meanwhile, except
// while a set is switched.
func (db *DB) planTotals() (changed []*totalSet, _ error) {
	families := db.takeFamiliesToPlan()
	if len(families) == 0 {
		return nil, nil
	}

	err := db.file.Read(func(tx *bbolt.Tx) (err error) {
		cluster, _ := db.Cluster()
		changed, err = db.flusher.planTotals(tx, cluster, families, db.totalsPolicy, db.modifyTotals)
		return err
	})
	return changed, err
}

func (db *DB) takeFamiliesToPlan() []*metricFamily {
	db.mu.Lock()
	defer db.mu.Unlock()
	if !db.hasTotalsToPlan() {
		return nil
	}
	return db.catalogue.takeTotalsPlanRequests()
}

// requestTotalsPlans makes the next flush plan the totals of some names.
func (db *DB) requestTotalsPlans(families []*metricFamily) {
	db.mu.Lock()
	defer db.mu.Unlock()
	c := db.catalogue
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, f := range families {
		c.requestTotalsPlan(f)
	}
}

// modifyTotals calls change, which switches a set of totals on or off, while Apply is locked out.
func (db *DB) modifyTotals(change func() *totalSet) {
	db.mu.Lock()
	defer db.mu.Unlock()
	c := db.catalogue
	c.mu.Lock()
	defer c.mu.Unlock()

	change().firstHeadWithDeltas = db.currentHead.sequenceNumber + 1
	db.appliedState.numTotalSets = uint32(len(c.totalSets))
	db.appliedState.numTotals = uint32(len(c.totals))
}

// totalsBuilderTxPerTick is how many transactions the totals builder may run between two periodic
// flushes. Each reads about DB.maintenanceRowsPerTx rows, in some 0.15 s. A larger value builds
// faster, and leaves less CPU for other work.
const totalsBuilderTxPerTick = 8

// buildTotals computes missing rows of totals, in up to the given number of transactions. It stops
// early when there is nothing to build or the head fills up. It checks the head only after the
// first transaction, so that even a busy member makes progress.
func (db *DB) buildTotals(transactions int) error {
	for range transactions {
		if more, err := db.runTotalsBuilderTx(); err != nil || !more {
			return err
		}
		if db.isHeadFillingUp() || len(db.flushRequests) > 0 {
			break
		}
	}
	return nil
}

func (db *DB) runTotalsBuilderTx() (more bool, err error) {
	if db.isClosing() {
		return false, nil
	}
	if err := db.lockWriter(context.Background()); err != nil {
		return false, err
	}
	defer db.unlockWriter()
	b := db.flusher.newTotalsBuilder(db.maintenanceRowsPerTx)
	if b == nil || db.isDiskLow() {
		return false, nil
	}
	db.beginMaintenance()
	defer db.endWrite()
	db.totalsBuilderTxCount.Add(1)
	if err := b.run(db.file); err != nil {
		return false, db.fail(err)
	}
	db.requestTotalsPlans(b.familiesToPlan)
	return true, nil
}
