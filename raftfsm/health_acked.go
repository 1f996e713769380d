package raftfsm

import (
	"bytes"
	"fmt"
	"log/slog"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage"
)

// alarmMissing is raised when acknowledged batches are missing because members lost data. Producers
// report their last acknowledged sequence number with each batch, so the leader detects the loss
// even if no member has the batches any more.
const alarmMissing = "acknowledged_missing"

// maxMissingProducers limits the number of producers tracked in missingBatchTable.
const maxMissingProducers = 1 << 16

// missingBatchTable tracks the producers whose acknowledged batches are missing on the leader.
type missingBatchTable struct {
	db  *storage.DB
	log *slog.Logger

	mu                 sync.Mutex // guards the fields below
	ackedSeqByProducer map[storage.ProducerID]acknowledgedSeqReport
	alarmRaised        bool // the alarm is active and has been logged
}

type acknowledgedSeqReport struct {
	highestAckedSeq uint64
	reportedAtMs    int64 // log clock when the producer reported highestAckedSeq
}

// checkProducer records a producer if the state lacks any of its batches up to upTo.
func (f *missingBatchTable) checkProducer(id storage.ProducerID, upTo uint64) {
	missing := f.db.Unsettled(id, upTo)
	if missing == 0 {
		return // alarmText removes any outdated record of this producer
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.ackedSeqByProducer[id]; !ok && len(f.ackedSeqByProducer) >= maxMissingProducers {
		return
	}
	f.ackedSeqByProducer[id] = acknowledgedSeqReport{upTo, f.db.ClockMs()}
	if !f.alarmRaised {
		f.alarmRaised = true
		f.log.Error("acknowledged batches are missing: members have lost data", "producer", id, "missing", missing, "acknowledged", upTo)
	}
}

// alarmText returns the text of the alarm about missing batches, or "" if no batch is
// missing. It first forgets the producers whose batches have arrived.
func (f *missingBatchTable) alarmText() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	// Forget producers whose last report is older than this cutoff. The deduplication table drops
	// idle producers, so all their batches would seem to be missing.
	old := f.db.ClockMs() - storage.SeenHorizon.Milliseconds()
	var all, most uint64
	var worst storage.ProducerID
	for id, a := range f.ackedSeqByProducer {
		missing := f.db.Unsettled(id, a.highestAckedSeq)
		if missing == 0 || a.reportedAtMs < old {
			delete(f.ackedSeqByProducer, id)
			continue
		}
		all += missing
		if missing > most || missing == most && bytes.Compare(id[:], worst[:]) < 0 {
			most, worst = missing, id
		}
	}
	if len(f.ackedSeqByProducer) == 0 {
		if f.alarmRaised {
			f.alarmRaised = false
			f.log.Info("no acknowledged batches are missing any more")
		}
		return ""
	}
	text := fmt.Sprintf("%d acknowledged batches of producer %v are missing", most, worst)
	switch others := len(f.ackedSeqByProducer) - 1; others {
	case 0:
	case 1:
		text += fmt.Sprintf(", and %d of another producer", all-most)
	default:
		text += fmt.Sprintf(", and %d of %d others", all-most, others)
	}
	return text + `; a member that was stopped, or an older copy of a directory, may have them: see "dmt salvage --help"`
}
