package promql

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// exhaustiveSource reads all gaps and live spans, whatever the caller needs.
type exhaustiveSource struct{ *storage.DB }

func (s exhaustiveSource) QueryNumbers(ctx context.Context, q storage.WindowsQuery, n evaluate.Numbers) (storage.WindowsPart, error) {
	q.OnlyCutGaps, q.OnlyOneGap = false, false
	return s.DB.QueryNumbers(ctx, q, n)
}

func (s exhaustiveSource) LiveGroups(ctx context.Context, f storage.Filter, groupBy []string, byNode bool) ([]storage.LiveGroup, error) {
	f.LiveNeed = nil
	return s.DB.LiveGroups(ctx, f, groupBy, byNode)
}

// storeWithIrregularSenders returns jobs that begin and end at random times, with idle scrapes and gaps of any length.
func storeWithIrregularSenders(t *testing.T, rng *rand.Rand) *testStore {
	s := newStore(t, window.Tiers{
		{Width: window.TenSeconds, KeepNode: 7200, KeepFleet: 7200},
		{Width: window.Minute, KeepNode: 14400, KeepFleet: 14400},
		{Width: window.Hour},
	})
	s.advance(3000)

	for job := range 3 {
		interval := []int64{10, 30, 60}[rng.IntN(3)]
		begins, ends := rng.Int64N(1000), 2000+rng.Int64N(1500)
		silentFrom, silentFor := rng.Int64N(3000), 20+rng.Int64N(1<<rng.IntN(11))
		for series := range 4 {
			metric, node := fmt.Sprintf(`x{job="%d",route="%d"}`, job, series/2), fmt.Sprint("n", series%2)
			if rng.IntN(2) == 0 { // otherwise it shares the gap of the previous series
				silentFrom = rng.Int64N(3000)
			}

			for at := begin + begins; at < begin+ends; at += interval {
				switch {
				case at-interval < begin+silentFrom && begin+silentFrom <= at:
					s.addAfterGap(metric, node, at/10*10, at+silentFor, 1+99*rng.Float64(), 500)
					at += silentFor
				case at/400%3 == int64(job):
					s.add(metric, node, at)
				default:
					s.add(metric, node, at, 1+99*rng.Float64())
				}
			}
		}
	}

	// The data is then in the finest tier, in two tiers, or in coarse ones.
	s.advance([]int64{0, 5000, 10_000, 12_500}[rng.IntN(4)])
	if rng.IntN(2) == 0 {
		if err := s.db.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// Every point and note must be the same, to the bit, as if storage had read all gaps and live spans.
func TestScan_SkippingChangesNoResult(t *testing.T) {
	expressions := []string{
		`sum %[1]s (rate(x_count%[2]s))`,
		`sum %[1]s (irate(x_count%[2]s))`,
		`sum %[1]s (increase(x_sum%[2]s)) / sum %[1]s (increase(x_count%[2]s))`,
		`sum by (le, job) (increase(x_bucket%[2]s))`,
		`sum %[1]s (rate(x%[2]s))`,
		`histogram_quantile(0.99, sum %[1]s (rate(x%[2]s)))`,
		`histogram_quantile(0.5, sum %[1]s (rate(x%[2]s))) * histogram_count(sum %[1]s (rate(x%[2]s)))`,
		`histogram_quantile(0.9, sum %[1]s (irate(x%[2]s)))`,
		`histogram_stddev(sum %[1]s (rate(x%[2]s)))`,
		`histogram_avg(sum %[1]s (rate(x%[2]s)))`,
		`histogram_fraction(0, 50, sum %[1]s (rate(x%[2]s)))`,
		`max_over_time(sum %[1]s (rate(x_count%[2]s))[7m:45s])`,
		`count %[1]s (present_over_time(x%[2]s))`,
		`sum %[1]s (x_count%[3]s)`,
	}

	for seed := range uint64(testenv.Rounds(4, 40)) {
		rng := rand.New(rand.NewPCG(seed, 0))
		pick := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
		s := storeWithIrregularSenders(t, rng)

		for range 200 {
			matchers := "{" + pick("", "", `job="1",`, `route!="0",`, `instance="n1",`) + pick("", "", `dmt_bound="lower"`, `dmt_bound="upper"`) + "}"
			selector := matchers + pick("[500ms]", "[4s]", "[25s]", "[1m]", "[135s]", "[5m]", "[31m]") + pick("", "", " offset 77s")
			grouping := pick("", "by (job)", "by (job, route)", "by (instance)")
			expression := fmt.Sprintf(pick(expressions...), grouping, selector, matchers)

			from, step := rng.Int64N(3600), 1+rng.Int64N(700)
			at := graph(from, from+step*rng.Int64N(8), step)
			if rng.IntN(4) == 0 {
				at = instant(from)
			}

			describe := func(source Source) string {
				r, err := Evaluator{Source: source, Now: time.Unix(s.now, 0), Tiers: s.tiers}.Eval(t.Context(), expression, at)
				if err != nil {
					return err.Error()
				}
				series := matrixOf(r)
				texts := make([]string, len(series))
				for i := range series {
					texts[i] = series[i].String()
				}
				slices.Sort(texts)
				return fmt.Sprint(texts, r.HeatMaps, r.Warnings, r.Infos)
			}
			if got, want := describe(s.db), describe(exhaustiveSource{s.db}); got != want {
				t.Fatalf("seed %d: %s at %+v = %s, want %s", seed, expression, at, got, want)
			}
		}
	}
}

// BenchmarkGaps_QuantileGraph draws a p99 with windows that cut gaps. Without gaps, the same values are stored in the
// same buckets. In an outage, each series has one gap. Slow senders have one before each point.
func BenchmarkGaps_QuantileGraph(b *testing.B) {
	for _, c := range []struct {
		name                  string
		series, labelSets     int
		intervalSeconds, last int64
		isSilent              func(at int64) bool
	}{
		{"outage/label_sets=100", 10_000, 100, 60, 1800, func(at int64) bool { return 600 < at && at < 1200 }},
		{"outage/label_sets=10000", 10_000, 10_000, 60, 1800, func(at int64) bool { return 600 < at && at < 1200 }},
		{"slow_senders", 500, 500, 450, 86400, func(int64) bool { return false }},
	} {
		for _, hasGaps := range []bool{false, true} {
			b.Run(fmt.Sprintf("%s/gaps=%t", c.name, hasGaps), func(b *testing.B) {
				s := newStoreWithOptions(b, window.StandardTiers(), storage.Options{FlushEvery: 200 * time.Millisecond})
				for at, previous := int64(0), int64(0); at < c.last; at += c.intervalSeconds {
					if c.isSilent(at) {
						continue
					}
					for i := range c.series {
						node := i / 100
						s.add(fmt.Sprintf(`x{route="%d"}`, i%c.labelSets), fmt.Sprint("n", node), begin+at+int64(node%6*10), float64(1+i%97))
						if hasGaps && at-previous > livenessGapSeconds {
							s.pending.Deltas[i].GapSeconds = uint32(at - previous)
						}
					}
					s.advance(at - previous)
					previous = at
				}

				if err := s.db.Flush(b.Context()); err != nil {
					b.Fatal(err)
				}
				for s.db.Stats().UnbuiltTotals > 0 { // only the background flushes build them
					time.Sleep(50 * time.Millisecond)
				}

				began := testenv.CPUTime()
				for b.Loop() {
					s.mustEval(`histogram_quantile(0.99, sum(rate(x[5m])))`, graph(7, c.last, c.last/120))
				}
				b.ReportMetric(float64(testenv.CPUTime()-began)/float64(b.N), "cpu-ns/op")
			})
		}
	}
}
