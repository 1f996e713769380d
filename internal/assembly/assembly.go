// Package assembly rebuilds classic histograms from their series. Prometheus sends each
// bucket and the sum as a series of its own, and spreads them over concurrent requests. An
// Assembler collects the samples of each scrape, and releases the scrape as one point of a
// scraped stream. See DESIGN.md.
//
// The package has no clock, disk, network or goroutine. Package stream decides which values
// a point adds, so nothing here can make a value count twice.
package assembly

import (
	"container/list"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// DefaultMaxBytes holds about 75,000 histograms of 12 buckets between their scrapes.
	// With less, more of them are evicted and wait for settleTime at every scrape.
	DefaultMaxBytes = 128 << 20

	// idleTime is how long a histogram without samples stays in memory. It must exceed the
	// scrape interval, or every scrape waits for settleTime.
	idleTime = 10 * time.Minute

	// maxBatchPoints is the size at which a batch takes no further histogram. It bounds the
	// memory of a commit; a smaller batch costs more fsyncs.
	maxBatchPoints = 8192

	// maxGaugeNames bounds the metric names that are remembered as gauge histograms.
	maxGaugeNames = 1024
)

// Series identifies a histogram as one replica scrapes it.
type Series struct {
	Metric  window.Metric
	Node    string
	Stream  stream.Identity // with a Sender
	Replica uint64
}

// Part says which series of a histogram a sample belongs to.
type Part uint8

const (
	// Bucket is the number of values up to Sample.Edge.
	Bucket Part = iota
	// Sum is the sum of the values. It may also be of a summary or a counter.
	Sum
	// GaugeMark is a series that only gauge histograms have. Its value is not read.
	GaugeMark
)

// Sample is the value of one series of a histogram at one scrape.
type Sample struct {
	Series *Series
	Part   Part
	Stale  bool    // the series has disappeared, and Value is not read
	Edge   float64 // of a Bucket: finite or +Inf
	Value  float64

	// Start and At are Unix nanoseconds. At is positive. Start is 0 if unknown, and not after At.
	Start, At int64
}

// Input holds the parts of classic histograms in one request.
type Input struct {
	Samples []Sample
	// GaugeNames are the metric names that the sender has declared as gauge histograms.
	GaugeNames []string
}

// Event is something that an Assembler counts.
type Event uint8

// The events. All but the last two count scrapes of one histogram.
const (
	Complete   Event = iota // released with all its buckets
	Partial                 // released without some buckets
	Skipped                 // partial, and covered by a later scrape
	Incomplete              // discarded for lack of the +Inf bucket
	Invalid                 // discarded for counts that are fractional, negative or not ascending
	Gauge                   // discarded as a gauge histogram
	Evicted                 // an idle histogram was removed to make room
	Overflow                // a sample was dropped for lack of room
	Events                  // the number of events
)

// String returns the event in one word.
func (e Event) String() string {
	return [...]string{"complete", "partial", "skipped", "incomplete", "invalid", "gauge", "evicted", "overflow"}[e]
}

// Batch holds released scrapes. The caller commits the points, and then calls Finish.
type Batch struct {
	// Points are in ascending order of time for each histogram.
	Points []intake.Point
	// Heard holds the newest sample time of the siblings of new histograms, for
	// stream.NewSession.
	Heard map[stream.Key]int64
	// Events counts what has happened since the previous batch.
	Events [Events]uint64
	// SizeBytes is the estimated memory of the Assembler.
	SizeBytes int
	// Backlog says that samples of the input were not taken, because too many scrapes of
	// their histogram are waiting. The sender must repeat them later.
	Backlog bool

	histograms []*histogram
	groups     map[*group]bool // whose members are in Heard
}

// Assembler holds classic histograms while their samples arrive. The zero value is ready
// for use. It is safe for concurrent use.
type Assembler struct {
	// MaxBytes bounds the estimated memory of the histograms. Zero means DefaultMaxBytes.
	MaxBytes int

	mu         sync.Mutex // guards the fields below, and all histograms and groups
	histograms map[seriesID]*histogram
	groups     map[groupID]*group
	idle       list.List // histograms without scrapes, least recently used first
	busy       list.List // all others
	sizeBytes  int
	orphans    orphans
	gaugeNames map[string]time.Time // when each was last declared
	overflowed time.Time            // when a sample was last dropped
	events     [Events]uint64
	adds       uint64 // number of calls of Add
}

type seriesID struct {
	key     stream.Key
	replica uint64
}

func (s *Series) id() seriesID { return seriesID{s.Stream.Key, s.Replica} }

// Unknown returns the streams of those histograms of the input that are not in memory. The
// caller reads their checkpoints for Add.
func (a *Assembler) Unknown(in Input) []stream.Key {
	a.mu.Lock()
	defer a.mu.Unlock()
	var keys []stream.Key
	listed := make(map[stream.Key]bool)
	var last *Series
	for i := range in.Samples {
		s := &in.Samples[i]
		if s.Part != Bucket || s.Series == last {
			continue
		}
		last = s.Series
		if id := last.id(); a.histograms[id] == nil && !listed[id.key] {
			keys, listed[id.key] = append(keys, id.key), true
		}
	}
	return keys
}

