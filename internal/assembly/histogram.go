package assembly

import (
	"cmp"
	"container/list"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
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

	// partialScrapeTimeout is how long a scrape waits for expected buckets, or for a later scrape
	// that includes its values. It must exceed the scrape interval, or partial scrapes with coarse
	// buckets are committed after a leader change. A longer timeout delays values when buckets
	// disappear without stale markers.
	partialScrapeTimeout = 2 * time.Minute

	// maxEdges limits the bucket edges of one histogram, and with them the work per sample. Further
	// edges are dropped, which leaves a correct but coarser histogram.
	maxEdges = 2048

	// maxPendingScrapes limits the pending scrapes of one histogram. Beyond it, the sender must
	// retry later. The limit fits the two hours of data that Prometheus sends after an outage, at a
	// scrape interval of 15 s.
	maxPendingScrapes = 512

	// maxCount is the largest bucket count that package stream accepts.
	maxCount = 1 << 62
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
	Series
	siblings *siblingHistograms

	expectedSeries   []bucketSeries // series that each scrape should have, in ascending order of le
	edgesRedefinedAt int64          // time of the last scrape that redefined expectedSeries

	pendingScrapes       []*scrape // scrapes that may still receive samples, oldest first
	readyScrapes         []*scrape // scrapes that are waiting to be committed, oldest first
	numScrapesCommitting int       // number of ready scrapes in the batch being committed

	firstSampleAt, newestSampleAt int64 // oldest and newest sample times, ignoring stale markers
	lastResolvedScrapeAt          int64 // time of the newest scrape that has left pendingScrapes
	hasConfirmedEdges             bool  // expectedSeries comes from a scrape that was considered complete
	// a checkpoint was found, or a point other than an early baseline was committed
	hasCheckpoint bool
	isGauge       bool

	lastUsedAt        time.Time
	lastAddCallNumber uint64 // value of Assembler.numAddCalls when the last sample was added
	idleOrBusyList    *list.List
	listElement       *list.Element
	sizeBytes         int
}

// bucketSeries tracks one bucket series, or the sum series, of a classic histogram.
type bucketSeries struct {
	le             float64
	firstSampleAt  int64     // time of the series' oldest sample; 0 if the series is listed in the checkpoint
	newestSampleAt int64     // time of the series' newest sample
	lastArrivalAt  time.Time // wall-clock time at which the newest sample arrived
}

// scrape holds the samples of a histogram at one time.
type scrape struct {
	startedAt, scrapedAt                 int64
	samples                              []scrapeSample // samples in ascending order of le
	firstArrivalAt, quietPeriodStartedAt time.Time      // wall-clock times, unlike the fields above

	numSamplesInEarlyBaseline int  // number of samples when this scrape was last copied as an early baseline
	isEarlyBaseline           bool // true for an early copy that may only set a baseline
}

type scrapeSample struct {
	le, value float64
	isStale   bool
}

// initExpectedEdges sets the expected edges from a checkpoint. A checkpoint omits the edges between empty
// buckets, so the first scrape still waits for quietPeriod.
func (h *histogram) initExpectedEdges(stored stream.Layout) {
	h.hasCheckpoint = true
	if stored.HasSum {
		h.expectedSeries = append(h.expectedSeries, bucketSeries{le: sumEdge})
	}
	for _, le := range stored.Edges[:min(len(stored.Edges), maxEdges)] {
		h.expectedSeries = append(h.expectedSeries, bucketSeries{le: le})
	}
	h.expectedSeries = append(h.expectedSeries, bucketSeries{le: infEdge})
}

func (h *histogram) findEdge(le float64) (int, bool) {
	i := sort.Search(len(h.expectedSeries), func(i int) bool { return h.expectedSeries[i].le >= le })
	return i, i < len(h.expectedSeries) && h.expectedSeries[i].le == le
}

func (h *histogram) findScrape(at int64) (int, bool) {
	return slices.BinarySearchFunc(h.pendingScrapes, at, func(sc *scrape, at int64) int { return cmp.Compare(sc.scrapedAt, at) })
}

func (h *histogram) scrapeAt(at int64) *scrape {
	if i, found := h.findScrape(at); found {
		return h.pendingScrapes[i]
	}
	return nil
}

// addSample records a bucket or sum sample. It returns false if the histogram has too many edges.
func (h *histogram) addSample(s *Sample, now time.Time) bool {
	le := s.Edge
	if s.Part == Sum {
		le = sumEdge
	}
	// Record the edge even if the sample is too late for its scrape: later scrapes must wait for
	// this bucket.
	if !s.Stale && s.At >= h.edgesRedefinedAt && !h.observeEdge(le, s.At, now) {
		return false
	}
	if s.At <= h.lastResolvedScrapeAt {
		return true
	}
	i, found := h.findScrape(s.At)
	if !found {
		h.pendingScrapes = slices.Insert(h.pendingScrapes, i, &scrape{scrapedAt: s.At, samples: make([]scrapeSample, 0, len(h.expectedSeries)), firstArrivalAt: now})
	}
	sc := h.pendingScrapes[i]
	if le == infEdge {
		sc.startedAt = s.Start
	}
	return sc.addSample(scrapeSample{le, s.Value, s.Stale}, now)
}

