package stream

import (
	"errors"
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// valueLedger tracks each individual value that one cluster has counted for a stream, to detect
// double counting.
type valueLedger struct {
	checkpoints   map[int64][]byte // by the start time in the stream's key, or 0
	countedValues map[string]bool
	countedTwice  string
	entries       []loggedWrite
}

// loggedWrite is one log entry of a stream: the checkpoint before and after, and the values
// counted.
type loggedWrite struct {
	key      int64
	from, to []byte
	values   []string
}

func newValueLedger() *valueLedger {
	return &valueLedger{checkpoints: make(map[int64][]byte), countedValues: make(map[string]bool)}
}

func (l *valueLedger) recordCounted(values []string) {
	for _, v := range values {
		if l.countedValues[v] {
			l.countedTwice = v
		}
		l.countedValues[v] = true
	}
}

// send applies a point of a process that has recorded total values so far.
func (l *valueLedger) send(t *rapid.T, p Point, process int, total uint64) {
	t.Helper()
	var key int64
	if p.Cumulative {
		key = p.Start
	}
	s, id := newFakeStore(t), scrapedIdentity("a")
	id.Group = 0
	from := l.checkpoints[key]
	s.values[id.Key] = from

	r := s.apply(id, p)
	if r.Invalid != nil || r.Confirmed != nil {
		t.Fatalf("Next(%+v) = %s, %v, want a valid point that confirms no held values", p, describeResult(r), r.Invalid)
	}
	l.checkpoints[key] = s.values[id.Key]
	if r.NewValues != nil {
		var values []string
		for n := total - r.NewValues.Count(); n < total; n++ {
			values = append(values, fmt.Sprintf("%d of process %d", n, process))
		}
		l.recordCounted(values)
		l.entries = append(l.entries, loggedWrite{key, from, l.checkpoints[key], values})
	}
}

// The cluster is restored to an older state, and the senders continue. After salvage, each value of
// the lost log is either counted once or reported as a conflict, whichever points arrive before or
// after the salvage.
func TestSalvage_CountsOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		kind := rapid.SampledFrom([]string{"delta", "cumulative", "scraped"}).Draw(t, "kind")
		explicit := rapid.Bool().Draw(t, "explicit")
		old, now := newValueLedger(), newValueLedger()
		process, total, reported := 0, uint64(0), uint64(0)
		clock := -7000.0
		start, last := clock, clock
		step := func(to ...*valueLedger) {
			if rapid.IntRange(0, 5).Draw(t, "restart") == 0 {
				process, total, reported = process+1, 0, 0
				start, last = clock, clock
			}
			total += rapid.Uint64Range(0, 3).Draw(t, "values")
			clock += rapid.SampledFrom([]float64{10, 10, 10, 700}).Draw(t, "interval")
			p := Point{Start: at(start), At: at(clock), Cumulative: true, Histogram: withBinCounts(total)}
			switch kind {
			case "delta":
				p = Point{Start: at(last), At: at(clock), Histogram: withBinCounts(total - reported)}
			case "scraped":
				// A scraped process reveals a restart only by its lower counts.
				p.Histogram = sketch.Exponential{Positive: []sketch.ExponentialBin{{Index: int32(process), Count: total}}}
				p.Start, p.Replica = 0, rapid.Uint64Range(a, b).Draw(t, "replica")
			}
			if explicit && kind != "delta" { // use a bucket edge that appears and disappears
				low := float64(process)
				p.Explicit = inBuckets(0, low, float64(total), low+1, 0).Explicit
				if rapid.Bool().Draw(t, "edge") {
					p.Explicit = inBuckets(0, low, float64(total), low+0.5, 0, low+1, 0).withSum(float64(total) * (low + 0.25)).Explicit
				}
			}
			last, reported = clock, total
			for _, l := range to {
				l.send(t, p, process, total)
			}
		}
		steps := rapid.IntRange(0, 8)
		for range steps.Draw(t, "before") {
			step(old, now)
		}
		for range steps.Draw(t, "forgotten") {
			step(old)
		}
		for range steps.Draw(t, "after") {
			step(now)
		}
		conflicting := make(map[string]bool)
		for _, e := range old.entries {
			next, verdict, err := Salvage(now.checkpoints[e.key], e.from, e.to)
			if err != nil {
				t.Fatal(err)
			}
			switch verdict {
			case Counted:
				now.recordCounted(e.values)
			case Conflict:
				for _, v := range e.values {
					conflicting[v] = true
				}
			}
			now.checkpoints[e.key] = next
		}
		for range steps.Draw(t, "later") {
			step(now)
		}
		if now.countedTwice != "" {
			t.Errorf("%s: value %s is counted twice", kind, now.countedTwice)
		}
		for v := range old.countedValues {
			if !now.countedValues[v] && !conflicting[v] {
				t.Errorf("%s: value %s is lost silently", kind, v)
			}
		}
	})
}

// wantSalvage checks the verdict of Salvage, and that a write counts only once. It returns the next checkpoint.
func wantSalvage(t *testing.T, name string, checkpoint, from, to []byte, want Verdict) []byte {
	t.Helper()
	next, got, err := Salvage(checkpoint, from, to)
	if got != want || err != nil {
		t.Errorf("%s: %s, %v, want %s", name, got, err, want)
	}
	if _, again, err := Salvage(next, from, to); got == Counted && (again != Repeated && again != Late || err != nil) {
		t.Errorf("%s: %s when it is salvaged again, %v", name, again, err)
	}
	return next
}

