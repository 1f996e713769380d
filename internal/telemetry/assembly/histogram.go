package assembly

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Samples do not carry the number of buckets in their histogram, and any subset of the buckets that
// includes +Inf looks like a complete histogram. So each histogram keeps a layout: the bucket edges
// that its scrapes are expected to have. Scrapes are checked against these edges, oldest first.

const (
	// quietPeriod is how long a scrape with a new set of buckets must receive no further sample
	// before it is considered complete. Prometheus buffers a sample for up to 5 s
	// (batch_send_deadline). A longer time delays the first values; a shorter time mistakes partial
	// scrapes for complete.
	quietPeriod = 10 * time.Second

	// partialScrapeTimeout is how long an incomplete scrape waits for its missing buckets. A later,
	// complete scrape can end the wait by replacing it.
	//
	// The timeout must exceed the scrape interval. Otherwise a leader change would cause incomplete
	// scrapes to be committed, with coarser buckets. A longer timeout delays values when buckets
	// disappear without stale markers.
	partialScrapeTimeout = 2 * time.Minute

	// maxEdges limits the bucket edges of one histogram, and with them the work per sample. Further
	// edges are dropped, which leaves a correct but coarser histogram.
	maxEdges = 2048

	// maxPendingScrapes limits the pending scrapes of one histogram between requests. Beyond it, the
	// oldest scrape stops waiting. The limit fits the two hours of data that Prometheus sends after
	// an outage, at a scrape interval of 5 s. With a larger limit, a stuck histogram takes more memory.
	maxPendingScrapes = 2048

	// maxLookahead limits the search for a complete scrape that can replace an incomplete one. A
	// larger limit costs more work per request, and a smaller one leaves more scrapes to time out.
	maxLookahead = 512
)

var (
	infEdge = math.Inf(1)

	// sumEdge is a pseudo-edge that represents the _sum series, so that the sum is tracked like a
	// bucket.
	sumEdge = math.Inf(-1)
)

// histogram is the assembly state of one Series. Its int64 times are sample timestamps in Unix
// nanoseconds.
type histogram struct {
	Series                        // constant once Assembler.Lookup shares it
	indexedLabels      LabelsHash // key in Assembler.index, or zero
	sameNameHistograms *sameNameHistograms

	expectedSeries   []bucketSeries // series that each scrape should have, in ascending order of le
	edgesRedefinedAt int64          // time of the last scrape whose bucket edges became the expected edges

	pendingScrapes           []*scrape // scrapes that may still receive samples, oldest first
	readyScrapes             []*scrape // scrapes that are waiting to be committed, oldest first
	numScrapesBeingCommitted int       // number of readyScrapes that are in an unfinished Batch

	firstSampleAt, newestSampleAt int64 // oldest and newest sample times, ignoring stale markers
	lastResolvedScrapeAt          int64 // time of the newest scrape that has left pendingScrapes
	// ingestedSince separates late scrapes from retries. It comes from the checkpoint, or is the
	// time of the first resolved scrape.
	ingestedSince int64
	// storedPointAt is the time of the checkpoint's point when the histogram was loaded, or 0.
	storedPointAt int64
	// overdueUntil is the time of the newest scrape that Assembler.MarkOverdue has selected, or 0.
	overdueUntil int64
	// lastDisagreementAt is the time of the newest resolved scrape with two different samples of one
	// series. lastConflictAt is the same, but leaves out the small differences of racing scrapers.
	lastDisagreementAt, lastConflictAt int64
	// edgesLearnedFromScrape is true once the expected bucket edges were taken from a scrape that
	// was considered complete.
	edgesLearnedFromScrape bool
	// hasCheckpoint is true if the histogram's stream has a checkpoint.
	hasCheckpoint bool
	// hasCommitted is true after the first commit, which may decide about the first point of another replica.
	hasCommitted bool
	isGauge      bool
	// expectsCount is true if the expected series with the edge +Inf is _count, because no sample of
	// that bucket has arrived.
	expectsCount bool

	isRestored bool // all samples are from the pending list
	mayBeOlder bool // see pending.History
	isChanged  bool // the histogram is in Assembler.changedHistograms
	logged     loggedHistogram

	lastUsedAt instant
	// lastAddCallNumber is the value of Assembler.numAddCalls when this histogram last received a
	// sample. It lets Add list each histogram only once per call.
	lastAddCallNumber uint64
	list              *histogramList // the idle or the busy list; nil once the histogram has left the Assembler
	previous, next    *histogram
	sizeBytes         int
	scrapesBytes      int // the share of the pending and ready scrapes in sizeBytes
}

