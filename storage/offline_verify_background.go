package storage

import (
	"context"
	"os"
	"time"

	"go.etcd.io/bbolt"
)

const (
	// verifyRestFactor is the ratio of rest to work. Scrubs and full checks thus each take at most
	// 2 % of a core. A larger factor finds damage later.
	verifyRestFactor = 49

	// maxVerifyStep is the most work that one step of a verification counts for. A longer step means that the
	// process was paused, which must not delay the next round.
	maxVerifyStep = 5 * time.Second

	// defaultVerifyPause separates two background verifications, in addition to their rests.
	defaultVerifyPause = time.Minute

	// fullCheckPausePerMiB separates the full checks that are only a precaution. With a longer pause, damage
	// that a scrub misses is found later. A shorter one costs CPU time and long read transactions.
	fullCheckPausePerMiB = time.Minute

	// minFullCheckPause is that pause for a small file, whose well compressed rows can still be many.
	minFullCheckPause = 10 * time.Minute

	// maxFirstFullCheckPause limits that pause after a start. With a longer one, a large member that restarts
	// regularly might never run the full check. With a shorter one, more restarts cost a full check.
	maxFirstFullCheckPause = 24 * time.Hour
)

// backgroundVerifier scrubs the state file in rounds, and adds the full check where a scrub is not enough.
type backgroundVerifier struct {
	health    *healthMonitor
	closing   <-chan struct{} // closed when the verifier must end
	startedAt time.Time

	work      time.Duration // of the current round, as far as it delays the next
	stepStart time.Time

	lastFullCheck   time.Time // zero before the first
	fullCheckWork   time.Duration
	isFullCheckOwed bool
	wasStreamed     bool // since the start
}

// beginRound returns a verifier that measures its work, and stops at the first finding.
func (b *backgroundVerifier) beginRound(stop *stopSignal) *verifier {
	b.work = 0
	b.stepStart = time.Now()

	v := &verifier{ctx: context.Background(), stopSignal: stop}
	v.betweenSteps = func() error {
		b.endStep()
		if v.firstInconsistency != nil {
			v.addCorruptRecord(v.firstInconsistency)
			return errFound
		}

		select {
		case <-b.closing:
			return ErrClosed
		default:
			return nil
		}
	}
	return v
}

// endStep counts the elapsed time as work, so a slow disk or a busy machine gets longer rests.
func (b *backgroundVerifier) endStep() {
	b.work += min(time.Since(b.stepStart), maxVerifyStep)
	b.stepStart = time.Now()
}

// check is verifier.check for one round.
func (b *backgroundVerifier) check(v *verifier, tx *bbolt.Tx, file *os.File) error {
	lacksDigest, err := v.scrub(tx, file)
	if err != nil || len(v.Damaged) > 0 || !b.needsFullCheck(lacksDigest, tx.Size()) {
		return err
	}

	scrubWork := b.work
	if err := v.checkRecords(tx); err != nil {
		return err
	}
	b.lastFullCheck = time.Now()
	b.fullCheckWork = b.work - scrubWork

	// The rest for a large file takes weeks. Scrubs go on meanwhile, unless the next round repeats the full check.
	if !lacksDigest && len(v.Damaged) == 0 {
		b.work = scrubWork
	}

	// A new digest includes any outdated values of its table, so the first round with it cannot rely on it.
	b.isFullCheckOwed = lacksDigest
	return nil
}

// needsFullCheck reports whether a round must continue after a scrub without findings.
func (b *backgroundVerifier) needsFullCheck(lacksDigest bool, sizeBytes int64) bool {
	// A round without findings ends known damage, which a scrub may be unable to see.
	if b.health.get().Damage != nil || lacksDigest || b.isFullCheckOwed {
		return true
	}

	// A scrub can miss a lost write in any file, so the full check still runs now and then.
	pause := max(time.Duration(sizeBytes>>20)*fullCheckPausePerMiB, minFullCheckPause, b.fullCheckWork*verifyRestFactor)
	if time.Since(b.lastFullCheck) < pause {
		return false
	}

	// A member that has just started is busy enough. But the receiver of a copy runs the full check, and would
	// reject every copy until this member finds the damage too.
	return b.wasStreamed || time.Since(b.startedAt) >= min(pause, maxFirstFullCheckPause)
}

// rest waits for the owed rest, and then for the pause. A copy of the file ends only the pause. A suspicion of
// damage ends both.
func (b *backgroundVerifier) rest(owed, pause time.Duration) {
	wait := func(d time.Duration, streamed <-chan struct{}) (hasElapsed bool) {
		select {
		case <-time.After(d):
			return true
		case <-streamed:
			b.wasStreamed = true
		case <-b.health.verifyNow:
			b.isFullCheckOwed = true
		case <-b.closing:
		}
		return false
	}

	if wait(owed, nil) {
		wait(pause, b.health.verifySoon)
	}
}
