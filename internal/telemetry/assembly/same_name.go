package assembly

import (
	"cmp"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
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

	// hasLoggedNewcomer is true if the pending list may hold the first point of one of the histograms.
	hasLoggedNewcomer bool
	// restoredSampleTimes holds the newest samples that earlier leaders have received, while a
	// newcomer waits. They were last logged in the base restoredTimesBaseNumber.
	restoredSampleTimes     map[stream.Key]int64
	restoredTimesBaseNumber uint64
}

type targetAndMetricName struct {
	targetID
	metricNameHash uint32
}

func (s *Series) targetAndMetricName() targetAndMetricName {
	return targetAndMetricName{s.targetID(), s.Stream.Group}
}

// addToSameNameSet adds h to the set of histograms with its target, metric name and Prometheus
// replica. A checkpoint from another replica is not inherited, because that replica's first scrape
// may still be arriving.
func (a *Assembler) addToSameNameSet(h *histogram, stored storedStream) {
	g := a.sameNameHistogramsByID[h.targetAndMetricName()]

	// A set in memory may have written the sibling's checkpoint itself, and then knows its first scrape.
	isInherited := stored.siblingReplica == h.Replica && (stored.hasCheckpoint || g == nil)
	if g == nil {
		g = &sameNameHistograms{histograms: make(map[*histogram]struct{}), firstSampleAt: h.firstSampleAt}
		a.sameNameHistogramsByID[h.targetAndMetricName()] = g
	}

	h.sameNameHistograms, g.histograms[h] = g, struct{}{}
	g.hasCheckpoint = g.hasCheckpoint || h.hasCheckpoint || isInherited
	g.hadCheckpointBeforeLoad = g.hadCheckpointBeforeLoad || isInherited
}

func (a *Assembler) removeFromSameNameSet(h *histogram) {
	for _, source := range h.sources() {
		if a.firstHistogramsBySource[source] == h {
			delete(a.firstHistogramsBySource, source)
		}
	}

	delete(h.sameNameHistograms.histograms, h)
	if len(h.sameNameHistograms.histograms) == 0 {
		delete(a.sameNameHistogramsByID, h.targetAndMetricName())
	}
}

// earliestCreationTime returns the earliest time at which the histogram may have existed on its
// target, for stream.Point.Appeared. Normally that is the time of its first sample. If samples may
// have been missed, the result is earlier by maxUnseenAge.
//
// A leader change alone is no reason to suspect missed samples. Every histogram in the target's first
// scrape of the metric name has a checkpoint, or is in the pending list. So if such checkpoints exist
// and h has neither, h appeared later.
func (h *histogram) earliestCreationTime() int64 {
	g := h.sameNameHistograms
	if h.mayHaveMissedEarlierScrape() || !g.hadCheckpointBeforeLoad && h.firstSampleAt <= g.firstSampleAt {
		return max(1, h.firstSampleAt-int64(maxUnseenAge))
	}
	return h.firstSampleAt
}

// mayHaveMissedEarlierScrape reports whether h appeared together with buckets that the first scrape
// of its metric name lacked.
func (h *histogram) mayHaveMissedEarlierScrape() bool {
	g := h.sameNameHistograms
	return h.mayBeOlder || !g.hadCheckpointBeforeLoad && h.firstSampleAt <= g.lastLateBucketSampleAt
}

// FirstWaitingScrape implements stream.Session.FirstWaitingScrape.
func (a *Assembler) FirstWaitingScrape(source stream.Source) (at int64, replica uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if h := a.firstHistogramsBySource[source]; h != nil {
		if at := a.firstPointTime(h); at != 0 {
			return at, h.Replica
		}
	}
	return 0, 0
}

// firstPointTime returns the time of the waiting scrape that may create the checkpoint of h, or 0.
func (a *Assembler) firstPointTime(h *histogram) int64 {
	if h.hasCheckpoint || a.isGauge(h) {
		return 0
	}
	for sc := range h.waitingScrapes {
		if sc.hasBuckets() {
			return sc.scrapedAt
		}
	}
	return 0
}

// sources returns the keys under which h may be in Assembler.firstHistogramsBySource.
func (h *histogram) sources() [2]stream.Source {
	return [...]stream.Source{{Sender: h.Stream.Sender.ID, Replica: h.Replica}, {Sender: h.Stream.Sender.ID}}
}

// recordFirstPoint updates firstHistogramsBySource after h has changed.
func (a *Assembler) recordFirstPoint(h *histogram) {
	at := a.firstPointTime(h)
	if at == 0 {
		return
	}

	for _, source := range h.sources() {
		if first := a.firstHistogramsBySource[source]; first != nil {
			firstAt := a.firstPointTime(first)
			if firstAt != 0 && (first.Replica != h.Replica || firstAt <= at) {
				continue
			}
		}
		a.firstHistogramsBySource[source] = h
	}
}

// recordScrape is called for the first sample of each scrape of h.
func (a *Assembler) recordScrape(h *histogram, at int64) {
	a.newestScrapeAtByTarget[h.targetID()] = max(at, a.newestScrapeAtByTarget[h.targetID()])
}

// mustWaitForOlderHistogram reports whether the commit of h must wait for an older histogram of its
// metric name. Package stream can recognise h as a new label set only after such a histogram has a
// checkpoint.
func (a *Assembler) mustWaitForOlderHistogram(h *histogram, now instant) bool {
	g := h.sameNameHistograms
	if g.hasCheckpoint || h.hasOverdueScrape() || now-h.readyScrapes[0].firstArrivalAt >= partialScrapeTimeout {
		return false
	}
	return h.firstSampleAt > g.firstSampleAt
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
	if h.isFirstScrapeWithoutBuckets(sc) {
		return false // it may be of a summary
	}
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
	for key, at := range g.restoredSampleTimes {
		b.LastSampleAt[key] = max(b.LastSampleAt[key], at)
	}
	for h := range g.histograms {
		b.LastSampleAt[h.Stream.Key] = max(b.LastSampleAt[h.Stream.Key], h.newestSampleAt)
	}
}
