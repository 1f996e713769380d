package stream

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// describeResult returns the number of new values or else the reason, and any confirmed values.
// A question mark follows values that no rate explains.
func describeResult(r Result) string {
	text := r.Reason().Code
	if r.NewValues != nil {
		text = fmt.Sprint(r.NewValues.Count())
	}
	if r.Confirmed != nil {
		text += fmt.Sprint("+", r.Confirmed.Values.Count())
	}
	if r.Confirmed != nil && r.Confirmed.IsUnexplained {
		text += "?"
	}
	return text
}

func countedValues(r Result) (n uint64) {
	if r.NewValues != nil {
		n = r.NewValues.Count()
	}
	if r.Confirmed != nil {
		n += r.Confirmed.Values.Count()
	}
	return n
}

// pointForms build a cumulative point without a start time, in each form that the rules serve.
var pointForms = map[string]func(seconds float64, counts ...uint64) Point{
	"native": func(seconds float64, counts ...uint64) Point { return scrapedBy(1, seconds, counts...) },
	"classic": func(seconds float64, counts ...uint64) Point {
		e := &sketch.Explicit{Edges: []float64{1, 2, 4}[:len(counts)-1], Counts: counts}
		return Point{At: at(seconds), Cumulative: true, Replica: 1, Classic: true, Explicit: e}
	},
	"otlp": func(seconds float64, counts ...uint64) Point {
		return Point{At: at(seconds), Cumulative: true, Histogram: withBinCounts(counts...)}
	},
}

// play sends a script of points, each written as seconds:total=result, or as seconds:end.
func (s *fakeStore) play(script string, form func(float64, ...uint64) Point) {
	s.t.Helper()
	for step := range strings.FieldsSeq(script) {
		var seconds float64
		var total uint64
		var want string
		if _, err := fmt.Sscanf(step, "%g:end", &seconds); err == nil {
			s.apply(scrapedIdentity("a"), endMarker(seconds))
			continue
		}
		if _, err := fmt.Sscanf(step, "%g:%d=%s", &seconds, &total, &want); err != nil {
			s.t.Fatalf("step %q: %v", step, err)
		}
		if got := describeResult(s.apply(scrapedIdentity("a"), form(seconds, total))); got != want {
			s.t.Errorf("Next(%d values at %g s) = %s, want %s", total, seconds, got, want)
		}
	}
}

