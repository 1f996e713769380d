// Package assembly rebuilds classic Prometheus histograms from their series. Prometheus sends each
// bucket and the sum as a separate series, and spreads the series over concurrent requests. An
// Assembler collects the samples of each scrape. When the scrape is complete, the Assembler
// releases it: it returns the scrape to the caller as one point of a metric stream. See DESIGN.md.
//
// The package uses no clock, disk, network or goroutine. Package stream decides which values a
// point adds, so nothing here can cause a value to be counted twice.
package assembly

import (
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/pending"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// DefaultMaxBytes is the default memory limit of an Assembler. It holds about 60,000 idle
	// histograms of 12 buckets. With less memory, more histograms are evicted, and each of their
	// scrapes is delayed by quietPeriod.
	DefaultMaxBytes = 128 << 20

	// idleTimeout is how long a histogram stays in memory after its last sample. It must exceed the
	// scrape interval, or every scrape is delayed by quietPeriod.
	idleTimeout = 10 * time.Minute

	// maxBatchPoints limits the points that are committed together. Once a Batch has this many
	// points, further histograms wait for a later Batch. A larger limit needs more memory per
	// commit, and a smaller limit costs more fsyncs.
	maxBatchPoints = 8192

	// maxGaugeNames limits how many metric names are remembered as gauge histograms.
	maxGaugeNames = 1024
)

// Series identifies one classic histogram (one label set on one target), and the Prometheus replica
// that scrapes it.
type Series struct {
	Metric  window.Metric
	Node    string
	Stream  stream.Identity // Stream.Sender must not be nil
	Replica uint64

	// Labels is an optional key for Assembler.Lookup. It must determine all the fields above.
	Labels LabelsHash

	histogram *histogram // set in a result of Assembler.Lookup
}

// Part identifies the kind of series within a classic histogram that a sample belongs to.
type Part uint8

const (
	// Bucket is the number of values up to Sample.Edge.
	Bucket Part = iota
	// Sum is the _sum series. It may also belong to a summary or a counter.
	Sum
	// GaugeMark is a series that only gauge histograms have, such as _gcount. Its value is ignored.
	GaugeMark
	// Count is the _count series, which stands in for a missing +Inf bucket. It may also belong to
	// a summary or a counter.
	Count
)

// Sample is the value of one series of a histogram at one scrape.
type Sample struct {
	Series *Series
	Part   Part
	Stale  bool    // true for a stale marker, whose Value is ignored
	Edge   float64 // the le label of a Bucket sample: finite or +Inf
	Value  float64

	// Start and At are whole milliseconds in Unix nanoseconds. At is positive. Start is 0 if unknown,
	// and not after At.
	Start, At int64
}

// Input holds the samples of classic histograms in one request.
type Input struct {
	Samples []Sample
	// GaugeNames are the metric names that the sender has declared as gauge histograms.
	GaugeNames []string
}

// Event is the outcome of a scrape, an eviction or a dropped sample. An Assembler counts events for
// monitoring.
type Event uint8

// An Assembler counts the following events. Each event from Complete to Gauge is the outcome of
// one scrape of one histogram.
const (
	Complete   Event = iota // the scrape became a point with all its buckets
	Partial                 // the scrape became a point with some buckets missing
	Skipped                 // the scrape was partial, and a later scrape includes its values
	Incomplete              // the scrape was discarded because it lacks both the +Inf bucket and _count
	Invalid                 // the scrape was discarded because its counts are fractional, negative or not ascending
	Gauge                   // the scrape was discarded because it belongs to a gauge histogram
	Evicted                 // an idle histogram was evicted to free memory
	Overflow                // a sample was dropped at the limit on bucket edges
	Events                  // the number of event kinds
)

// String returns the event in one word.
func (e Event) String() string {
	return [...]string{"complete", "partial", "skipped", "incomplete", "invalid", "gauge", "evicted", "overflow"}[e]
}

// Batch holds the scrapes that are ready to be committed. The caller commits the points, and then
// calls Finish.
type Batch struct {
	// Points holds the assembled scrapes. The points of each histogram are in time order.
	Points []intake.Point
	// LastSampleAt holds the time of the newest sample of some streams, to detect relabelling. It
	// covers each new histogram in the batch, and all others with the same target and metric name.
	// The caller passes the map to stream.NewSession.
	LastSampleAt map[stream.Key]int64
	// Events holds how often each kind of Event has occurred since the previous Batch.
	Events [Events]uint64
	// Outcomes holds the outcomes of the scrapes that will not become points.
	Outcomes outcome.Tally
	// SizeBytes is the estimated memory of the Assembler.
	SizeBytes int
	// HasBacklog is true if some input samples were not accepted, because too many scrapes are
	// pending. The sender must retry them later.
	HasBacklog bool
	// NeedsLog is true if the input may be acknowledged only after Finish, and after the records of
	// a later call to TakeChanges or TakeBase are durable.
	NeedsLog bool

	histograms []*histogram
	numPoints  int
	// hasSampleTimes records which sets of histograms are already in the map LastSampleAt, so that
	// each set is added only once.
	hasSampleTimes map[*sameNameHistograms]bool
}