// The typical cases of salvage, in which a stopped member has writes that the cluster lacks.
func TestSalvage_Verdicts(t *testing.T) {
	delta := func(start, end float64) Point {
		return Point{Start: at(start), At: at(end), Histogram: withBinCounts(1)}
	}
	cumulative := func(start, end float64, n uint64) Point {
		return Point{Start: at(start), At: at(end), Cumulative: true, Histogram: withBinCounts(n)}
	}
	after := func(points ...Point) []byte { return checkpointAfter(t, points...) }
	f := func(name string, checkpoint, from, to []byte, want Verdict) {
		t.Helper()
		wantSalvage(t, name, checkpoint, from, to, want)
	}
	f("delta, and nothing since", after(delta(0, 10)), after(delta(0, 10)), after(delta(0, 20)), Counted)
	f("delta, and the sender went on", after(delta(0, 10), delta(20, 30)), after(delta(0, 10)), after(delta(0, 20)), Counted)
	f("delta, and it was counted", after(delta(0, 30)), after(delta(0, 10)), after(delta(0, 20)), Repeated)
	f("delta, of which a part was counted", after(delta(0, 15)), after(delta(0, 10)), after(delta(0, 20)), Conflict)
	f("delta, two of which one was counted", after(delta(0, 20)), after(delta(0, 10)), after(delta(0, 20), delta(25, 30)), Conflict)

	first := cumulative(-60, 0, 1)
	f("a process that ended", after(first), after(first), after(first, cumulative(-60, 10, 3)), Counted)
	f("a process that went on", after(first, cumulative(-60, 20, 4)), after(first), after(first, cumulative(-60, 10, 3)), Late)
	f("a process that began meanwhile and ended", nil, nil, after(first), Counted)
	f("a process that began meanwhile and went on", after(cumulative(-6000, 20, 4)), nil, after(cumulative(-6000, -5990, 3), cumulative(-6000, 0, 4)), Conflict)
	unknown := func(end float64, n uint64) Point {
		return Point{At: at(end), Cumulative: true, Histogram: withBinCounts(n)}
	}
	f("a new process of which only this point came again", after(unknown(-90, 1)), after(unknown(-100, 3)), after(unknown(-100, 3), unknown(-90, 1)), Conflict)

	scraped := scrapedBy(a, -100, 1)
	f("scraped, and nothing since", after(scraped), after(scraped), after(scraped, scrapedBy(a, -90, 3)), Counted)
	f("scraped, and it went on", after(scraped, scrapedBy(a, -80, 3)), after(scraped), after(scraped, scrapedBy(a, -90, 3)), Late)
	f("scraped, and the process started again", after(scraped, scrapedBy(a, -80, 0, 3)), after(scraped), after(scraped, scrapedBy(a, -90, 3)), Conflict)
	again := scrapedBy(a, -90, 0, 3)
	f("scraped, and only the first point of a new process came again", after(again), after(scraped), after(scraped, again), Conflict)

	if _, _, err := Salvage(after(scraped), after(first), after(delta(0, 10))); !errors.Is(err, ErrCorrupt) {
		t.Errorf("checkpoints of different kinds: %v", err)
	}
}

// A backup holds a jump of 900,000 values, which the lost log has confirmed. Any leader of the restored cluster may
// settle it too.
func TestSalvage_CountsHeldValuesOnce(t *testing.T) {
	recheck := func(seconds float64) Point {
		return Point{At: at(seconds), Cumulative: true, Replica: 1, Recheck: true}
	}
	afterJump := func(points ...Point) []byte {
		s := newFakeStore(t)
		s.play("0:5000000=unknown_age 15:5000100=100 30:5900100=jump", pointForms["native"])
		for _, p := range points {
			s.apply(scrapedIdentity("a"), p)
		}
		return s.values[scrapedIdentity("a").Key]
	}
	holding, settled := afterJump(), afterJump(recheck(30))
	nextScrape := afterJump(scrapedBy(1, 45, 5_900_200))

	wantSalvage(t, "still held", holding, holding, nextScrape, Counted)
	wantSalvage(t, "settled in both", settled, holding, settled, Repeated)
	wantSalvage(t, "settled after the restore", settled, holding, nextScrape, Conflict)

	// A fast scrape adds values, and leaves the jump held.
	fast := scrapedBy(1, 31, 5_900_110)
	next := wantSalvage(t, "fast scrape", holding, holding, afterJump(fast), Counted)
	if got := HoldingOf(next); got != HoldsForSilence {
		t.Errorf("HoldingOf(checkpoint after a fast scrape) = %d, want HoldsForSilence", got)
	}
	wantSalvage(t, "silence after a fast scrape", next, afterJump(fast), afterJump(fast, recheck(30)), Counted)
}

// The lost log has begun and settled a hold that the restored cluster has never had.
func TestSalvage_CarriesHeldValuesWithoutTheirNames(t *testing.T) {
	s, id := newFakeStore(t), scrapedIdentity("a")
	s.play("0:5000000=unknown_age", pointForms["native"])
	backup := s.values[id.Key]
	s.play("15:5000100=100 30:5900100=jump", pointForms["native"])
	holding := s.values[id.Key]
	s.apply(id, Point{At: at(30), Cumulative: true, Replica: 1, Recheck: true})

	next := wantSalvage(t, "jump", backup, backup, holding, Counted)
	if got := HoldingOf(next); got != HoldsNothing {
		t.Errorf("HoldingOf(salvaged checkpoint) = %d, want no names", got)
	}
	wantSalvage(t, "silence", next, holding, s.values[id.Key], Counted)
}
