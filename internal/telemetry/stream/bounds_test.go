package stream

import (
	"flag"
	"fmt"
	"hash/crc32"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream/streamtest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const defaultHistories = 60

var (
	historySeeds = flag.Uint64("dmt.histories", defaultHistories, "number of histories of each kind of sender")
	firstHistory = flag.Uint64("dmt.first-history", 0, "seed of the first of these histories")
)

// hasOtherSeeds reports whether flags select other histories than those of the committed scoreboard.
func hasOtherSeeds() bool { return *firstHistory != 0 || *historySeeds != defaultHistories }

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
	id := scrapedIdentity(s.Name + s.Route)
	p := Point{At: at(0) + int64(s.At), Cumulative: true, Classic: f.isClassic, End: s.IsStale}
	if f.isScraped {
		p.Replica = 1
	}
	if f.hasStart {
		p.Start = at(0) + int64(s.Start)
		process := crc32.ChecksumIEEE(fmt.Append(nil, s.Start))
		id.Key = scrapedIdentity(fmt.Sprintf("%.1s%x", strings.ToUpper(s.Name)+s.Route, process)).Key // a key has only eight bytes for the series
		id.Group = process
		id.BareFamily = 1 // the sender has an instance ID
	}
	if s.Name != "" {
		id.Group++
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
	monitor   Monitor
	since     int64 // earlier values are not added up
	newValues map[sampleID]uint64
	latestAt  map[string]int64 // time of the newest applied point of each route
	held      map[Key]heldSample
	// previousScrape holds, for each scrape, the time up to which the sender's past is known.
	previousScrape map[int64]int64

	counted uint64
	// largestAtStart is the most values that one sample of the first 15 s has added.
	largestAtStart uint64
	// misdated is the number of values that were stored at another scrape than their own, spread
	// over half an hour that the scrapes rule out, or still missing after the following scrape.
	misdated   uint64
	hasProblem bool // a lasting outcome tells the user of a doubt
	log        []string
}

type sampleID struct {
	route string
	at    int64
}

// heldSample is a sample whose outcome is retracted once its values are confirmed.
type heldSample struct {
	streamtest.Sample
	reason          outcome.Reason
	keepsRestarting bool
}

// ingest sends a history, and adds up the values from a time on. At the end, it rechecks the held
// points as the leader does.
func ingest(t *testing.T, h streamtest.History, form sampleForm, since time.Duration) *ingestion {
	in := &ingestion{
		store:     newFakeStore(t),
		since:     at(0) + int64(since),
		newValues: make(map[sampleID]uint64),
		latestAt:  make(map[string]int64),
		held:      make(map[Key]heldSample),

		previousScrape: make(map[int64]int64),
	}
	in.store.hasArrived = in.monitor.HasArrived
	in.store.downSince = in.monitor.DownSince

	var lastScrape int64
	for _, s := range h {
		if s.IsStale && !form.isScraped {
			continue
		}

		id, p := form.toPoint(s)
		in.monitor.RecordArrival(&id, &p)
		if !s.IsStale && p.At > lastScrape {
			in.monitor.RecordScrapes(Source{id.Sender.ID, p.Replica}, p.At, p.At)
			in.previousScrape[p.At] = max(lastScrape, p.Start)
			lastScrape = p.At
		}
		if s.Name != "" {
			in.store.apply(id, p)
			continue
		}

		in.newValues[sampleID{s.Route, p.At}] = s.NewValues
		r := in.apply(s, id, p)
		in.latestAt[s.Route] = p.At
		if testing.Verbose() {
			in.log = append(in.log, fmt.Sprintf("%g:%.1s:%d(%d new)=%s", s.At.Seconds(), s.Route, s.Bins.Total(), s.NewValues, describeResult(r)))
		}
	}

	for _, held := range in.held {
		id, p := form.toPoint(held.Sample)
		in.apply(held.Sample, id, Point{At: p.At, Cumulative: true, Replica: p.Replica, Recheck: true})
	}
	for _, held := range in.held {
		in.list(held.reason)
	}
	return in
}

func (in *ingestion) apply(s streamtest.Sample, id Identity, p Point) Result {
	r := in.store.apply(id, p)
	if r.NewValues != nil {
		in.count(sampleID{s.Route, p.At}, r.Since, r.NewValues.Count())
	}

	if c := r.Confirmed; c != nil {
		in.count(sampleID{s.Route, c.At}, c.Since, c.Values.Count())
		in.list(in.monitor.ObserveConfirmation(id.Key, c.Values.Count(), c.IsUnexplained, in.held[id.Key].keepsRestarting))
		delete(in.held, id.Key)
	}

	if p.End || p.Recheck {
		return r
	}
	reason, keepsRestarting := in.monitor.Observe(&id, &p, r.Observation())
	if r.IsHeld {
		in.held[id.Key] = heldSample{s, reason, keepsRestarting}
	} else {
		in.list(reason)
	}
	return r
}

func (in *ingestion) list(reason outcome.Reason) {
	in.hasProblem = in.hasProblem || reason.Effect != outcome.Expected
}

func (in *ingestion) count(sample sampleID, since int64, n uint64) {
	if sample.at < in.since {
		return
	}
	in.counted += n
	if sample.at < at(15) {
		in.largestAtStart = max(in.largestAtStart, n)
	}

	isSpread := since != 0 && in.previousScrape[sample.at]-since >= int64(30*time.Minute)
	if isSpread || sample.at < in.latestAt[sample.route] {
		in.misdated += n
	} else {
		in.misdated += n - min(n, in.newValues[sample])
	}
}

// forEachHistory calls check for the histories of each kind. The protocols take turns.
func forEachHistory(t *testing.T, kinds []streamtest.Kind, forms []sampleForm, check func(streamtest.History, sampleForm, *ingestion) error) {
	histories := uint64(testenv.Rounds(12, defaultHistories))
	if hasOtherSeeds() {
		histories = *historySeeds
	}

	for _, kind := range kinds {
		t.Run(kind.Name, func(t *testing.T) {
			for i := range histories {
				seed := *firstHistory + i
				h, form := kind.History(seed), forms[seed%uint64(len(forms))]
				in := ingest(t, h, form, 0)
				if err := check(h, form, in); err != nil {
					t.Errorf("seed %d, %s: %v; points: %v", seed, form.name, err, in.log)
				}
			}
		})
	}
}

func TestBounds_HonestSenderIsCountedLikeInPrometheus(t *testing.T) {
	testenv.Long(t)
	forEachHistory(t, streamtest.Honest, sampleForms, func(h streamtest.History, form sampleForm, in *ingestion) error {
		least, most := h.LeastCount(form.isClassic), h.NewValues()
		if in.counted < least || in.counted > most {
			return fmt.Errorf("%d values are counted, want %d to %d", in.counted, least, most)
		}

		// A fall that may be partial takes up to two scrapes to decide.
		tolerated := in.counted / 100
		measured := h.Measured()
		for i, s := range measured[1:] {
			if measured[i].MayBePartial {
				tolerated += measured[i].NewValues + s.NewValues
			}
		}
		if in.misdated > tolerated {
			return fmt.Errorf("%d of %d values are counted at the wrong time, want at most 1 %%", in.misdated, in.counted)
		}
		return nil
	})
}

// The first points of three or more processes can pass as a restart into a burst, as docs/counts.md
// states. That must be rare, count only one of their totals, and be reported.
func TestBounds_OldValuesAreNotCounted(t *testing.T) {
	var crowded, overcounted int // histories with that many processes
	forEachHistory(t, streamtest.Misconfigured, sampleForms[:3], func(h streamtest.History, _ sampleForm, in *ingestion) error {
		most := h.NewValues()
		if countFirstProcesses(h) >= 3 && in.hasProblem {
			crowded++
			if in.counted > most {
				overcounted++
				most += in.largestAtStart
			}
		}

		if in.counted > most {
			return fmt.Errorf("%d values are counted, want at most %d", in.counted, most)
		}
		return nil
	})

	if most := 2 + crowded/100; overcounted > most {
		t.Errorf("%d of %d histories with three or more processes count an old total, want at most %d", overcounted, crowded, most)
	}
}

// countFirstProcesses returns the number of processes with a sample in the first 15 s.
func countFirstProcesses(h streamtest.History) int {
	starts := make(map[time.Duration]bool)
	for _, s := range h {
		if s.At < 15*time.Second {
			starts[s.Start] = true
		}
	}
	return len(starts)
}

func TestBounds_AmbiguousSenderIsReported(t *testing.T) {
	forEachHistory(t, streamtest.Ambiguous, sampleForms[:3], func(h streamtest.History, _ sampleForm, in *ingestion) error {
		if most := max(h.ByResetRule(false), h.NewValues()); in.counted > most {
			return fmt.Errorf("%d values are counted, want at most the %d of Prometheus", in.counted, most)
		}
		if in.counted > h.NewValues() && !in.hasProblem {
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