func TestRules_AreTheSameForAllProtocols(t *testing.T) {
	const running, old = "0:50000=unknown_age 15:50100=100 ", "0:500000=unknown_age 15:500100=100 "
	for name, script := range map[string]string{
		"race":                running + "15.004:50099=count_fell 30:50200=100 45:60=60",
		"race at one time":    running + "15:50101=race 15:50099=race 30:50200=100",
		"race of few values":  "0:0=no_new_values 15:5=5 15.004:4=count_fell 30:9=4",
		"restart":             running + "30:60=60 15:50100=no_new_values 20:50150=late 45:160=100",
		"restart to zero":     running + "30:0=restart 45:5000=5000",
		"busy restart":        "0:9000000=unknown_age 15:9100000=100000 30:700000=700000",
		"restart in a gap":    running + "3600:20000=20000",
		"sparse restart":      "0:3=unknown_age 15:1=1 30:4=3 45:5=1 60:2=2",
		"crash loop":          running + "30:50=50 45:150=100 60:250=100 75:50=50 90:150=100 105:250=100 120:50=50",
		"higher traffic":      running + "30:20000=jump 45:40000=20000+20000 60:60000=20000",
		"restart into burst":  old + "30:20000=jump 45:20100=100+20000? 60:20200=100",
		"partial fall":        running + "30:20000=jump 45:20100=count_fell 60:20200=unclear_restart+200 75:20300=100",
		"higher by chance":    running + "30:25000=jump 45:50300=200 60:75000=jump 75:99700=24700+24700",
		"other process":       old + "30:200000=count_fell 45:200100=count_fell 60:200200=unclear_restart+200 75:200300=100",
		"and back much later": old + "30:200000=count_fell 60:200200=unclear_restart+200 700:200300=100 715:505000=jump 730:505100=100",
		"false zero":          running + "30:0=restart 45:50300=jump 60:50400=100",
		"false zero if idle":  running + "30:0=restart 45:50100=jump 60:50100=no_new_values",
		"values disappear":    running + "30:49900=count_fell 45:49900=count_fell 60:49900=unclear_restart",
		"older second sender": old + "22:200000=count_fell 30:500200=100 37:200100=count_fell 45:500300=100 52:200200=conflict",
		"old second sender":   running + "22:20000=jump 30:50200=100 37:20100=jump 45:50300=100 52:20200=conflict",
		"new second sender":   running + "22:60=60 30:50200=jump 37:160=conflict 45:50300=100",
		"small senders":       "0:900=unknown_age 15:910=10 22:100=jump 30:920=10 37:110=jump 45:930=10 52:120=conflict",
		"first sender ends":   old + "22:200000=count_fell 30:500200=100 37:200100=count_fell 45:500300=100 52:200200=conflict 160:200900=conflict 175:201000=unclear_restart+800",
		"two new senders":     "0:0=no_new_values 7:70=70 15:300=230 22:220=jump 30:600=300 37:370=jump 45:900=300",
		"loop at 7 s":         "0:0=no_new_values 7:70=70 14:300=230 21:220=jump 28:600=380+220 35:370=370",
		"loop without pause":  "0:0=no_new_values 15:70=70 30:300=230 37:220=jump 52:600=380+220 54:370=370",
		"steps at 5 s":        running + "20:70100=jump 25:9000=jump 30:29000=jump 35:49000=jump 45:89000=jump 60:149000=60000+109000",
		"dropped label":       "0:4000=unknown_age 0:30000=conflict 15:4050=conflict 15:30100=100 30:30200=100 30:4100=conflict",
		"small partial fall":  "0:220=unknown_age 30:212=count_fell 60:215=unclear_restart+3 90:221=6",
		"slow higher sender":  running + "20:49500=count_fell 50:49700=unclear_restart+200 75:50500=800 80:49900=count_fell 95:50600=100 110:50000=count_fell",
		"nanoseconds restart": "0:0=no_new_values 15:15000000000=implausible_rate 30:30000000000=implausible_rate 45:45000000000=implausible_rate 165:165000000000=implausible_rate 180:90000000=implausible_rate",
		"backfill":            running + "-600:100=late 0:50000=no_new_values 7:90000=conflict",
		"nanoseconds":         "0:0=no_new_values 15:15000000000=implausible_rate 80000:2000000000000=implausible_rate 80015:2000000000007=7",
	} {
		for formName, form := range pointForms {
			t.Run(name+"/"+formName, func(t *testing.T) { newFakeStore(t).play(script, form) })
		}
	}
}

func TestRules_HoldAJumpUntilTheNextScrape(t *testing.T) {
	const jump = "0:50000=unknown_age 15:50100=100 22:950100=jump 22:950100=no_new_values "
	newFakeStore(t).play(jump+"30:50200=conflict 37:950200=100 45:50300=conflict", pointForms["native"])
	for _, next := range []string{"45:950100=no_new_values+900000? 60:950200=100", "45:5=5+900000?"} {
		newFakeStore(t).play("0:50000=unknown_age 15:50100=100 30:950100=jump 30:950100=no_new_values "+next, pointForms["native"])
	}
	// A burst that is a small share of the total needs no explanation.
	newFakeStore(t).play("0:5000000=unknown_age 15:5000010=10 30:5100010=jump 45:5100020=10+100000", pointForms["native"])
	s := newFakeStore(t)
	s.play(jump, pointForms["classic"])
	r := s.apply(scrapedIdentity("a"), Point{At: at(37), Cumulative: true, Replica: 1, End: true})
	if countedValues(r) != 900000 || r.Confirmed.At != at(22) {
		t.Errorf("Next(end marker) confirms %+v, want 900000 values at the time of the jump", r.Confirmed)
	}
}

// The higher counter has been silent since its checkpoint, so the stream need not wait for it again.
func TestRules_FollowALowerCounterAtOnceAfterAMissedRefresh(t *testing.T) {
	newFakeStore(t).play("0:50000=unknown_age 15:50100=100 800:49900=count_fell 815:50000=unclear_restart+100 830:50100=100", pointForms["native"])
}

