package assembly

import (
	"cmp"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// A label set that appears after its target's first scrape is new, and its first point is counted
// in full. A label set that existed before holds old values. Package stream distinguishes the two
// by the order and timestamps of points. Assembly delays and skips points, so the code in this file
// derives the same evidence from the samples.

// maxUnseenAge is how long a histogram is assumed to have existed before its first sample, if
// earlier samples may have been missed. A shorter time counts old values as new. A longer time
// turns more label sets that appear during an overload into baselines.
const maxUnseenAge = partialScrapeTimeout

// histogramGroup holds the histograms with the same target, metric name and Prometheus replica.
type histogramGroup struct {
	histograms map[*histogram]struct{}

	firstSampleAt          int64 // time of the group's oldest sample
	lastLateBucketSampleAt int64 // time of the newest sample that showed a histogram's first scrape to be partial
	hasCheckpoint          bool  // at least one histogram of the group has a checkpoint
	hasInheritedCheckpoint bool  // a histogram already had a checkpoint from this replica when it was added
}

type groupID struct {
	targetID
	nameHash uint32
}

func (s *Series) groupID() groupID { return groupID{s.targetID(), s.Stream.Group} }

// joinGroup adds a histogram to its group. inherited is true if the histogram has a checkpoint
// written by the same replica. Another replica's checkpoint does not qualify, because it may come
// from a first scrape that is still arriving.
func (a *Assembler) joinGroup(h *histogram, inherited bool) {
	g := a.groupsByID[h.groupID()]
	if g == nil {
		g = &histogramGroup{histograms: make(map[*histogram]struct{}), firstSampleAt: h.firstSampleAt}
		a.groupsByID[h.groupID()] = g
	}
	h.group, g.histograms[h] = g, struct{}{}
	g.hasCheckpoint, g.hasInheritedCheckpoint = g.hasCheckpoint || h.hasCheckpoint, g.hasInheritedCheckpoint || inherited
}

func (a *Assembler) leaveGroup(h *histogram) {
	if delete(h.group.histograms, h); len(h.group.histograms) == 0 {
		delete(a.groupsByID, h.groupID())
	}
}

// earliestAppearance returns the earliest time at which h may have existed, for
// stream.Point.Appeared. lossy is true if samples were dropped recently. Every histogram in a
// group's first scrape gets a provisional checkpoint. So if the group inherited checkpoints from an
// earlier leader, a histogram without a checkpoint was not in that scrape.
func (h *histogram) earliestAppearance(lossy bool) int64 {
	if g := h.group; lossy || !g.hasInheritedCheckpoint && h.firstSampleAt <= max(g.firstSampleAt, g.lastLateBucketSampleAt) {
		return max(1, h.firstSampleAt-int64(maxUnseenAge))
	}
	return h.firstSampleAt
}

// releaseProvisionalBaseline releases a provisional copy of a group's first scrape each time that scrape
// gains samples. The first scrape is the baseline, which no later scrape can replace, so it must
// not exist only in memory.
func (h *histogram) releaseProvisionalBaseline() {
	if h.hasCheckpoint || h.hasSettledLayout || h.firstSampleAt != h.group.firstSampleAt || len(h.pendingScrapes) == 0 {
		return
	}
	c := h.pendingScrapes[0]
	if len(c.samples) == c.numProvisionalSamples || c.validate(Partial) != Partial {
		return
	}
	c.numProvisionalSamples = len(c.samples)
	h.readyScrapes = append(h.readyScrapes, &scrape{startedAt: c.startedAt, scrapedAt: c.scrapedAt, samples: slices.Clone(c.samples), firstArrivalAt: c.firstArrivalAt, isProvisional: true})
}

// awaitsOlderSiblingCheckpoint reports whether the ready scrapes of h must wait until an older histogram of its
// group has a checkpoint. That checkpoint is the evidence that h is new.
func (h *histogram) awaitsOlderSiblingCheckpoint(now time.Time) bool {
	return !h.group.hasCheckpoint && h.firstSampleAt > h.group.firstSampleAt && now.Sub(h.readyScrapes[0].firstArrivalAt) < partialScrapeTimeout
}

// stallTimeByTarget holds, for each target, the time of its oldest scrape that lacks expected
// samples. Such a scrape shows that a remote-write shard is lagging, so the target's scrapes with
// an unknown layout may be incomplete too.
type stallTimeByTarget map[targetID]int64

type targetID struct{ senderID, replicaHash uint64 }

func (s *Series) targetID() targetID { return targetID{s.Stream.Sender.ID, s.Replica} }

func (a *Assembler) findStalledTargets() stallTimeByTarget {
	s := make(stallTimeByTarget)
	for e := a.busyHistograms.Front(); e != nil; e = e.Next() {
		if h := histogramOf(e); len(h.pendingScrapes) > 0 && !h.changesLayout(h.pendingScrapes[0]) && !h.isComplete(h.pendingScrapes[0]) {
			at := h.pendingScrapes[0].scrapedAt
			s[h.targetID()] = min(at, cmp.Or(s[h.targetID()], at))
		}
	}
	return s
}

// isTargetStalled reports whether the target of h has a scrape at or before c that lacks samples.
func (s stallTimeByTarget) isTargetStalled(h *histogram, c *scrape) bool {
	at, ok := s[h.targetID()]
	return ok && at <= c.scrapedAt
}

// reportSampleTimes records the newest sample time of each histogram of g in b.LastSampleAt. A histogram
// that still receives samples cannot have been relabelled into the new histogram, even if its
// checkpoint is old.
func (b *Batch) reportSampleTimes(g *histogramGroup) {
	if b.groupsWithSampleTimes[g] {
		return
	}
	if b.groupsWithSampleTimes == nil {
		b.groupsWithSampleTimes, b.LastSampleAt = make(map[*histogramGroup]bool), make(map[stream.Key]int64)
	}
	b.groupsWithSampleTimes[g] = true
	for h := range g.histograms {
		b.LastSampleAt[h.Stream.Key] = max(b.LastSampleAt[h.Stream.Key], h.newestSampleAt)
	}
}