// bucketSeries tracks one bucket series, or the sum series, of a classic histogram.
type bucketSeries struct {
	le float64
	// firstSampleAt is the time of the series' oldest sample. It is 0 if the series was learned
	// from the stream's checkpoint instead of from a sample.
	firstSampleAt  int64
	newestSampleAt int64   // time of the series' newest sample
	lastArrivalAt  instant // wall-clock time at which the newest sample arrived
	newestValue    float64
}

// scrape holds the samples of a histogram at one time.
type scrape struct {
	startedAt, scrapedAt int64
	samples              []scrapeSample // samples in ascending order of le
	// firstArrivalAt is the wall-clock time at which the scrape's first sample arrived.
	// quietPeriodStartedAt is the wall-clock time at which the wait for further samples last began.
	firstArrivalAt, quietPeriodStartedAt instant

	isLogged        bool    // unchanged since it was last logged
	isConflicting   bool    // see stream.Point.Conflicting
	hasDisagreement bool    // a series has delivered two different samples, of which the larger is kept
	maxDifference   float64 // the largest such difference between counts
}

type scrapeSample struct {
	le, value float64
	isStale   bool
	isCount   bool // the sample is from _count, and stands in for the +Inf bucket
	isLogged  bool
}

// initExpectedEdges takes the bucket edges that scrapes should have from the stream's checkpoint.
// These edges may be incomplete, because some checkpoints omit an edge between two empty buckets. The
// first scrape therefore still waits quietPeriod for further buckets.
func (h *histogram) initExpectedEdges(stored stream.Layout) {
	h.hasCheckpoint = true
	h.ingestedSince, h.storedPointAt = stored.IngestedSince, stored.LastPointAt
	if stored.HasSum {
		h.expectedSeries = append(h.expectedSeries, bucketSeries{le: sumEdge})
	}
	for _, le := range stored.Edges[:min(len(stored.Edges), maxEdges)] {
		h.expectedSeries = append(h.expectedSeries, bucketSeries{le: le})
	}
	h.expectedSeries, h.expectsCount = append(h.expectedSeries, bucketSeries{le: infEdge}), true
}

func (h *histogram) findEdge(le float64) (int, bool) {
	i := sort.Search(len(h.expectedSeries), func(i int) bool { return h.expectedSeries[i].le >= le })
	return i, i < len(h.expectedSeries) && h.expectedSeries[i].le == le
}

func (h *histogram) findScrape(at int64) (int, bool) {
	i := sort.Search(len(h.pendingScrapes), func(i int) bool { return h.pendingScrapes[i].scrapedAt >= at })
	return i, i < len(h.pendingScrapes) && h.pendingScrapes[i].scrapedAt == at
}

func (h *histogram) scrapeAt(at int64) *scrape {
	if i, found := h.findScrape(at); found {
		return h.pendingScrapes[i]
	}
	return nil
}