// IsFull reports whether further scrapes may be ready that did not fit into b.
func (b *Batch) IsFull() bool { return b.numPoints >= maxBatchPoints }

// buildPoints converts the collected scrapes. Points are large, so their slice is allocated once.
func (b *Batch) buildPoints() {
	b.Points = slices.Grow(b.Points, b.numPoints)
	for _, h := range b.histograms {
		for _, sc := range h.readyScrapes {
			b.Points = append(b.Points, h.toPoint(sc))
		}
	}
}

// Assembler holds classic histograms while their samples arrive, during one leadership. The zero
// value is ready for use. It is safe for concurrent use.
type Assembler struct {
	// MaxBytes bounds the estimated memory of the histograms. Zero means DefaultMaxBytes.
	MaxBytes int

	index labelIndex

	mu                     sync.Mutex // guards the fields below, and all state reachable from them
	histogramsByID         map[seriesID]*histogram
	sameNameHistogramsByID map[targetAndMetricName]*sameNameHistograms
	idleHistograms         histogramList // histograms without pending or ready scrapes, least recently used first
	busyHistograms         histogramList // histograms with pending or ready scrapes
	sizeBytes              int
	busyBytes              int // the share of busyHistograms in sizeBytes
	newestScrapeAtByTarget map[targetID]int64
	orphanSums             orphanSumCache
	gaugeDeclaredAtByName  map[string]instant
	numAddCalls            uint64
	epoch                  time.Time // origin of all instants

	firstHistogramsBySource map[stream.Source]*histogram // see FirstWaitingScrape

	numBases          uint64 // calls to TakeBase
	changedHistograms []*histogram
	writer            pending.Writer
	sampleBuffer      []pending.Sample
}

// instant is a positive time since Assembler.epoch. Unlike a time.Time, it is small and has no
// pointer for the garbage collector to follow.
type instant = time.Duration

func (a *Assembler) toInstant(t time.Time) instant {
	if a.epoch.IsZero() {
		a.epoch = t.Add(-time.Hour) // concurrent callers may pass earlier times
	}
	return t.Sub(a.epoch)
}

type seriesID struct {
	streamKey   stream.Key
	replicaHash uint64
}

func (s *Series) id() seriesID { return seriesID{s.Stream.Key, s.Replica} }

// Pause takes d out of all waits. The caller pauses while it rejects samples, so that no scrape
// times out for lack of them.
func (a *Assembler) Pause(d time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.epoch.IsZero() {
		a.epoch = a.epoch.Add(d)
	}
}

// Add records the samples of a request. It returns the scrapes of those samples' histograms that
// are now ready to be committed. The argument stored comes from ReadStored.
func (a *Assembler) Add(in Input, stored Stored, t time.Time) *Batch {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.toInstant(t)
	a.declareGauges(in.GaugeNames, now)
	b, numLagging := new(Batch), a.countLaggingSamples(in.Samples)
	var touched []*histogram
	a.numAddCalls++
	// Add buckets first, because they show that a _sum or _count is part of a histogram.
	for _, buckets := range []bool{true, false} {
		for i := range in.Samples {
			s := &in.Samples[i]
			if (s.Part == Bucket) != buckets {
				continue
			}
			if h := a.addSample(s, i < numLagging, stored, b, now); h != nil && h.lastAddCallNumber != a.numAddCalls {
				touched, h.lastAddCallNumber = append(touched, h), a.numAddCalls
			}
		}
	}
	for _, h := range touched {
		isInBatch := a.collectReadyScrapes(h, b, nil, now)
		b.NeedsLog = a.markTouched(h, isInBatch) || b.NeedsLog
	}
	b.buildPoints()
	return a.evictAndReportSize(b)
}

// addSample records a sample and returns its histogram, which it creates if necessary. The result is
// nil if the sample is not admitted, or may be of a summary.
func (a *Assembler) addSample(s *Sample, isLagging bool, stored Stored, b *Batch, now instant) *histogram {
	h := a.findHistogram(s.Series)
	if h == nil && !a.provesHistogram(s, stored) {
		a.orphanSums.add(s)
		return nil
	}
	if s.Part == GaugeMark {
		h.isGauge = true
		return h
	}
	startsScrape := h == nil || s.At > h.lastResolvedScrapeAt && h.scrapeAt(s.At) == nil
	if !a.admitsSample(h, s.At, startsScrape, isLagging) {
		b.HasBacklog = true
		return nil
	}
	if h == nil {
		h = a.createHistogram(s.Series, s.At, stored.streams[s.Series.Stream.Key])
	} else if h.isRestored {
		a.adoptIdentity(h, s.Series)
	}
	a.moveToList(&a.busyHistograms, h)
	h.lastUsedAt = now
	if s.Series != &h.Series && s.Series.Labels != h.indexedLabels {
		a.index.set(h, s.Series.Labels)
	}
	if !h.addSample(s, b, now) {
		b.Events[Overflow]++
	} else if startsScrape {
		a.recordScrape(h, s.At)
		for _, cached := range a.orphanSums.take(s.Series, s.At) {
			if cached.part != Bucket {
				h.addSample(&Sample{Part: cached.part, Stale: cached.isStale, Value: cached.value, Start: s.Start, At: s.At}, b, now)
			}
		}
	}
	a.updateSize(h)
	return h
}

