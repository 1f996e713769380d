package load

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

// The cluster remembers that it has processed a batch, even if it rejected values of that batch. So
// that a repeated load does not report those values as loaded, each load keeps a record of its
// rejections. The record consists of markers, derived from the producer ID of the load or from a
// done marker (see resume.go). It describes the rows that this ID stands for:
//
//	derive(trackedID, id)     the record is reliable; earlier releases wrote none
//	derive(rejectedID, id)    the cluster rejected values
//	derive(countBitID+i, id)  bit i of the number of rejected values is set
//	derive(countedID, id)     all bits of that number have been written
//	derive(reloadedID, id)    all rows were sent once more and accepted, which cancels the rejections
//	derive(adoptedID, id)     the cluster has another reading of the rows; see adopt.go
//
// Invariants:
//   - The tracked marker is written before the first batch.
//   - The rejected marker is written before the load continues after a rejection. If the load is
//     killed first, the batch is among those that a resumed client.Load checks again.
//   - The record of a done marker is written before the done marker.
//
// Do not change these strings: rejected values would be reported as loaded across the upgrade.
const (
	trackedID  = "tracked"
	rejectedID = "rejected"
	countBitID = "rejected bit "
	countedID  = "counted"
	reloadedID = "reloaded"
	adoptedID  = "adopted"
)

// loadRecord says whether the cluster accepted a range of rows. The zero value means that this is
// unknown.
type loadRecord struct {
	isTracked      bool // every rejection was recorded, so the rows were accepted unless hasRejections is set
	hasRejections  bool
	isAdopted      bool
	rejectedValues uint64 // 0 if the number is unknown
}

// isExact reports whether rejectedValues is the true number of rejected values.
func (r loadRecord) isExact() bool { return r.isTracked && r.hasRejections == (r.rejectedValues > 0) }

// plus returns the record of two ranges of rows together.
func (r loadRecord) plus(o loadRecord) loadRecord {
	sum := loadRecord{isTracked: r.isTracked && o.isTracked, hasRejections: r.hasRejections || o.hasRejections}
	sum.isAdopted = r.isAdopted || o.isAdopted
	if r.isExact() && o.isExact() {
		sum.rejectedValues = r.rejectedValues + o.rejectedValues
	}
	return sum
}

func deriveCountBitID(bit int, id [16]byte) [16]byte {
	return deriveProducerID(fmt.Sprint(countBitID, bit), id)
}

// fetchRecord reads the record of a producer ID or done marker.
func (l *loader) fetchRecord(ctx context.Context, id [16]byte) (loadRecord, error) {
	tracked, rejected := deriveProducerID(trackedID, id), deriveProducerID(rejectedID, id)
	counted, reloaded := deriveProducerID(countedID, id), deriveProducerID(reloadedID, id)
	adopted := deriveProducerID(adoptedID, id)

	known, err := l.fetchKnownProducerIDs(ctx, [][16]byte{tracked, rejected, counted, reloaded, adopted})
	if err != nil {
		return loadRecord{}, err
	}
	if known[reloaded] {
		return loadRecord{isTracked: true}, nil
	}

	r := loadRecord{isTracked: known[tracked], hasRejections: known[rejected], isAdopted: known[adopted]}
	if !known[counted] {
		return r, nil
	}

	var bits [64][16]byte
	for i := range bits {
		bits[i] = deriveCountBitID(i, id)
	}
	if known, err = l.fetchKnownProducerIDs(ctx, bits[:]); err != nil {
		return loadRecord{}, err
	}
	for i, bit := range bits {
		if known[bit] {
			r.rejectedValues |= 1 << i
		}
	}
	return r, nil
}

// writeRecord writes the record of a producer ID or done marker. The markers that vouch for the
// others are written last, so that a partly written record claims too little rather than too much.
func writeRecord(ctx context.Context, load *client.Load, id [16]byte, r loadRecord) error {
	var first, last [][16]byte
	if r.hasRejections {
		first = append(first, deriveProducerID(rejectedID, id))
	}
	if r.isAdopted {
		first = append(first, deriveProducerID(adoptedID, id))
	}
	for i := range 64 {
		if r.rejectedValues&(1<<i) != 0 {
			first = append(first, deriveCountBitID(i, id))
		}
	}

	if r.isTracked {
		last = append(last, deriveProducerID(trackedID, id))
	}
	if r.rejectedValues > 0 {
		last = append(last, deriveProducerID(countedID, id))
	}

	if err := clienthook.MarkLoad(ctx, load, first...); err != nil {
		return err
	}
	return clienthook.MarkLoad(ctx, load, last...)
}

// writeMarker writes one marker. It uses a client.Load of its own, so that it can be called from within a
// method of a running one.
func (l *loader) writeMarker(ctx context.Context, marker [16]byte) error {
	load, err := l.beginLoad(ctx, marker, client.LoadOptions{})
	if err != nil {
		return err
	}
	return clienthook.MarkLoad(ctx, load, marker)
}

// valueTally divides the values that a run did not ingest itself, apart from its own identified
// rejections.
type valueTally struct {
	loadedBefore  uint64 // an earlier run ingested them
	refusedBefore uint64 // the cluster rejected them in an earlier run
	inDoubt       uint64 // the cluster rejected some of them, and does not know which
	newlyInDoubt  uint64 // the part of inDoubt whose rejection no earlier run has recorded
	unverified    uint64 // an earlier run sent them, and left no record
}

func (t *valueTally) add(o valueTally) {
	t.loadedBefore += o.loadedBefore
	t.refusedBefore += o.refusedBefore
	t.inDoubt += o.inDoubt
	t.newlyInDoubt += o.newlyInDoubt
	t.unverified += o.unverified
}

// deduct removes the values that this run has sent for an adopted load. Its done marker lets them pass for
// those of an earlier run, in one of these classes.
func (t *valueTally) deduct(ingested, refused uint64) {
	t.loadedBefore -= min(t.loadedBefore, ingested)
	t.unverified -= min(t.unverified, ingested)
	t.refusedBefore -= min(t.refusedBefore, refused)
	t.inDoubt -= min(t.inDoubt, ingested+refused)
}

// settlePart combines the record of the earlier runs over a range of rows with the statistics of this
// run. It returns the new record.
func settlePart(earlier loadRecord, st client.LoadStats, refused uint64) (loadRecord, valueTally) {
	var tally valueTally
	sentBefore := st.Known + st.InDoubt

	switch {
	case sentBefore == 0:
		earlier = loadRecord{isTracked: true}
	case earlier.rejectedValues > 0:
		tally.refusedBefore = min(earlier.rejectedValues, sentBefore)
		tally.loadedBefore = sentBefore - tally.refusedBefore
	case earlier.hasRejections:
		tally.inDoubt = sentBefore
	case st.InDoubt > 0:
		earlier.hasRejections = true
		tally.inDoubt = sentBefore
		tally.newlyInDoubt = sentBefore
	case earlier.isTracked:
		tally.loadedBefore = sentBefore
	default:
		tally.unverified = sentBefore
	}

	return earlier.plus(loadRecord{isTracked: true, hasRejections: refused > 0, rejectedValues: refused}), tally
}