// addSample records a sample, and adds the outcome of a repeated scrape to b. It returns false if
// the histogram has too many edges.
func (h *histogram) addSample(s *Sample, b *Batch, now instant) bool {
	v := newScrapeSample(s)
	isSpareCount := v.isCount && h.expectsInfBucket()
	if s.At <= h.lastResolvedScrapeAt {
		h.reportSampleOfResolvedScrape(v, s.At, b)
	}
	// Remember that this bucket exists, even if its scrape was already committed or discarded.
	// Later scrapes must wait for the bucket.
	if !s.Stale && !isSpareCount && s.At >= h.edgesRedefinedAt && !h.observeEdge(v, s.At, now) {
		return false
	}
	if s.At <= h.lastResolvedScrapeAt {
		return true
	}
	i, found := h.findScrape(s.At)
	if !found {
		// _count needs a place besides the expected series, until the +Inf bucket replaces it.
		sc := &scrape{scrapedAt: s.At, samples: make([]scrapeSample, 0, len(h.expectedSeries)+1), firstArrivalAt: now}
		h.pendingScrapes, h.scrapesBytes = slices.Insert(h.pendingScrapes, i, sc), h.scrapesBytes+sc.sizeBytes()
	}
	sc := h.pendingScrapes[i]
	if v.le == infEdge && s.Start > sc.startedAt {
		sc.startedAt, sc.isLogged = s.Start, false
	}
	switch i, found := sc.findSample(v.le); {
	// Reject the sample if the scrape is full. A scrape may hold twice maxEdges samples, because it
	// can contain stale markers for old edges besides the samples of its current edges.
	case !found && len(sc.samples) >= 2*maxEdges && v.le != infEdge:
		return false
	case !found:
		h.scrapesBytes -= sc.sizeBytes()
		sc.samples, sc.quietPeriodStartedAt = slices.Insert(sc.samples, i, v), now
		sc.isLogged = false
		h.scrapesBytes += sc.sizeBytes()
	default:
		if isRetry := sc.mergeSample(&sc.samples[i], v); isRetry && v.le == infEdge && !isSpareCount {
			b.Outcomes.Add(stream.ReasonRepeated, h.describe(s.At))
		}
	}
	return true
}

// newScrapeSample converts s, and removes the rounding error from a count.
func newScrapeSample(s *Sample) scrapeSample {
	v := scrapeSample{le: s.Edge, value: s.Value, isStale: s.Stale, isCount: s.Part == Count}
	if v.isCount {
		v.le = infEdge
	}
	if s.Part == Sum {
		v.le = sumEdge
	} else if count, ok := intake.RoundCount(s.Value); ok {
		v.value = float64(count)
	}
	return v
}

func (h *histogram) expectsInfBucket() bool {
	last := len(h.expectedSeries) - 1
	return last >= 0 && h.expectedSeries[last].le == infEdge && !h.expectsCount
}

// observeEdge adds the series of v to the expected series, and updates its sample times. The
// argument at is the timestamp of v. observeEdge returns false if the histogram has too many edges.
func (h *histogram) observeEdge(v scrapeSample, at int64, now instant) bool {
	le := v.le
	i, found := h.findEdge(le)
	if !found {
		if len(h.expectedSeries) >= maxEdges && !math.IsInf(le, 0) {
			return false
		}
		h.expectedSeries = slices.Insert(h.expectedSeries, i, bucketSeries{le: le, firstSampleAt: at})
		if le == infEdge {
			h.expectsCount = v.isCount
		}
	}
	e, g := &h.expectedSeries[i], h.sameNameHistograms
	if le == infEdge && h.expectsCount && !v.isCount {
		*e, h.expectsCount = bucketSeries{le: le, firstSampleAt: e.firstSampleAt}, false // the +Inf bucket takes over from _count
	}
	g.hasInfBucket = g.hasInfBucket || le == infEdge && !v.isCount
	if e.newestSampleAt == 0 && at > h.firstSampleAt && h.firstSampleAt == g.firstSampleAt && le != sumEdge {
		g.lastLateBucketSampleAt = max(g.lastLateBucketSampleAt, at)
	}
	e.firstSampleAt = min(e.firstSampleAt, at)
	if at > e.newestSampleAt {
		e.newestSampleAt, e.lastArrivalAt, e.newestValue = at, now, v.value
	}
	h.firstSampleAt, h.newestSampleAt, g.firstSampleAt = min(h.firstSampleAt, at), max(h.newestSampleAt, at), min(g.firstSampleAt, at)
	return true
}

func (sc *scrape) findSample(le float64) (int, bool) {
	i := sort.Search(len(sc.samples), func(i int) bool { return sc.samples[i].le >= le })
	return i, i < len(sc.samples) && sc.samples[i].le == le
}

