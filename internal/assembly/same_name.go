package assembly

import (
	"cmp"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// The first point of a histogram is ingested only if its label set is new, which means that it
// appeared after the target's first scrape. An older label set may hold values from long ago.
// Package stream recognises a new label set by the order and timestamps of points. But the
// assembler delays and skips points, so this file gives package stream the same information from
// the raw samples.

// maxUnseenAge is how long a histogram is assumed to have existed before its first sample, if
// earlier samples may have been missed. With a shorter time, old values are ingested as if they
// were new. With a longer time, more label sets that appear during an overload lose their first
// values to a baseline.
const maxUnseenAge = partialScrapeTimeout

// sameNameHistograms holds the histograms with the same target, metric name and Prometheus replica.
type sameNameHistograms struct {
	histograms map[*histogram]struct{}

	firstSampleAt int64 // time of the oldest sample of any of the histograms
	// lastLateBucketSampleAt is the latest time at which a late bucket had its first sample. A
	// bucket is late if it was missing when the target's first scrape of this metric name was
	// assembled.
	lastLateBucketSampleAt int64
	hasCheckpoint          bool // at least one of the histograms has a checkpoint
	// hadCheckpointBeforeLoad is true if one of the histograms already had a checkpoint from the
	// same Prometheus replica when it was loaded into memory.
	hadCheckpointBeforeLoad bool
}

type targetAndMetricName struct {
	targetID
	metricNameHash uint32
}

func (s *Series) targetAndMetricName() targetAndMetricName {
	return targetAndMetricName{s.targetID(), s.Stream.Group}
}

// addToSameNameHistograms adds h to the set of histograms with its target, metric name and
// Prometheus replica. Set inherited if h already has a checkpoint from the same replica. A
// checkpoint from another replica does not qualify, because that replica's first scrape may still
// be arriving.
func (a *Assembler) addToSameNameHistograms(h *histogram, inherited bool) {
	g := a.sameNameHistogramsByID[h.targetAndMetricName()]
	if g == nil {
		g = &sameNameHistograms{histograms: make(map[*histogram]struct{}), firstSampleAt: h.firstSampleAt}
		a.sameNameHistogramsByID[h.targetAndMetricName()] = g
	}
	h.sameNameHistograms, g.histograms[h] = g, struct{}{}
	g.hasCheckpoint, g.hadCheckpointBeforeLoad = g.hasCheckpoint || h.hasCheckpoint, g.hadCheckpointBeforeLoad || inherited
}

func (a *Assembler) removeFromSameNameHistograms(h *histogram) {
	if delete(h.sameNameHistograms.histograms, h); len(h.sameNameHistograms.histograms) == 0 {
		delete(a.sameNameHistogramsByID, h.targetAndMetricName())
	}
}

// earliestPossibleCreation returns the earliest time at which the histogram may have existed on its
// target, for stream.Point.Appeared. Normally that is the time of its first sample. If samples may
// have been missed, it is maxUnseenAge earlier.
//
// A leader change alone does not make the time earlier. The previous leader wrote a checkpoint for
// every histogram in the target's first scrape of the metric name. If other histograms of the name
// have such a checkpoint and h has none, then h appeared later.
func (h *histogram) earliestPossibleCreation(samplesWereDropped bool) int64 {
	if g := h.sameNameHistograms; samplesWereDropped || !g.hadCheckpointBeforeLoad && h.firstSampleAt <= max(g.firstSampleAt, g.lastLateBucketSampleAt) {
		return max(1, h.firstSampleAt-int64(maxUnseenAge))
	}
	return h.firstSampleAt
}

// queueProvisionalBaseline queues an incomplete copy of the target's first scrape of a metric name
// for commit. It queues another copy whenever the scrape has gained samples. That scrape is the
// baseline, and no later scrape can replace it, so a leader change must not lose it.
func (h *histogram) queueProvisionalBaseline() {
	if h.hasCheckpoint || h.edgesLearnedFromScrape || h.firstSampleAt != h.sameNameHistograms.firstSampleAt || len(h.pendingScrapes) == 0 {
		return
	}
	sc := h.pendingScrapes[0]
	if len(sc.samples) == sc.numSamplesQueuedAsBaseline || sc.validate(Partial) != Partial {
		return
	}
	sc.numSamplesQueuedAsBaseline = len(sc.samples)
	h.readyScrapes = append(h.readyScrapes, &scrape{startedAt: sc.startedAt, scrapedAt: sc.scrapedAt, samples: slices.Clone(sc.samples), firstArrivalAt: sc.firstArrivalAt, isProvisionalBaseline: true})
}

// mustWaitForOlderHistogram reports whether h must not be committed yet, because an older histogram
// with the same target and metric name still lacks a checkpoint. Package stream needs that
// checkpoint to recognise h as a new label set.
func (h *histogram) mustWaitForOlderHistogram(now time.Time) bool {
	return !h.sameNameHistograms.hasCheckpoint && h.firstSampleAt > h.sameNameHistograms.firstSampleAt && now.Sub(h.readyScrapes[0].firstArrivalAt) < partialScrapeTimeout
}

// stallTimeByTarget maps each target to the time of its oldest scrape that lacks expected samples.
// Missing samples show that one of Prometheus' remote-write shards is lagging. The target's other
// scrapes may then be incomplete too, even if none of their known buckets is missing.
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

// addLastSampleTimes stores the time of the newest sample of each histogram of g in b.LastSampleAt.
// Package stream uses these times to detect relabelling. A histogram that still receives samples
// has not been relabelled, even if its checkpoint is old.
func (b *Batch) addLastSampleTimes(g *sameNameHistograms) {
	if b.isInLastSampleAt[g] {
		return
	}
	if b.isInLastSampleAt == nil {
		b.isInLastSampleAt, b.LastSampleAt = make(map[*sameNameHistograms]bool), make(map[stream.Key]int64)
	}
	b.isInLastSampleAt[g] = true
	for h := range g.histograms {
		b.LastSampleAt[h.Stream.Key] = max(b.LastSampleAt[h.Stream.Key], h.newestSampleAt)
	}
}