// Add takes the samples of a request, and returns the scrapes of their histograms that are
// ready. stored holds the layout of each unknown stream that has a checkpoint.
func (a *Assembler) Add(in Input, stored map[stream.Key]stream.Layout, now time.Time) *Batch {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.declareGauges(in.GaugeNames, now)
	b := new(Batch)
	var touched []*histogram
	a.adds++
	// Buckets go first, because they show which sums belong to a histogram.
	for _, buckets := range []bool{true, false} {
		for i := range in.Samples {
			s := &in.Samples[i]
			if (s.Part == Bucket) != buckets {
				continue
			}
			if h := a.addSample(s, stored, b, now); h != nil && h.lastAdd != a.adds {
				touched, h.lastAdd = append(touched, h), a.adds
			}
		}
	}
	for _, h := range touched {
		a.collect(h, b, nil, now)
	}
	return a.seal(b)
}

// addSample returns the histogram of the sample, or nil if it has none.
func (a *Assembler) addSample(s *Sample, stored map[stream.Key]stream.Layout, b *Batch, now time.Time) *histogram {
	h := a.histograms[s.Series.id()]
	known := h != nil
	switch {
	case known:
		a.moveTo(&a.busy, h) // so that it is not evicted for its own sample
	case s.Part != Bucket:
		a.orphans.add(s)
		return nil
	case !a.makeRoom(a.openLimit()):
		a.overflow(now)
		return nil
	default:
		h = a.create(s, stored)
	}
	h.touched = now
	if s.Part == GaugeMark {
		h.gauge = true
		return h
	}
	limit := a.maxBytes()
	c := h.scrapeAt(s.At)
	opens := c == nil && s.At > h.released
	if opens && len(h.pending) >= maxPending {
		b.Backlog = true
		return h
	}
	if opens && known {
		limit = a.openLimit()
	}
	if !a.makeRoom(limit) || !h.add(s, now) {
		a.overflow(now)
		return h
	}
	if opens {
		if sum, ok := a.orphans.sum(s); ok {
			h.add(&sum, now)
		}
	}
	a.resize(h)
	return h
}

func (a *Assembler) create(s *Sample, stored map[stream.Key]stream.Layout) *histogram {
	if a.histograms == nil {
		a.histograms, a.groups = make(map[seriesID]*histogram), make(map[groupID]*group)
	}
	h := &histogram{Series: *s.Series, first: s.At, gauge: a.orphans.isGauge(s.Series)}
	layout, ok := stored[h.Stream.Key]
	if ok {
		h.expect(layout)
	}
	a.histograms[h.id()] = h
	a.join(h, ok && layout.Replica == h.Replica)
	a.moveTo(&a.busy, h)
	a.resize(h)
	return h
}

func (a *Assembler) declareGauges(names []string, now time.Time) {
	for _, name := range names {
		if a.gaugeNames == nil {
			a.gaugeNames = make(map[string]time.Time)
		}
		if _, known := a.gaugeNames[name]; known || len(a.gaugeNames) < maxGaugeNames {
			a.gaugeNames[name] = now
		}
	}
}

// Due returns the scrapes whose waiting time is over, and those whose commit has failed. It
// also removes idle histograms. Call it about once a second, and again while it returns
// points that are then committed.
func (a *Assembler) Due(now time.Time) *Batch {
	a.mu.Lock()
	defer a.mu.Unlock()
	b, s := new(Batch), a.findStalls()
	for e := a.busy.Front(); e != nil; {
		h := histogramOf(e)
		e = e.Next() // collect may move h to the other list
		a.collect(h, b, s, now)
	}
	for a.idle.Len() > 0 && now.Sub(histogramOf(a.idle.Front()).touched) >= idleTime {
		a.remove(histogramOf(a.idle.Front()))
	}
	for name, declared := range a.gaugeNames {
		if now.Sub(declared) >= idleTime {
			delete(a.gaugeNames, name)
		}
	}
	return a.seal(b)
}

// collect adds the ready scrapes of a histogram to a batch. A histogram is in one batch at a
// time, so that its points are committed in order.
func (a *Assembler) collect(h *histogram, b *Batch, s stalls, now time.Time) {
	h.advance(s, now, &a.events)
	if _, declared := a.gaugeNames[h.Metric.Name()]; !h.gauge && !declared {
		h.offerBaseline()
	} else if h.committing == 0 {
		a.events[Gauge] += uint64(len(h.ready))
		h.ready = nil
	}
	if len(h.ready) > 0 && h.committing == 0 && len(b.Points) < maxBatchPoints && !h.awaitsSiblings(now) {
		appeared := h.appeared(now.Sub(a.overflowed) < partialWait)
		for _, c := range h.ready {
			b.Points = intake.Append(b.Points, h.point(c, appeared))
		}
		if !h.committed {
			b.hear(h.group)
		}
		h.committing, b.histograms = len(h.ready), append(b.histograms, h)
	}
	a.settle(h)
}

func (a *Assembler) seal(b *Batch) *Batch {
	b.Events, b.SizeBytes, a.events = a.events, a.sizeBytes, [Events]uint64{}
	return b
}

// Finish ends the commit of a batch. With retry, its points are returned again by a later call.
func (a *Assembler) Finish(b *Batch, retry bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, h := range b.histograms {
		if a.histograms[h.id()] != h {
			continue // removed by Reset
		}
		if !retry {
			h.committed, h.group.started = h.committed || !h.ready[h.committing-1].provisional, true
			h.ready = dropFirst(h.ready, h.committing)
		}
		h.committing = 0
		a.settle(h)
	}
}

// Reset discards everything. A member calls it when it does not lead.
func (a *Assembler) Reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.histograms, a.groups, a.gaugeNames, a.orphans, a.sizeBytes = nil, nil, nil, orphans{}, 0
	a.idle.Init()
	a.busy.Init()
}