func (v scrapeSample) isBucket() bool { return !v.isCount && v.le != sumEdge }

func (sc *scrape) hasBuckets() bool {
	return slices.ContainsFunc(sc.samples, func(v scrapeSample) bool { return !v.isStale && v.isBucket() })
}

// nonStaleValueAtEdge returns the sample value at edge le. It returns false if the sample is
// missing or is a stale marker.
func (sc *scrape) nonStaleValueAtEdge(le float64) (float64, bool) {
	if i, found := sc.findSample(le); found && !sc.samples[i].isStale {
		return sc.samples[i].value, true
	}
	return 0, false
}

// isEndMarker reports whether the scrape has a stale marker for +Inf, which means that the
// histogram has disappeared.
func (sc *scrape) isEndMarker() bool {
	total := sc.totalSample()
	return total != nil && total.isStale
}

// totalSample returns the sample of the +Inf bucket or of _count, or nil.
func (sc *scrape) totalSample() *scrapeSample {
	if last := len(sc.samples) - 1; last >= 0 && sc.samples[last].le == infEdge {
		return &sc.samples[last]
	}
	return nil
}

// lacksSample reports whether the series e existed at the time of the scrape, but has no sample
// in the scrape.
func (h *histogram) lacksSample(sc *scrape, e bucketSeries) bool {
	i, found := sc.findSample(e.le)
	return (!found || sc.samples[i].isCount && !h.expectsCount) && e.firstSampleAt <= sc.scrapedAt
}

// resolveOldestScrape discards the oldest pending scrape or queues it for commit. The argument event
// is its outcome if its counts are valid.
func (h *histogram) resolveOldestScrape(event Event, b *Batch) {
	sc := h.pendingScrapes[0]
	if sc.hasDisagreement {
		h.reportDisagreement(sc.scrapedAt, sc.mixesSeries(), b)
	}
	sc.isConflicting = h.isInConflict(sc)
	h.dropOldestScrapes(&h.pendingScrapes, 1)
	h.ingestedSince, h.lastResolvedScrapeAt = cmp.Or(h.ingestedSince, sc.scrapedAt), sc.scrapedAt
	if !sc.isEndMarker() {
		event = sc.validate(event)
		if event == Incomplete && sc.scrapedAt <= h.storedPointAt {
			event = Skipped // a sender has retried a part of a scrape that an earlier leader committed
		}
		b.Events[event]++
	}
	if event == Complete || event == Partial {
		h.readyScrapes = append(h.readyScrapes, sc)
		h.scrapesBytes += sc.sizeBytes()
	} else if sc.hasBuckets() { // stale markers, and the _sum and _count of a summary, have no outcome
		b.Outcomes.Add(h.discardReason(event), h.describe(sc.scrapedAt))
	}
}

// classifyOldestScrape decides the outcome of the oldest pending scrape: the event Complete, Partial
// or Skipped. The second result is false if the scrape must wait for more samples, which it never
// does if isOverdue is true.
//
// The map stalls holds the targets whose samples are arriving late. If the map is nil, a scrape
// whose bucket edges have changed keeps waiting.
func (h *histogram) classifyOldestScrape(stalls stallTimeByTarget, now instant, isOverdue bool) (Event, bool) {
	sc := h.pendingScrapes[0]
	if !isOverdue && h.isInConflict(sc) && now-sc.quietPeriodStartedAt < quietPeriod {
		return 0, false // the samples of the other series may follow
	}
	if sc.isEndMarker() && !h.isFirstScrapeWithoutBuckets(sc) && (!sc.totalSample().isCount || !h.expectsInfBucket()) {
		return Complete, true
	}
	if h.changesExpectedEdges(sc) {
		if stalls.isTargetStalled(h, sc) && now-sc.firstArrivalAt < partialScrapeTimeout {
			// restart the wait, because the late samples may arrive in several requests
			sc.quietPeriodStartedAt = now
		}
		if !isOverdue && (stalls == nil || now-sc.quietPeriodStartedAt < quietPeriod || h.hasLaggingSeries(sc, now)) {
			return 0, false
		}
		if h.isRedundantFirstScrape(sc) {
			return Skipped, true
		}
		h.redefineExpectedEdges(sc)
		return Complete, true
	}
	if h.isComplete(sc) {
		return Complete, true
	}
	// Prometheus sends the samples of each series in order. If a later scrape is already complete,
	// the samples that this scrape lacks will therefore never arrive.
	following := h.pendingScrapes[1:min(len(h.pendingScrapes), maxLookahead)]
	later := slices.IndexFunc(following, h.isComplete)
	if later < 0 {
		if !isOverdue && (now-sc.firstArrivalAt < partialScrapeTimeout || h.hasLaggingSeries(sc, now)) {
			return 0, false
		}
		h.forgetSeriesSilentSince(sc.scrapedAt)
		later = slices.IndexFunc(following, h.isComplete)
	}
	if later >= 0 && following[later].includesValuesOf(sc) {
		return Skipped, true
	}
	return Partial, true
}

