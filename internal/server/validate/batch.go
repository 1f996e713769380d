package validate

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Batch is validated data that may enter the log, with the entries rejected from it.
type Batch struct {
	Data   storage.Batch
	Coarse []storage.Coarse // spans in which deltas are wider than a base bucket

	Refusals        []*dmtv1.Refusal // sorted by entry; the first api.MaxRefusalsExplained have a message
	Reasons         map[string]int   // number of rejected sketches by reason
	RejectedEarlier uint32           // entries of a salvaged batch that its first commit rejected

	// Atomic means that rejecting one entry rejects the whole batch.
	Atomic bool

	// Stream means that the batch belongs to a metric stream. It is deduplicated
	// by a compare-and-swap of Checkpoints instead of a producer's sequence number.
	Stream      bool
	Checkpoints []storage.Mark

	// StreamFields holds the fields of cluster format 2, without Marks and Deltas.
	StreamFields storage.Marked

	// Acked is the sequence number up to which the producer has seen
	// acknowledgements, or 0. PreviousIncarnation is the same for its earlier ID.
	Acked               uint64
	PreviousIncarnation *dmtv1.Acknowledged
}

// Rejected reports whether nothing of the batch may be committed.
func (b *Batch) Rejected() bool { return b.Atomic && len(b.Refusals) > 0 }

// RejectAll rejects every delta of an atomic batch. A batch without deltas,
// such as the baseline of a stream, counts as one.
func (b *Batch) RejectAll(reason, message string) {
	for i := range max(1, len(b.Data.Deltas)) {
		b.reject(&dmtv1.Refusal{Entry: uint32(i), Reason: reason, Message: message})
	}
	b.Data.Deltas = nil
}

// CountRejected adds one sketch to Reasons.
func (b *Batch) CountRejected(reason string) {
	if b.Reasons == nil {
		b.Reasons = make(map[string]int)
	}
	b.Reasons[reason]++
}

// startsStream reports whether the batch stores the first checkpoint of a metric stream.
// With a second checkpoint, a known stream moves to another key.
func (b *Batch) startsStream() bool {
	return len(b.Checkpoints) == 1 && b.Checkpoints[0].Before == storage.MarkHash(nil)
}

// ValueCount returns the number of values in the accepted entries.
func (b *Batch) ValueCount() uint64 {
	var n uint64 // at most 10,000 times 2^40
	for i := range b.Data.Deltas {
		n += b.Data.Deltas[i].Count
	}
	return n
}

// filter rejects the deltas for which check returns a refusal.
func (b *Batch) filter(check func(*storage.Delta) *dmtv1.Refusal) {
	before := b.Data.RefusedEntries
	kept := b.Data.Deltas[:0]
	var entry uint32 // index of the delta in the client's batch
	for i := range b.Data.Deltas {
		for len(before) > 0 && before[0] == entry {
			before, entry = before[1:], entry+1
		}
		d := b.Data.Deltas[i]
		if refusal := check(&d); refusal != nil {
			refusal.Entry = entry
			b.reject(refusal)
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
	slices.SortFunc(b.Refusals, func(a, b *dmtv1.Refusal) int { return cmp.Compare(a.Entry, b.Entry) })
}

// reject records a rejected entry.
func (b *Batch) reject(r *dmtv1.Refusal) {
	b.CountRejected(r.Reason)
	b.Data.Refused++
	b.Data.RefusedEntries = append(b.Data.RefusedEntries, r.Entry)
	if len(b.Refusals) >= api.MaxRefusalsExplained {
		r.Message = "" // keeps the response small for ten thousand refusals
	}
	b.Refusals = append(b.Refusals, r)
}