// provesHistogram reports whether a sample without a histogram in memory belongs to one. Remote write
// 1.0 has no types, so a _sum or _count does only if its name is known to have buckets.
func (a *Assembler) provesHistogram(s *Sample, stored Stored) bool {
	switch s.Part {
	case Bucket:
		return true
	case GaugeMark:
		return false
	}
	return stored.streams[s.Series.Stream.Key].isClassic || a.sameNameHistogramsByID[s.Series.targetAndMetricName()] != nil
}

func (a *Assembler) createHistogram(s *Series, firstSampleAt int64, stored storedStream) *histogram {
	if a.histogramsByID == nil {
		a.histogramsByID = make(map[seriesID]*histogram)
		a.sameNameHistogramsByID = make(map[targetAndMetricName]*sameNameHistograms)
		a.newestScrapeAtByTarget = make(map[targetID]int64)
		a.firstHistogramsBySource = make(map[stream.Source]*histogram)
	}

	h := &histogram{Series: *s, firstSampleAt: firstSampleAt, isGauge: a.orphanSums.takeGaugeMark(s)}
	if stored.hasCheckpoint {
		h.initExpectedEdges(stored.Layout)
	}
	h.histogram, a.histogramsByID[h.id()] = h, h
	a.addToSameNameSet(h, stored)
	return h
}

func (a *Assembler) isGauge(h *histogram) bool {
	return h.isGauge || len(a.gaugeDeclaredAtByName) > 0 && a.gaugeDeclaredAtByName[h.Metric.Name()] != 0
}

func (a *Assembler) declareGauges(names []string, now instant) {
	for _, name := range names {
		if a.gaugeDeclaredAtByName == nil {
			a.gaugeDeclaredAtByName = make(map[string]instant)
		}
		if _, known := a.gaugeDeclaredAtByName[name]; known || len(a.gaugeDeclaredAtByName) < maxGaugeNames {
			a.gaugeDeclaredAtByName[name] = now
		}
	}
}

// Due returns the scrapes that have waited long enough, and the scrapes whose commit has failed. It
// also removes idle histograms. Call it about once a second. If the batch is full and its commit
// succeeds, call it again immediately.
func (a *Assembler) Due(t time.Time) *Batch {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.toInstant(t)
	b, stalls := new(Batch), a.findStalledTargets()
	for h := a.busyHistograms.first; h != nil && !b.IsFull(); {
		next := h.next // collectReadyScrapes may move h to the idle list
		a.collectReadyScrapes(h, b, stalls, now)
		h = next
	}
	for a.idleHistograms.first != nil && now-a.idleHistograms.first.lastUsedAt >= idleTimeout {
		a.removeHistogram(a.idleHistograms.first)
	}
	for name, declared := range a.gaugeDeclaredAtByName {
		if now-declared >= idleTimeout {
			delete(a.gaugeDeclaredAtByName, name)
		}
	}
	b.buildPoints()
	return a.evictAndReportSize(b)
}

// collectReadyScrapes adds the scrapes of h that need no more samples to the batch b, and reports
// whether there are any. A histogram is in at most one batch at a time, so that its points are
// committed in order.
func (a *Assembler) collectReadyScrapes(h *histogram, b *Batch, stalls stallTimeByTarget, now instant) (isInBatch bool) {
	isGauge := a.isGauge(h)
	for len(h.pendingScrapes) > 0 {
		isOverdue := len(h.pendingScrapes) > maxPendingScrapes || h.pendingScrapes[0].scrapedAt <= h.overdueUntil
		event, ok := h.classifyOldestScrape(stalls, now, isOverdue)
		if !ok {
			break
		}
		if isGauge {
			event = Gauge
		}
		h.resolveOldestScrape(event, b)
	}
	a.recordFirstPoint(h)

	isInBatch = len(h.readyScrapes) > 0 && h.numScrapesBeingCommitted == 0 && !b.IsFull() && !a.mustWaitForOlderHistogram(h, now)
	if isInBatch {
		b.numPoints += len(h.readyScrapes)
		if !h.hasCheckpoint || !h.hasCommitted {
			b.addLastSampleTimes(h.sameNameHistograms)
		}
		h.numScrapesBeingCommitted, b.histograms = len(h.readyScrapes), append(b.histograms, h)
	}

	a.markIfTrimmed(h)
	a.updateSizeAndIdleState(h)
	return isInBatch
}

// Finish completes the commit of a batch. If retry is true, the commit has failed, and a later
// batch returns the points again.
func (a *Assembler) Finish(b *Batch, retry bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, h := range b.histograms {
		if !retry {
			h.hasCommitted = true
			h.hasCheckpoint = true
			h.sameNameHistograms.hasCheckpoint = true
			h.dropOldestScrapes(&h.readyScrapes, h.numScrapesBeingCommitted)
			a.markIfTrimmed(h)
		}
		h.numScrapesBeingCommitted = 0
		a.updateSizeAndIdleState(h)
	}
}
