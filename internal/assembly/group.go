package assembly

import (
	"cmp"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// A label set that appears after its target's first scrape counts whole, and one that was
// there before is history. Package stream tells them apart by the order and the times of
// the points that it sees. Assembly delays and skips points, so it supplies that evidence
// from the samples instead.

// unseenAge is how long a histogram may have existed before its first sample if its earlier
// samples may have been missed. A shorter time counts history as new; with a longer one, more
// label sets that appear during an overload begin with a baseline.
const unseenAge = partialWait

// group holds the histograms of one target, metric name and replica.
type group struct {
	members map[*histogram]struct{}

	first     int64 // time of the oldest sample
	torn      int64 // newest time at which a member has shown that its first scrape was partial
	started   bool  // a member has a checkpoint
	inherited bool  // a member had one from this replica when it joined
}

type groupID struct {
	targetID
	name uint32
}

func (s *Series) groupID() groupID { return groupID{s.targetID(), s.Stream.Group} }

// join adds a histogram to its group. inherited says that its own replica has sent its
// checkpoint. That of another replica may be from a first scrape that is still arriving.
func (a *Assembler) join(h *histogram, inherited bool) {
	g := a.groups[h.groupID()]
	if g == nil {
		g = &group{members: make(map[*histogram]struct{}), first: h.first}
		a.groups[h.groupID()] = g
	}
	h.group, g.members[h] = g, struct{}{}
	g.started, g.inherited = g.started || h.committed, g.inherited || inherited
}

func (a *Assembler) leave(h *histogram) {
	if delete(h.group.members, h); len(h.group.members) == 0 {
		delete(a.groups, h.groupID())
	}
}

// appeared returns the value of stream.Point.Appeared. lossy says that samples were dropped
// recently. Each member of a group's first scrape gets a provisional checkpoint, so one
// without a checkpoint in an inherited group was not among them.
func (h *histogram) appeared(lossy bool) int64 {
	if g := h.group; lossy || !g.inherited && h.first <= max(g.first, g.torn) {
		return max(1, h.first-int64(unseenAge))
	}
	return h.first
}

// offerBaseline releases a provisional copy of a group's first scrape whenever that has grown.
// Unlike any other scrape it is not covered by the next one, so it must not wait in memory.
func (h *histogram) offerBaseline() {
	if h.committed || h.settled || h.first != h.group.first || len(h.pending) == 0 {
		return
	}
	c := h.pending[0]
	if len(c.values) == c.offered || c.check(Partial) != Partial {
		return
	}
	c.offered = len(c.values)
	h.ready = append(h.ready, &scrape{start: c.start, at: c.at, values: slices.Clone(c.values), opened: c.opened, provisional: true})
}

// awaitsSiblings reports whether the ready scrapes of h must wait for the checkpoint of an
// older sibling, which is the evidence that h is new.
func (h *histogram) awaitsSiblings(now time.Time) bool {
	return !h.group.started && h.first > h.group.first && now.Sub(h.ready[0].opened) < partialWait
}

// stalls holds, for each target, the time of its oldest scrape that lacks expected samples.
// A shard is lagging, so a scrape of unknown layout may lack some too.
type stalls map[targetID]int64

type targetID struct{ sender, replica uint64 }

func (s *Series) targetID() targetID { return targetID{s.Stream.Sender.ID, s.Replica} }

func (a *Assembler) findStalls() stalls {
	s := make(stalls)
	for e := a.busy.Front(); e != nil; e = e.Next() {
		if h := histogramOf(e); len(h.pending) > 0 && !h.changesLayout(h.pending[0]) && !h.isComplete(h.pending[0]) {
			at := h.pending[0].at
			s[h.targetID()] = min(at, cmp.Or(s[h.targetID()], at))
		}
	}
	return s
}

// affects reports whether the target of h has a scrape at or before c that lacks samples.
func (s stalls) affects(h *histogram, c *scrape) bool {
	at, ok := s[h.targetID()]
	return ok && at <= c.at
}

// hear adds the members of a group to b.Heard. A sibling that still has samples is not the
// new histogram under its former labels, even if its checkpoint is old.
func (b *Batch) hear(g *group) {
	if b.groups[g] {
		return
	}
	if b.groups == nil {
		b.groups, b.Heard = make(map[*group]bool), make(map[stream.Key]int64)
	}
	b.groups[g] = true
	for h := range g.members {
		b.Heard[h.Stream.Key] = max(b.Heard[h.Stream.Key], h.newest)
	}
}
