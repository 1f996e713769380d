package storage

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// archiveSchedule remembers the last search for idle metrics and nodes that found too few.
type archiveSchedule struct {
	minute   int64 // log clock
	resident int   // metrics and nodes
}

const (
	// maxPassesPerFlush is the number of passes after which a flush may run. With fewer, archiving would fall
	// behind a fast backfill. With more, a backup or snapshot would wait longer for its flush.
	maxPassesPerFlush = 12

	// archiveAtCloseTimeout is the time after which Close begins no further pass. The next start must load
	// the remaining idle metrics.
	archiveAtCloseTimeout = 5 * time.Second
)

// archiveIfDue runs passes if time has passed or the catalogue has grown since the last search.
func (db *DB) archiveIfDue() error {
	now := db.archiveScheduleNow()
	last := db.lastArchiveSearch
	db.mu.RLock()
	isBehind := db.isArchivingBehind(db.archivePolicy)
	db.mu.RUnlock()

	if since := now.minute - last.minute; 0 <= since && since < evictionIntervalMinutes &&
		!db.archivePolicy.isWorthAPass(now.resident-last.resident, last.resident, true) && !isBehind {
		return nil
	}

	mayHaveMore, err := db.archiveIdle(maxPassesPerFlush)
	if mayHaveMore {
		db.requestFlush() // the loop returns here afterwards
	} else {
		db.lastArchiveSearch = db.archiveScheduleNow()
	}
	return err
}

func (db *DB) archiveScheduleNow() archiveSchedule {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return archiveSchedule{db.appliedState.clockMs / 60_000, len(db.catalogue.metricsByNumber) + len(db.catalogue.nodeNumbersByID)}
}

// archiveAtClose archives the idle metrics and nodes, so that the next start need not load them.
func (db *DB) archiveAtClose() error {
	for began := time.Now(); time.Since(began) < archiveAtCloseTimeout; {
		if mayHaveMore, err := db.archiveIdle(1); !mayHaveMore {
			return err
		}
	}
	return nil
}

// archiveIdle runs passes while they are worth it. It reports whether it has stopped early.
func (db *DB) archiveIdle(maxPasses int) (mayHaveMore bool, _ error) {
	if err := db.lockWriter(context.Background()); err != nil {
		return false, err
	}
	defer db.unlockWriter()

	for range maxPasses {
		if db.isDiskFull() || db.Health().Damage != nil {
			return false, nil
		}
		p := db.chooseIdle()
		if p == nil {
			return false, nil
		}
		if archived, err := db.runArchivePass(p); !archived {
			return false, err
		}

		if db.isFlushUrgent() || db.isClosing() {
			break
		}
	}
	return true, nil
}

// isFlushUrgent reports whether the head is full, or has a delete for which queries wait.
func (db *DB) isFlushUrgent() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.currentHead.totalBytes() > db.fullHeadBytes() || len(db.currentHead.segmentsBeforeRemovals) > 0
}

// runArchivePass writes a pass and evicts its metrics and nodes. It returns false if it has met damage.
// writeLock is held.
func (db *DB) runArchivePass(p *archivePass) (bool, error) {
	db.beginMaintenance()
	defer db.endWrite()
	began := time.Now()
	f := db.flusher
	w := &archiveWriter{file: db.file, catalogue: f.catalogue, cluster: f.cluster, state: f.state}
	err := p.write(w, func() { db.adoptArchiveState(w.state, nil) }, db.testHookBeforeCommit)

	switch {
	case isDamage(err): // the transaction was not committed
		f.reportCorruption(err)
		return false, nil
	case err != nil:
		return false, db.fail(err)
	}

	db.adoptArchiveState(w.state, p)
	db.log.Debug("archived", "metrics", len(p.metrics), "nodes", rows.GroupSize*len(p.nodeGroups), "took", time.Since(began))
	return true, nil
}

// chooseIdle returns a pass, or nil if none is possible or worth it. writeLock is held.
func (db *DB) chooseIdle() *archivePass {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.planArchivePass(db.archivePolicy, db.flusher.cluster.Format, db.keepsLayout)
}

// adoptArchiveState makes the flusher and the catalogue follow a transaction of a pass. p is nil if the
// transaction has archived nothing. writeLock is held.
func (db *DB) adoptArchiveState(s state, p *archivePass) {
	db.flusher.state = s
	db.mu.Lock()
	defer db.mu.Unlock()
	if s.archive.version == db.catalogue.archiveVersion {
		return
	}

	db.catalogue.mu.Lock()
	defer db.catalogue.mu.Unlock()
	db.evict(cmp.Or(p, new(archivePass)), s.archive.version)
	db.wakeWaiters()
}

// archiveBeforeLoad converts a file that has no archive but many idle metrics or nodes, or finishes its
// conversion. It leaves the reporting of any damage that it meets before its first write to the loading.
func (db *DB) archiveBeforeLoad(file *boltfile.File) error {
	return db.newArchiveConversion(file).runIfNeeded(db.keepsLayout || hasAlarm(file.Path()) || db.isDiskFull())
}

func (db *DB) newArchiveConversion(file *boltfile.File) *archiveConversion {
	return &archiveConversion{
		archiveWriter: archiveWriter{file: file, catalogue: newCatalogue()},
		policy:        db.archivePolicy, log: db.log.With("path", file.Path()),
		afterTx: func() { db.releaseMapped(file) }, loggedAt: time.Now(),
	}
}

// maxArchivedMetrics returns how many archived metrics a list of metrics may hold.
func (db *DB) maxArchivedMetrics() int {
	if db.archiveMemoryBytes <= 0 {
		return math.MaxInt32
	}
	return int(min(db.archiveMemoryBytes/pastMetricBytes, math.MaxInt32))
}
