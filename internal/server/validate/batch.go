package validate

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Batch is a batch that may enter the log, and what was refused of it.
type Batch struct {
	Data            storage.Batch
	Refusals        []*dmtv1.Refusal // by entry; the first MaxRefusalsExplained with a message
	Reasons         map[string]int   // of all of them; nil without any
	RejectedEarlier uint32           // refused when the batch was first counted, and not sent again
	Atomic          bool             // nothing is counted where something is refused
	Stream          bool             // it is what came by streams, which have no producer
	Coarse          []storage.Coarse // of which deltas less is known of their time

	// What the producer says was acknowledged to it, and to its life before: 0 and nil
	// for nothing.
	Acked               uint64
	PreviousIncarnation *dmtv1.Acknowledged
}

// ValueCount are how many a batch holds, those left out aside.
func (b *Batch) ValueCount() uint64 {
	var n uint64 // at most 10,000 times 2^40
	for i := range b.Data.Deltas {
		n += b.Data.Deltas[i].Count
	}
	return n
}

// filter takes the sketches out of a batch for which judge has a refusal, and
// lists them beside those that were left out before.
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

// reject lists an entry as left out. The first ones say more than the reason.
func (b *Batch) reject(r *dmtv1.Refusal) {
	if b.Reasons == nil {
		b.Reasons = make(map[string]int)
	}
	b.Reasons[r.Reason]++
	b.Data.Refused++
	b.Data.RefusedEntries = append(b.Data.RefusedEntries, r.Entry)
	if len(b.Refusals) >= api.MaxRefusalsExplained {
		r.Message = "" // the reason is enough: there may be ten thousand
	}
	b.Refusals = append(b.Refusals, r)
}
