package stream

import (
	"flag"
	"fmt"
	"hash/crc32"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/ingest/outcome"
	"github.com/distributed-median-tracker/dmt/internal/stream/streamtest"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var historySeeds = flag.Uint64("dmt.histories", 60, "number of histories of each kind of sender")

// sampleForm is a protocol by which samples arrive.
type sampleForm struct {
	name                           string
	isScraped, isClassic, hasStart bool
}

var sampleForms = []sampleForm{
	{name: "classic", isScraped: true, isClassic: true},
	{name: "native", isScraped: true},
	{name: "OTLP without start times"},
	{name: "OTLP", hasStart: true},
}

func (f sampleForm) toPoint(s streamtest.Sample) (Identity, Point) {
	id := scrapedIdentity(s.Route)
	p := Point{At: at(0) + int64(s.At), Cumulative: true, Classic: f.isClassic, End: s.IsStale}
	if f.isScraped {
		p.Replica = 1
	}
	if f.hasStart {
		p.Start = at(0) + int64(s.Start)
		process := crc32.ChecksumIEEE(fmt.Append(nil, s.Start))
		id = scrapedIdentity(fmt.Sprintf("%.1s%x", s.Route, process)) // a key has only eight bytes for the series
		id.Group = process
	}

	if f.isClassic {
		p.Explicit = &sketch.Explicit{Edges: []float64{2, 4, 8, 16, 32, 64, 128}, Counts: s.Bins[:], Sum: &s.Sum}
	} else {
		p.Histogram = withBinCounts(s.Bins[:]...)
		p.Histogram.Sum = &s.Sum
	}
	return id, p
}

// ingestion sends a history to a store, and records the results.
type ingestion struct {
	store     *fakeStore
	newValues map[sampleID]uint64
	latestAt  map[string]int64 // time of the newest applied point of each route

	counted uint64
	// misdated is the number of values that were stored at another scrape than their own, spread
	// over half an hour or more, or still missing after the following scrape.
	misdated   uint64
	restarts   int
	hasProblem bool // a lasting outcome tells the user of a doubt
	log        []string
}

type sampleID struct {
	route string
	at    int64
}

// ingest sends a history. At the end, it rechecks the held points as the leader does.
func ingest(t *testing.T, h streamtest.History, form sampleForm) *ingestion {
	in := &ingestion{store: newFormat7Store(t), newValues: make(map[sampleID]uint64), latestAt: make(map[string]int64)}
	heldSamples := make(map[Key]streamtest.Sample)
	for _, s := range h {
		if s.IsStale && !form.isScraped {
			continue
		}

		id, p := form.toPoint(s)
		in.newValues[sampleID{s.Route, p.At}] = s.NewValues
		r := in.apply(s.Route, id, p)
		in.latestAt[s.Route] = p.At
		if r.IsHeld {
			heldSamples[id.Key] = s
		}
		in.log = append(in.log, fmt.Sprintf("%g:%.1s:%d=%s", s.At.Seconds(), s.Route, s.Bins.Total(), describeResult(r)))
	}

	for _, s := range heldSamples {
		id, p := form.toPoint(s)
		in.apply(s.Route, id, Point{At: p.At, Cumulative: true, Replica: p.Replica, Recheck: true})
	}
	return in
}

func (in *ingestion) apply(route string, id Identity, p Point) Result {
	r := in.store.apply(id, p)
	if r.NewValues != nil {
		in.count(sampleID{route, p.At}, r.Since, r.NewValues.Count())
	}
	if c := r.Confirmed; c != nil {
		in.count(sampleID{route, c.At}, c.Since, c.Values.Count())
		in.hasProblem = in.hasProblem || c.IsUnexplained
	}

	if r.FromZero {
		in.restarts++
	}
	if !r.IsHeld && r.Reason().Effect != outcome.Expected {
		in.hasProblem = true
	}
	return r
}

func (in *ingestion) count(sample sampleID, since int64, n uint64) {
	in.counted += n

	isSpread := since != 0 && sample.at-since >= int64(30*time.Minute)
	if isSpread || sample.at < in.latestAt[sample.route] {
		in.misdated += n
	} else {
		in.misdated += n - min(n, in.newValues[sample])
	}
}

// forEachHistory calls check for the histories of each kind. The protocols take turns.
func forEachHistory(t *testing.T, kinds []streamtest.Kind, forms []sampleForm, check func(streamtest.History, sampleForm, *ingestion) error) {
	for _, kind := range kinds {
		t.Run(kind.Name, func(t *testing.T) {
			defer func() {
			}()
			for seed := range *historySeeds {
				h, form := kind.History(seed), forms[seed%uint64(len(forms))]
				in := ingest(t, h, form)
				if err := check(h, form, in); err != nil {
					t.Errorf("seed %d, %s: %v; points: %v", seed, form.name, err, in.log)
				}
			}
		})
	}
}

func TestBounds_HonestSenderIsCountedLikeInPrometheus(t *testing.T) {
	forEachHistory(t, streamtest.Honest, sampleForms, func(h streamtest.History, form sampleForm, in *ingestion) error {
		least, most := h.ByResetRule(form.isClassic)*99/100, h.NewValues()
		if in.counted < least || in.counted > most {
			return fmt.Errorf("%d values are counted, want %d to %d", in.counted, least, most)
		}
		if in.misdated > in.counted/100 {
			return fmt.Errorf("%d of %d values are counted at the wrong time, want at most 1 %%", in.misdated, in.counted)
		}
		return nil
	})
}

func TestBounds_OldValuesAreNotCounted(t *testing.T) {
	forEachHistory(t, streamtest.Misconfigured, sampleForms[:3], func(h streamtest.History, _ sampleForm, in *ingestion) error {
		if most := h.NewValues(); in.counted > most {
			return fmt.Errorf("%d values are counted, want at most %d", in.counted, most)
		}
		return nil
	})
}

func TestBounds_AmbiguousSenderIsReported(t *testing.T) {
	forEachHistory(t, streamtest.Ambiguous, sampleForms[:3], func(h streamtest.History, _ sampleForm, in *ingestion) error {
		if most := max(h.ByResetRule(false), h.NewValues()); in.counted > most {
			return fmt.Errorf("%d values are counted, want at most the %d of Prometheus", in.counted, most)
		}
		// The leader reports the fourth restart in a row.
		if in.counted > h.NewValues() && !in.hasProblem && in.restarts < 4 {
			return fmt.Errorf("%d of %d values are counted, and no outcome says so", in.counted, h.NewValues())
		}
		return nil
	})
}

// A pair that is never noticed counts up to fifty times its values in these 30 minutes.
func TestBounds_PairOfNewProcessesIsNoticed(t *testing.T) {
	forEachHistory(t, streamtest.Ambiguous[:1], sampleForms[:3], func(h streamtest.History, _ sampleForm, in *ingestion) error {
		if most := 12 * h.NewValues(); in.counted > most {
			return fmt.Errorf("%d values are counted, want at most %d", in.counted, most)
		}
		return nil
	})
}