// isComplete reports whether sc has a sample of +Inf and of each expected edge.
func (h *histogram) isComplete(sc *scrape) bool {
	if sc.totalSample() == nil || h.isFirstScrapeWithoutBuckets(sc) {
		return false
	}
	for i := range h.expectedSeries {
		// A sample usually has the position of its series, which saves the search.
		e := &h.expectedSeries[i]
		if (i >= len(sc.samples) || sc.samples[i].le != e.le || sc.samples[i].isCount) && h.lacksSample(sc, *e) {
			return false
		}
	}
	return true
}

// isFirstScrapeWithoutBuckets reports whether only _sum and _count have arrived of a histogram whose
// buckets are not known. Their stale markers end nothing yet, because slower shards may hold all its buckets.
func (h *histogram) isFirstScrapeWithoutBuckets(sc *scrape) bool {
	if h.edgesLearnedFromScrape {
		return false
	}
	if sc.isEndMarker() {
		return !slices.ContainsFunc(sc.samples, scrapeSample.isBucket)
	}
	return !sc.hasBuckets()
}

// changesExpectedEdges reports whether sc may have a new set of buckets, so that the expected edges
// cannot show whether it is complete. That applies to the first scrape, to a scrape with a new
// edge, and to a scrape with stale markers for some edges.
func (h *histogram) changesExpectedEdges(sc *scrape) bool {
	if total := sc.totalSample(); total == nil || total.isStale || h.isFirstScrapeWithoutBuckets(sc) {
		return false
	}
	if !h.edgesLearnedFromScrape {
		return !slices.ContainsFunc(h.expectedSeries, func(e bucketSeries) bool { return e.firstSampleAt == 0 && h.lacksSample(sc, e) })
	}
	return slices.ContainsFunc(h.expectedSeries, func(e bucketSeries) bool { return e.firstSampleAt == sc.scrapedAt }) ||
		slices.ContainsFunc(sc.samples, func(v scrapeSample) bool { return v.isStale })
}

// isRedundantFirstScrape reports whether sc is the histogram's first scrape and can be skipped. It
// can be skipped if the next scrape has more buckets and includes all its values. The target's
// first scrape of a metric name is never skipped while it is needed as a baseline.
func (h *histogram) isRedundantFirstScrape(sc *scrape) bool {
	if h.edgesLearnedFromScrape || len(h.pendingScrapes) < 2 || !h.hasCheckpoint && !h.sameNameHistograms.hadCheckpointBeforeLoad && h.firstSampleAt == h.sameNameHistograms.firstSampleAt {
		return false
	}
	next := h.pendingScrapes[1]
	return len(next.samples) > len(sc.samples) && h.isComplete(next) && next.includesValuesOf(sc)
}

// hasLaggingSeries reports whether sc lacks a bucket whose series is still catching up. Such a
// series has recently delivered samples that are older than sc, so its sample for sc may follow.
func (h *histogram) hasLaggingSeries(sc *scrape, now instant) bool {
	return slices.ContainsFunc(h.expectedSeries, func(e bucketSeries) bool {
		return e.newestSampleAt < sc.scrapedAt && e.lastArrivalAt > sc.firstArrivalAt &&
			now-e.lastArrivalAt < partialScrapeTimeout && h.lacksSample(sc, e)
	})
}

