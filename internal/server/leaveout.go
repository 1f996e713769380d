package server

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

// checked is a batch that may enter the log, and what was refused of it.
type checked struct {
	batch    storage.Batch
	refusals []*dmtv1.Refusal // by entry; the first MaxRefusalsExplained with a message
	reasons  map[string]int   // of all of them; nil without any
	before   uint32           // refused when the batch was first counted, and not sent again
	whole    bool             // nothing is counted where something is refused
	streams  bool             // it is what came by streams, which have no producer
	coarse   []storage.Coarse // of which deltas less is known of their time

	// What the producer says was acknowledged to it, and to its life before: 0 and nil
	// for nothing.
	acked      uint64
	lifeBefore *dmtv1.Acknowledged
}

// values are how many a batch holds, those left out aside.
func (c *checked) values() uint64 {
	var n uint64 // at most 10,000 times 2^40
	for i := range c.batch.Deltas {
		n += c.batch.Deltas[i].Count
	}
	return n
}

// leaveOut takes the sketches out of a batch for which judge has a refusal, and
// lists them beside those that were left out before.
func (c *checked) leaveOut(judge func(*storage.Delta) *dmtv1.Refusal) {
	before := c.batch.RefusedEntries
	kept := c.batch.Deltas[:0]
	var entry uint32 // index of the delta in the client's batch
	for i := range c.batch.Deltas {
		for len(before) > 0 && before[0] == entry {
			before, entry = before[1:], entry+1
		}
		d := c.batch.Deltas[i]
		if refusal := judge(&d); refusal != nil {
			refusal.Entry = entry
			c.refuse(refusal)
		} else {
			kept = append(kept, d)
		}
		entry++
	}
	if len(kept) == len(c.batch.Deltas) {
		return
	}
	c.batch.Deltas = kept
	slices.Sort(c.batch.RefusedEntries)
	slices.SortFunc(c.refusals, func(a, b *dmtv1.Refusal) int { return cmp.Compare(a.Entry, b.Entry) })
}

// refuse lists an entry as left out. The first ones say more than the reason.
func (c *checked) refuse(r *dmtv1.Refusal) {
	if c.reasons == nil {
		c.reasons = make(map[string]int)
	}
	c.reasons[r.Reason]++
	c.batch.Refused++
	c.batch.RefusedEntries = append(c.batch.RefusedEntries, r.Entry)
	if len(c.refusals) >= api.MaxRefusalsExplained {
		r.Message = "" // the reason is enough: there may be ten thousand
	}
	c.refusals = append(c.refusals, r)
}