func TestRules_ResumeAfterAFallWithTheSameStartTime(t *testing.T) {
	newFakeStore(t).play("60:500=500 120:20=count_fell 180:30=unclear_restart+10 240:45=15",
		func(seconds float64, counts ...uint64) Point { return cumulativePoint(0, seconds, counts...) })
}

// Several long-running counters share one stream, at any offsets and intervals. Their history is
// much larger than their growth, so counting any history exceeds the bound.
func TestRules_NeverCountTheHistoryOfSharedCounters(t *testing.T) {
	type counter struct {
		bins                 [3]uint64
		offset, every, until int
		restartAt            int
	}
seeds:
	for seed := range uint64(testenv.Rounds(120, 600)) {
		random, s := rand.New(rand.NewPCG(seed, 0)), newFakeStore(t)
		form := pointForms[[]string{"native", "classic"}[seed%2]]
		counters := make([]counter, 2+random.IntN(3))
		for i, size := range random.Perm(len(counters)) {
			counters[i] = counter{offset: random.IntN(15) * random.IntN(2), every: 15, until: 100 + random.IntN(1500), restartAt: 100 + random.IntN(3000)}
			for b := range counters[i].bins {
				counters[i].bins[b] = (100_000 + random.Uint64N(50_000)) << (2 * size)
			}
		}
		var grown, counted uint64
		var log []string
		for now := range 1200 {
			for _, i := range random.Perm(len(counters)) {
				c := &counters[i]
				if now == c.restartAt {
					c.bins = [3]uint64{}
				}
				if now%c.every != c.offset || now > c.until {
					continue
				}
				n := random.Uint64N(50)
				c.bins[random.IntN(3)] += n
				r := s.apply(scrapedIdentity("a"), form(float64(now), c.bins[:]...))
				log = append(log, fmt.Sprint(now, ":", c.bins, "=", describeResult(r)))
				if grown, counted = grown+n, counted+countedValues(r); counted > grown {
					t.Errorf("seed %d: %d values are counted, want at most %d; last points: %v", seed, counted, grown, log[max(0, len(log)-12):])
					continue seeds
				}
			}
		}
	}
}

// A small first point may itself be held, and says nothing about the stream's rate.
func TestRules_HoldTheTotalOfASenderThatJoinsASmallStream(t *testing.T) {
	for name, script := range map[string]string{
		"after a rise": "0:100=unknown_age 15:200=100 22:90000=jump 30:300=conflict 37:90100=100",
		"at once":      "0:100=unknown_age 7:90000=jump 15:200=conflict 22:90100=100",
		"real burst":   "0:100=unknown_age 15:90100=jump 30:180100=90000+90000",
	} {
		for formName, form := range pointForms {
			t.Run(name+"/"+formName, func(t *testing.T) { newFakeStore(t).play(script, form) })
		}
	}
}

// In doubt, an unusual rise is left out. If the very next rise equals it, both were traffic.
func TestRules_LearnHigherTrafficInDoubt(t *testing.T) {
	const leftOut = "0:4000=unknown_age 0:30000=conflict 15:30100=100 30:40100=conflict "
	for name, script := range map[string]string{
		"equal rise at once": leftOut + "45:50100=10000 60:60100=10000",
		"equal rise later":   leftOut + "45:40200=100 60:50300=conflict",
		"other rise":         leftOut + "45:60100=conflict",
	} {
		for formName, form := range pointForms {
			t.Run(name+"/"+formName, func(t *testing.T) { newFakeStore(t).play(script, form) })
		}
	}
}

// Directly after its baseline, a stream has no rate that a large rise could contradict.
func TestRules_WarnOfAJumpUnlessItIsTheFirstRise(t *testing.T) {
	for script, want := range map[string]outcome.Effect{
		"0:50000=unknown_age":               outcome.Expected,
		"0:45000=unknown_age 15:50000=5000": outcome.Loss,
	} {
		s := newFakeStore(t)
		s.play(script, pointForms["native"])
		r := s.apply(scrapedIdentity("a"), scrapedBy(1, 30, 950_000))
		if got := r.Reason(); got.Code != ReasonJump.Code || got.Effect != want {
			t.Errorf("after %s, Next(950000 values) = %s, %v, want jump, %v", script, got.Code, got.Effect, want)
		}
	}
}
