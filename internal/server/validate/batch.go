package validate

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Batch holds validated data that may enter the log, and the entries that were rejected.
type Batch struct {
	Data   storage.Batch
	Coarse []storage.Coarse // time spans of the batch's coarse values

	// Rejections is sorted by entry index. Only the first api.MaxRefusalsExplained elements have a
	// message.
	Rejections       []*dmtv1.Refusal
	RejectedByReason map[string]int // number of rejected sketches by reason
	RejectedEarlier  uint32         // for a salvaged batch, how many entries were rejected when it was first committed

	// Atomic means that rejecting one entry rejects the whole batch.
	Atomic bool

	// Stream is true if the batch belongs to a metric stream. Such a batch has no producer. It is
	// deduplicated by a compare-and-swap of the stream's checkpoints.
	Stream      bool
	Checkpoints []storage.Mark

	// StreamKey and MetricName identify the stream, also if its checkpoint does not change. They are
	// unset for a salvaged stream.
	StreamKey  storage.MarkKey
	MetricName string

	// StreamFields holds the sender's record and the liveness reports of a stream's batch, from
	// cluster format 2 on. Leave StreamFields.Marks and StreamFields.Deltas unset. They are filled
	// in when the batch is proposed.
	StreamFields storage.Marked

	// Acked is the sequence number up to which the producer's batches were acknowledged, or 0.
	// PreviousIncarnation is the same information for the client's previous producer ID.
	Acked               uint64
	PreviousIncarnation *dmtv1.Acknowledged
}

// Rejected reports whether the whole batch is rejected.
func (b *Batch) Rejected() bool { return b.Atomic && len(b.Rejections) > 0 }

// RejectAll rejects every delta of a batch that has Atomic set. It records one rejection even if
// the batch has no deltas, as with the baseline of a stream.
func (b *Batch) RejectAll(reason, message string) {
	for i := range max(1, len(b.Data.Deltas)) {
		b.rejectEntry(&dmtv1.Refusal{Entry: uint32(i), Reason: reason, Message: message})
	}
	b.Data.Deltas = nil
}

// CountRejected counts one rejected sketch in RejectedByReason.
func (b *Batch) CountRejected(reason string) {
	if b.RejectedByReason == nil {
		b.RejectedByReason = make(map[string]int)
	}
	b.RejectedByReason[reason]++
}

// createsNewStream reports whether the batch stores the first checkpoint of a new metric stream. A
// batch with two checkpoints does not: it moves an existing stream to another key.
func (b *Batch) createsNewStream() bool {
	return len(b.Checkpoints) == 1 && b.Checkpoints[0].Before == storage.MarkHash(nil)
}

// ValueCount returns the number of values in the accepted entries.
func (b *Batch) ValueCount() uint64 {
	var n uint64 // cannot overflow: a batch has at most 10,000 sketches of 2^40 values
	for i := range b.Data.Deltas {
		n += b.Data.Deltas[i].Count
	}
	return n
}

// filterDeltas removes and rejects the deltas for which check returns a rejection.
func (b *Batch) filterDeltas(check func(*storage.Delta) *dmtv1.Refusal) {
	alreadyRejected := b.Data.RefusedEntries
	kept := b.Data.Deltas[:0]
	var entry uint32 // index of the delta in the client's batch
	for i := range b.Data.Deltas {
		for len(alreadyRejected) > 0 && alreadyRejected[0] == entry {
			alreadyRejected, entry = alreadyRejected[1:], entry+1
		}
		d := b.Data.Deltas[i]
		if rejection := check(&d); rejection != nil {
			rejection.Entry = entry
			b.rejectEntry(rejection)
		} else {
			kept = append(kept, d)
		}
		entry++
	}
	if len(kept) == len(b.Data.Deltas) {
		return
	}
	b.Data.Deltas = kept
	slices.Sort(b.Data.RefusedEntries)
	slices.SortFunc(b.Rejections, func(a, b *dmtv1.Refusal) int { return cmp.Compare(a.Entry, b.Entry) })
}

// rejectEntry records a rejected entry.
func (b *Batch) rejectEntry(r *dmtv1.Refusal) {
	b.CountRejected(r.Reason)
	b.Data.Refused++
	b.Data.RefusedEntries = append(b.Data.RefusedEntries, r.Entry)
	if len(b.Rejections) >= api.MaxRefusalsExplained {
		r.Message = "" // keeps the response small when thousands of entries are rejected
	}
	b.Rejections = append(b.Rejections, r)
}
