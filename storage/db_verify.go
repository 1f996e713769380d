package storage

import (
	"errors"
	"os"
	"time"

	"go.etcd.io/bbolt"
)

// verifyLoop verifies the file after Open and then regularly, until Close.
func (db *DB) verifyLoop(pause time.Duration) {
	b := db.newBackgroundVerifier()
	for !db.isClosing() {
		var work time.Duration
		if !db.Health().Halted {
			work = db.runVerifyRound(b)
		}
		b.rest(work*verifyRestFactor, pause)
	}
}

func (db *DB) newBackgroundVerifier() *backgroundVerifier {
	return &backgroundVerifier{health: db.health, closing: db.stopFlushLoop, startedAt: time.Now()}
}

// runVerifyRound verifies the file up to the first finding, and returns the work to rest for. It does not rest
// meanwhile, because its read transaction keeps the writer from reusing pages and from remapping the file.
func (db *DB) runVerifyRound(b *backgroundVerifier) time.Duration {
	if _, err := db.verify(b.beginRound(&db.stopSignal), b.check); err != nil && !db.isClosing() {
		db.log.Warn("cannot verify the state file", "path", db.path, "error", err)
	}
	b.endStep()
	return b.work
}

// Health returns the known integrity of the state file. It does not block.
func (db *DB) Health() Health { return db.health.get() }

// verify runs a check of the state file with v, and records the result in the health of the DB. A check
// without findings ends the known damage, so it must be the full check if there is any.
func (db *DB) verify(v *verifier, check func(*verifier, *bbolt.Tx, *os.File) error) (Report, error) {
	before := db.Health()
	file, err := db.acquireFile()
	if err != nil {
		return Report{}, err
	}
	defer file.Release()

	err = file.Read(func(tx *bbolt.Tx) error { return check(v, tx, file.Disk) })
	db.releaseMapped(file)
	if isDamage(err) {
		v.addCorruptRecord(newDamagedError("all", "pages", err))
	} else if err != nil && !errors.Is(err, errFound) {
		return Report{}, err
	}
	if damage := db.findDeletion(); damage != nil {
		v.addCorruptRecord(damage)
	}
	db.health.recordVerification(file, v.Damaged, before)
	return v.Report, nil
}
