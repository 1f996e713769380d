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

// siblingHistograms holds the histograms with the same target, metric name and Prometheus replica.
type siblingHistograms struct {
	histograms map[*histogram]struct{}

	firstSampleAt int64 // time of the oldest sample of any of the histograms
	// lastLateBucketSampleAt is the time of the newest sample of a bucket that was missing from the
	// first scrape of the metric name.
	lastLateBucketSampleAt int64
	hasCheckpoint          bool // at least one of the histograms has a checkpoint
	hasInheritedCheckpoint bool // a histogram already had a checkpoint from this replica when it was added
}

type siblingsID struct {
	targetID
	nameHash uint32
}

func (s *Series) siblingsID() siblingsID { return siblingsID{s.targetID(), s.Stream.Group} }

// addToSiblings adds h to the siblingHistograms of its target, metric name and Prometheus replica.
// inherited is true if h has a checkpoint written by the same replica. Another replica's checkpoint
// does not qualify, because it may come from a first scrape that is still arriving.
func (a *Assembler) addToSiblings(h *histogram, inherited bool) {
	g := a.siblingsByID[h.siblingsID()]
	if g == nil {
		g = &siblingHistograms{histograms: make(map[*histogram]struct{}), firstSampleAt: h.firstSampleAt}
		a.siblingsByID[h.siblingsID()] = g
	}
	h.siblings, g.histograms[h] = g, struct{}{}
	g.hasCheckpoint, g.hasInheritedCheckpoint = g.hasCheckpoint || h.hasCheckpoint, g.hasInheritedCheckpoint || inherited
}

func (a *Assembler) removeFromSiblings(h *histogram) {
	if delete(h.siblings.histograms, h); len(h.siblings.histograms) == 0 {
		delete(a.siblingsByID, h.siblingsID())
	}
}

// earliestAppearance returns the earliest time at which h may have existed, for
// stream.Point.Appeared. That is the time of its first sample, or maxUnseenAge earlier if samples
// may have been missed.
//
// Every histogram in the first scrape of a metric name gets a checkpoint at once. So if other
// histograms of the name have checkpoints from an earlier leader and h has none, h was not in that
// first scrape.
func (h *histogram) earliestAppearance(samplesWereDropped bool) int64 {
	if g := h.siblings; samplesWereDropped || !g.hasInheritedCheckpoint && h.firstSampleAt <= max(g.firstSampleAt, g.lastLateBucketSampleAt) {
		return max(1, h.firstSampleAt-int64(maxUnseenAge))
	}
	return h.firstSampleAt
}

// queueEarlyBaseline queues a copy of the first scrape of a metric name for commit, without
// waiting for the scrape to be complete. It does so again each time the scrape gains samples. The
// first scrape is the baseline, which no later scrape can replace, so it must not exist only in
// memory.
func (h *histogram) queueEarlyBaseline() {
	if h.hasCheckpoint || h.hasConfirmedEdges || h.firstSampleAt != h.siblings.firstSampleAt || len(h.pendingScrapes) == 0 {
		return
	}
	sc := h.pendingScrapes[0]
	if len(sc.samples) == sc.numSamplesInEarlyBaseline || sc.validate(Partial) != Partial {
		return
	}
	sc.numSamplesInEarlyBaseline = len(sc.samples)
	h.readyScrapes = append(h.readyScrapes, &scrape{startedAt: sc.startedAt, scrapedAt: sc.scrapedAt, samples: slices.Clone(sc.samples), firstArrivalAt: sc.firstArrivalAt, isEarlyBaseline: true})
}

// awaitsOlderSiblingCheckpoint reports whether the commit of h must wait until an older histogram
// with the same target and metric name has a checkpoint. That checkpoint is the evidence that h is
// new.
func (h *histogram) awaitsOlderSiblingCheckpoint(now time.Time) bool {
	return !h.siblings.hasCheckpoint && h.firstSampleAt > h.siblings.firstSampleAt && now.Sub(h.readyScrapes[0].firstArrivalAt) < partialScrapeTimeout
}

// stallTimeByTarget holds, for each target, the time of its oldest scrape that lacks expected
// samples. Such a scrape shows that a remote-write shard is lagging. Other scrapes of the target
// may then be incomplete too, even if no bucket is known to be missing.
type stallTimeByTarget map[targetID]int64

type targetID struct{ senderID, replicaHash uint64 }

func (s *Series) targetID() targetID { return targetID{s.Stream.Sender.ID, s.Replica} }

func (a *Assembler) findStalledTargets() stallTimeByTarget {
	stalls := make(stallTimeByTarget)
	for e := a.busyHistograms.Front(); e != nil; e = e.Next() {
		if h := histogramOf(e); len(h.pendingScrapes) > 0 && !h.changesExpectedEdges(h.pendingScrapes[0]) && !h.isComplete(h.pendingScrapes[0]) {
			at := h.pendingScrapes[0].scrapedAt
			stalls[h.targetID()] = min(at, cmp.Or(stalls[h.targetID()], at))
		}
	}
	return stalls
}

// isTargetStalled reports whether the target of h has a scrape at or before sc that lacks samples.
func (s stallTimeByTarget) isTargetStalled(h *histogram, sc *scrape) bool {
	at, ok := s[h.targetID()]
	return ok && at <= sc.scrapedAt
}

// reportSampleTimes records the newest sample time of each histogram of g in b.LastSampleAt.
// Package stream uses the times to rule out relabelling: a histogram that still receives samples
// has not been renamed, even if its checkpoint is old.
func (b *Batch) reportSampleTimes(g *siblingHistograms) {
	if b.sampleTimesReported[g] {
		return
	}
	if b.sampleTimesReported == nil {
		b.sampleTimesReported, b.LastSampleAt = make(map[*siblingHistograms]bool), make(map[stream.Key]int64)
	}
	b.sampleTimesReported[g] = true
	for h := range g.histograms {
		b.LastSampleAt[h.Stream.Key] = max(b.LastSampleAt[h.Stream.Key], h.newestSampleAt)
	}
}
