package assembly

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// The first point of a histogram is ingested only if its label set is new: it must have appeared
// after the target's first scrape. An older label set may hold values from long ago.
//
// Package stream recognises a new label set by the order and timestamps of points. The assembler
// disturbs both, because it delays and skips points. The code in this file therefore works out from
// the raw samples when each label set appeared, and passes that time on.

// maxUnseenAge applies when the first samples of a histogram may have been missed. The histogram is
// then assumed to have existed this long before the first sample that arrived. With a shorter time,
// old values are ingested as if they were new. With a longer time, more label sets that appear
// soon after the first scrape lose their first values.
const maxUnseenAge = partialScrapeTimeout

// sameNameHistograms holds the histograms with the same target, metric name and Prometheus replica.
type sameNameHistograms struct {
	histograms map[*histogram]struct{}

	firstSampleAt int64 // time of the oldest sample of any of the histograms
	// Some buckets of the target's first scrape may be missed, and first show up in a later scrape.
	// lastLateBucketSampleAt is the time of the newest scrape in which such a bucket first showed
	// up.
	lastLateBucketSampleAt int64
	hasCheckpoint          bool // at least one of the histograms has a checkpoint
	hasInfBucket           bool // at least one of the histograms has had a +Inf bucket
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

// addToSameNameSet adds h to the set of histograms with its target, metric name and Prometheus
// replica. The argument inherited must be true if h already has a checkpoint from the same replica.
// A checkpoint from another replica does not qualify, because that replica's first scrape may still
// be arriving.
func (a *Assembler) addToSameNameSet(h *histogram, inherited bool) {
	g := a.sameNameHistogramsByID[h.targetAndMetricName()]
	if g == nil {
		g = &sameNameHistograms{histograms: make(map[*histogram]struct{}), firstSampleAt: h.firstSampleAt}
		a.sameNameHistogramsByID[h.targetAndMetricName()] = g
	}
	h.sameNameHistograms, g.histograms[h] = g, struct{}{}
	g.hasCheckpoint, g.hadCheckpointBeforeLoad = g.hasCheckpoint || h.hasCheckpoint, g.hadCheckpointBeforeLoad || inherited
}

func (a *Assembler) removeFromSameNameSet(h *histogram) {
	delete(h.sameNameHistograms.histograms, h)
	if len(h.sameNameHistograms.histograms) == 0 {
		delete(a.sameNameHistogramsByID, h.targetAndMetricName())
	}
}

// earliestCreationTime returns the earliest time at which the histogram may have existed on its
// target, for stream.Point.Appeared. Normally that is the time of its first sample. If samples may
// have been missed, the result is earlier by maxUnseenAge.
//
// A leader change alone is no reason to suspect missed samples. The previous leader wrote a
// checkpoint for every histogram in the target's first scrape of the metric name. So if those
// checkpoints exist and h has none, h appeared later.
func (h *histogram) earliestCreationTime() int64 {
	if g := h.sameNameHistograms; !g.hadCheckpointBeforeLoad && h.firstSampleAt <= max(g.firstSampleAt, g.lastLateBucketSampleAt) {
		return max(1, h.firstSampleAt-int64(maxUnseenAge))
	}
	return h.firstSampleAt
}

// queueProvisionalBaseline protects a baseline from being lost in a leader change. The baseline is
// the target's first scrape of a metric name, and no later scrape can replace it. So while that
// scrape is still arriving, a copy is queued for commit whenever it has gained samples.
func (h *histogram) queueProvisionalBaseline() {
	if h.hasCheckpoint || h.edgesLearnedFromScrape || h.firstSampleAt != h.sameNameHistograms.firstSampleAt || len(h.pendingScrapes) == 0 {
		return
	}
	sc := h.pendingScrapes[0]
	if len(sc.samples) == sc.numBaselineSamples || sc.validate(Partial) != Partial {
		return
	}
	sc.numBaselineSamples = len(sc.samples)
	baseline := *sc
	baseline.samples, baseline.isProvisionalBaseline, baseline.isConflicting = slices.Clone(sc.samples), true, sc.mixesSeries()
	h.queueForCommit(&baseline)
}

// mustWaitForOlderHistogram reports whether the commit of h must wait for an older histogram with
// the same target and metric name. Package stream can recognise h as a new label set only after
// such a histogram has a checkpoint.
func (h *histogram) mustWaitForOlderHistogram(now instant) bool {
	return !h.sameNameHistograms.hasCheckpoint && h.firstSampleAt > h.sameNameHistograms.firstSampleAt &&
		now-h.readyScrapes[0].firstArrivalAt < partialScrapeTimeout
}

// stallTimeByTarget maps each target to the time of its oldest scrape that lacks expected samples.
// Missing samples show that one of Prometheus' remote-write shards is lagging. The target's other
// scrapes may then be incomplete too, even if none of their known buckets is missing.
type stallTimeByTarget map[targetID]int64

type targetID struct{ senderID, replicaHash uint64 }

func (s *Series) targetID() targetID { return targetID{s.Stream.Sender.ID, s.Replica} }

func (a *Assembler) findStalledTargets() stallTimeByTarget {
	stalls := make(stallTimeByTarget)
	for h := a.busyHistograms.first; h != nil; h = h.next {
		if len(h.pendingScrapes) > 0 && h.showsLaggingShard(h.pendingScrapes[0]) {
			at := h.pendingScrapes[0].scrapedAt
			stalls[h.targetID()] = min(at, cmp.Or(stalls[h.targetID()], at))
		}
	}
	return stalls
}

// showsLaggingShard reports whether sc lacks a sample that is known to exist. If one histogram of a
// metric name has a +Inf bucket, a new one should have one too.
func (h *histogram) showsLaggingShard(sc *scrape) bool {
	if !h.changesExpectedEdges(sc) {
		return !h.isComplete(sc)
	}
	return !h.edgesLearnedFromScrape && h.sameNameHistograms.hasInfBucket && sc.samples[len(sc.samples)-1].isCount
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
	if b.hasSampleTimes[g] {
		return
	}
	if b.hasSampleTimes == nil {
		b.hasSampleTimes, b.LastSampleAt = make(map[*sameNameHistograms]bool), make(map[stream.Key]int64)
	}
	b.hasSampleTimes[g] = true
	for h := range g.histograms {
		b.LastSampleAt[h.Stream.Key] = max(b.LastSampleAt[h.Stream.Key], h.newestSampleAt)
	}
}