func (h *histogram) redefineExpectedEdges(sc *scrape) {
	h.forgetSeriesSilentSince(sc.scrapedAt)
	h.expectedSeries = slices.Clone(h.expectedSeries) // frees the spare capacity
	h.edgesLearnedFromScrape, h.edgesRedefinedAt = true, sc.scrapedAt
}

// forgetSeriesSilentSince stops expecting every series that has had no sample at or after the given
// time.
func (h *histogram) forgetSeriesSilentSince(at int64) {
	h.expectedSeries = slices.DeleteFunc(h.expectedSeries, func(e bucketSeries) bool { return e.newestSampleAt < at })
}

// includesValuesOf reports whether sc contains all values of an earlier scrape. That is false if the
// process has restarted or ended between the two scrapes.
func (sc *scrape) includesValuesOf(earlier *scrape) bool {
	if sc.isEndMarker() || earlier.startedAt != 0 && sc.startedAt > earlier.startedAt {
		return false
	}
	return !slices.ContainsFunc(earlier.samples, func(old scrapeSample) bool {
		v, ok := sc.nonStaleValueAtEdge(old.le)
		return ok && !old.isStale && old.le != sumEdge && v < old.value
	})
}

// validate returns the final outcome of the scrape. That is Incomplete if it lacks a total or has
// no bucket, Invalid if the counts are invalid, and otherwise the given outcome. A scrape that is
// discarded anyway is not checked.
func (sc *scrape) validate(outcome Event) Event {
	if outcome == Skipped || outcome == Gauge {
		return outcome
	}
	if total := sc.totalSample(); total == nil || total.isStale || !sc.hasBuckets() {
		return Incomplete
	}
	var below uint64
	for _, v := range sc.samples {
		if v.isStale || v.le == sumEdge {
			continue
		}
		count, ok := intake.RoundCount(v.value)
		if v.le == infEdge {
			count += intake.CountTolerance(count)
		}
		// Counts from two readings need not ascend.
		if !ok || count < below && !sc.hasDisagreement && !sc.isConflicting {
			return Invalid
		}
		below = count
	}
	return outcome
}

// toPoint converts a scrape to a point of the histogram's stream.
func (h *histogram) toPoint(sc *scrape) intake.Point {
	p := stream.Point{At: sc.scrapedAt, Cumulative: true, Replica: h.Replica, Classic: true, End: sc.isEndMarker()}
	if !p.End {
		p.Start, p.Appeared, p.Explicit, p.Conflicting = sc.startedAt, h.earliestCreationTime(), sc.toExplicitBuckets(), sc.isConflicting
	}
	return intake.Point{Metric: h.Metric, Node: h.Node, Stream: h.Stream, Point: p}
}

func (sc *scrape) toExplicitBuckets() *sketch.Explicit {
	e := &sketch.Explicit{Edges: make([]float64, 0, len(sc.samples)), Counts: make([]uint64, 0, len(sc.samples))}
	var below uint64
	for _, v := range sc.samples {
		switch {
		case v.isStale:
		case v.le == sumEdge:
			e.Sum = intake.FiniteOrNil(v.value)
		default:
			if v.le != infEdge {
				e.Edges = append(e.Edges, v.le)
			}
			count := max(uint64(v.value), below) // validate tolerates some counts that do not ascend
			e.Counts, below = append(e.Counts, count-below), count
		}
	}
	return e
}

// dropOldestScrapes removes the first n of the pending or ready scrapes, and frees the slice when it
// becomes empty.
func (h *histogram) dropOldestScrapes(scrapes *[]*scrape, n int) {
	for _, sc := range (*scrapes)[:n] {
		h.scrapesBytes -= sc.sizeBytes()
	}
	if *scrapes = slices.Delete(*scrapes, 0, n); len(*scrapes) == 0 {
		*scrapes = nil
	}
}