// observeEdge records that the series with edge le had a sample at time at. It returns false if the
// histogram has too many edges.
func (h *histogram) observeEdge(le float64, at int64, now time.Time) bool {
	i, found := h.findEdge(le)
	if !found {
		if len(h.expectedSeries) >= maxEdges && !math.IsInf(le, 0) {
			return false
		}
		h.expectedSeries = slices.Insert(h.expectedSeries, i, bucketSeries{le: le, firstSampleAt: at})
	}
	e, g := &h.expectedSeries[i], h.siblings
	if e.newestSampleAt == 0 && at > h.firstSampleAt && h.firstSampleAt == g.firstSampleAt && le != sumEdge {
		g.lastLateBucketSampleAt = max(g.lastLateBucketSampleAt, at)
	}
	if e.firstSampleAt = min(e.firstSampleAt, at); at > e.newestSampleAt {
		e.newestSampleAt, e.lastArrivalAt = at, now
	}
	h.firstSampleAt, h.newestSampleAt, g.firstSampleAt = min(h.firstSampleAt, at), max(h.newestSampleAt, at), min(g.firstSampleAt, at)
	return true
}

func (sc *scrape) findSample(le float64) (int, bool) {
	i := sort.Search(len(sc.samples), func(i int) bool { return sc.samples[i].le >= le })
	return i, i < len(sc.samples) && sc.samples[i].le == le
}

// addSample adds a sample to the scrape. It returns false if the scrape has too many samples.
func (sc *scrape) addSample(v scrapeSample, now time.Time) bool {
	switch i, found := sc.findSample(v.le); {
	// Allow twice maxEdges samples, because stale markers do not count towards the limit on edges.
	case !found && len(sc.samples) >= 2*maxEdges && v.le != infEdge:
		return false
	case !found:
		sc.samples, sc.quietPeriodStartedAt = slices.Insert(sc.samples, i, v), now
	case sc.samples[i].isStale: // a live sample replaces a stale marker, as when le="1" is renamed to le="1.0"
		sc.samples[i] = v
	}
	return true
}

// liveValue returns the sample value at edge le. It returns false if the sample is missing or is a
// stale marker.
func (sc *scrape) liveValue(le float64) (float64, bool) {
	if i, found := sc.findSample(le); found && !sc.samples[i].isStale {
		return sc.samples[i].value, true
	}
	return 0, false
}

// isEndMarker reports whether the scrape has a stale marker for +Inf, which means that the
// histogram has disappeared.
func (sc *scrape) isEndMarker() bool {
	i, found := sc.findSample(infEdge)
	return found && sc.samples[i].isStale
}

// lacksSampleOf reports whether the scrape is missing an expected sample of series e.
func (sc *scrape) lacksSampleOf(e bucketSeries) bool {
	_, found := sc.findSample(e.le)
	return !found && e.firstSampleAt <= sc.scrapedAt
}

// resolvePendingScrapes moves scrapes from pendingScrapes to readyScrapes, or discards them, until
// it reaches a scrape that must wait. If stalls is nil, a scrape that changes the set of bucket
// edges always waits.
func (h *histogram) resolvePendingScrapes(stalls stallTimeByTarget, now time.Time, events *[Events]uint64) {
	for len(h.pendingScrapes) > 0 {
		sc := h.pendingScrapes[0]
		event, ok := Complete, sc.isEndMarker()
		if !ok {
			if event, ok = h.classifyScrape(sc, stalls, now); !ok {
				return
			}
			event = sc.validate(event)
			events[event]++
		}
		h.pendingScrapes, h.lastResolvedScrapeAt = dropFirst(h.pendingScrapes, 1), sc.scrapedAt
		if event == Complete || event == Partial {
			h.readyScrapes = append(h.readyScrapes, sc)
		}
	}
}

// classifyScrape returns Complete, Partial or Skipped for the oldest pending scrape sc, or false if
// sc must wait.
func (h *histogram) classifyScrape(sc *scrape, stalls stallTimeByTarget, now time.Time) (Event, bool) {
	if h.changesExpectedEdges(sc) {
		if stalls.isTargetStalled(h, sc) && now.Sub(sc.firstArrivalAt) < partialScrapeTimeout {
			sc.quietPeriodStartedAt = now // the lagging shard may need several requests to catch up
		}
		if stalls == nil || now.Sub(sc.quietPeriodStartedAt) < quietPeriod || h.hasLaggingSeries(sc, now) {
			return 0, false
		}
		if h.canSkipFirstScrape(sc) {
			return Skipped, true
		}
		h.redefineExpectedEdges(sc)
		return Complete, true
	}
	if h.isComplete(sc) {
		return Complete, true
	}
	// A shard sends the samples of a series in order. Once a later scrape is complete, the
	// missing samples are lost.
	later := slices.IndexFunc(h.pendingScrapes, h.isComplete)
	if later < 0 {
		if now.Sub(sc.firstArrivalAt) < partialScrapeTimeout || h.hasLaggingSeries(sc, now) {
			return 0, false
		}
		h.dropEdgesBefore(sc.scrapedAt)
		later = slices.IndexFunc(h.pendingScrapes[1:], h.isComplete) + 1
	}
	if later > 0 && h.pendingScrapes[later].includesValuesOf(sc) {
		return Skipped, true
	}
	return Partial, true
}

// isComplete reports whether sc has a sample of +Inf and of each expected edge.
func (h *histogram) isComplete(sc *scrape) bool {
	_, found := sc.findSample(infEdge)
	return found && !slices.ContainsFunc(h.expectedSeries, sc.lacksSampleOf)
}

// changesExpectedEdges reports whether sc is the first scrape, adds edges, or has stale markers for some
// edges. In these cases the expected edges cannot show whether sc is complete.
func (h *histogram) changesExpectedEdges(sc *scrape) bool {
	if _, ok := sc.liveValue(infEdge); !ok {
		return false
	}
	if !h.hasConfirmedEdges {
		return !slices.ContainsFunc(h.expectedSeries, func(e bucketSeries) bool { return e.firstSampleAt == 0 && sc.lacksSampleOf(e) })
	}
	return slices.ContainsFunc(h.expectedSeries, func(e bucketSeries) bool { return e.firstSampleAt == sc.scrapedAt }) ||
		slices.ContainsFunc(sc.samples, func(v scrapeSample) bool { return v.isStale })
}

// canSkipFirstScrape reports whether sc is the first scrape of h and can be skipped, because the
// next scrape has more buckets and includes its values. The very first scrape of a metric name on a
// target is not skipped while it is needed as a baseline.
func (h *histogram) canSkipFirstScrape(sc *scrape) bool {
	if h.hasConfirmedEdges || len(h.pendingScrapes) < 2 || !h.hasCheckpoint && !h.siblings.hasInheritedCheckpoint && h.firstSampleAt == h.siblings.firstSampleAt {
		return false
	}
	next := h.pendingScrapes[1]
	return len(next.samples) > len(sc.samples) && h.isComplete(next) && next.includesValuesOf(sc)
}

// hasLaggingSeries reports whether a series that sc lacks is still delivering older scrapes.
func (h *histogram) hasLaggingSeries(sc *scrape, now time.Time) bool {
	return slices.ContainsFunc(h.expectedSeries, func(e bucketSeries) bool {
		return e.newestSampleAt < sc.scrapedAt && e.lastArrivalAt.After(sc.firstArrivalAt) && now.Sub(e.lastArrivalAt) < partialScrapeTimeout && sc.lacksSampleOf(e)
	})
}

func (h *histogram) redefineExpectedEdges(sc *scrape) {
	h.dropEdgesBefore(sc.scrapedAt)
	h.hasConfirmedEdges, h.edgesRedefinedAt = true, sc.scrapedAt
}

// dropEdgesBefore stops expecting the series that have no sample at or after the time at.
func (h *histogram) dropEdgesBefore(at int64) {
	h.expectedSeries = slices.DeleteFunc(h.expectedSeries, func(e bucketSeries) bool { return e.newestSampleAt < at })
}

// includesValuesOf reports whether sc contains all values of an earlier scrape. That is false if the
// process has restarted or ended between the two scrapes.
func (sc *scrape) includesValuesOf(earlier *scrape) bool {
	if sc.isEndMarker() || earlier.startedAt != 0 && sc.startedAt > earlier.startedAt {
		return false
	}
	return !slices.ContainsFunc(earlier.samples, func(old scrapeSample) bool {
		v, ok := sc.liveValue(old.le)
		return ok && !old.isStale && old.le != sumEdge && v < old.value
	})
}

// validate returns Incomplete if the scrape lacks +Inf, Invalid if its counts are invalid, and
// otherwise outcome. A skipped scrape is not checked.
func (sc *scrape) validate(outcome Event) Event {
	if outcome == Skipped {
		return outcome
	}
	if _, ok := sc.liveValue(infEdge); !ok {
		return Incomplete
	}
	below := 0.0
	for _, v := range sc.samples {
		if v.isStale || v.le == sumEdge {
			continue
		}
		if v.value != math.Trunc(v.value) || v.value < below || v.value > maxCount {
			return Invalid
		}
		below = v.value
	}
	return outcome
}

// toPoint converts a scrape to a point of the histogram's stream.
func (h *histogram) toPoint(sc *scrape, appeared int64) intake.Point {
	p := stream.Point{At: sc.scrapedAt, Cumulative: true, Replica: h.Replica, Classic: true, Provisional: sc.isEarlyBaseline, End: sc.isEndMarker()}
	if !p.End {
		p.Start, p.Appeared, p.Explicit = sc.startedAt, appeared, sc.toExplicitBuckets()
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
			e.Counts, below = append(e.Counts, uint64(v.value)-below), uint64(v.value)
		}
	}
	return e
}

// dropFirst removes the first n scrapes, and frees the slice when it becomes empty.
func dropFirst(scrapes []*scrape, n int) []*scrape {
	if n == len(scrapes) {
		return nil
	}
	return slices.Delete(scrapes, 0, n)
}
