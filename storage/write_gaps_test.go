package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

func gapDelta(metric, node string, from, to int64) Delta {
	d := newDelta(metric, node, to-10, 1)
	d.GapSeconds = uint32(to - from)
	return d
}

func (db *liveDB) gap(metric, node string, from, to int64) {
	db.apply(marked(0, 0, Marked{Deltas: []Delta{gapDelta(metric, node, from, to)}}))
}

// queryGaps returns the gaps of the name m in a span, and the number of values in them and in the span.
func (db *liveDB) queryGaps(span window.Span) (text string, inGaps, inSpan uint64) {
	db.t.Helper()
	q := WindowsQuery{Name: "m", Windows: []window.Span{span}, OnGap: func(r *window.Result) error {
		text, inGaps = text+fmt.Sprintf("%d-%d:%d ", r.Span.From, r.Span.To, r.Count), inGaps+r.Count
		return nil
	}}
	err := db.QueryWindows(ctx, q, func(p WindowsPart) error {
		inSpan += p.Count()
		return nil
	})
	if err != nil && !errors.Is(err, window.ErrUnknownMetric) {
		db.t.Fatal(err)
	}
	return strings.TrimSpace(text), inGaps, inSpan
}

func (db *liveDB) wantGaps(from, to int64, want string) {
	db.t.Helper()
	db.checkAcrossRestart(func() {
		db.t.Helper()
		if got, _, _ := db.queryGaps(spanOf(from, to)); got != want {
			db.t.Errorf("gaps in %d-%d = %q, want %q", from, to, got, want)
		}
	})
}

func TestGaps_AreFoundUntilTheyExpire(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.Tiers{
		{Width: window.TenSeconds, KeepNode: 3600, KeepFleet: 3600}, {Width: window.TenMinutes, KeepNode: 14400, KeepFleet: 14400},
	})
	db.gap(`m{a="1"}`, "x", 100, 400)
	db.gap(`m{a="1"}`, "x", 100, 400)
	db.gap(`m{a="2"}`, "y", 200, 900)
	db.gap("other", "x", 100, 400)
	db.wantGaps(250, 260, "100-400:2 200-900:1")
	db.wantGaps(400, 410, "200-900:1")
	db.wantGaps(900, 990, "")
	db.wantGaps(10, 100, "")
	db.wait(7200)
	db.wantGaps(10, 990, "200-900:1")
	db.wait(14400)
	db.wantGaps(10, 990, "")
	if db.flusher.state.gapRowCount != 0 {
		t.Errorf("%d gap rows are left, want 0", db.flusher.state.gapRowCount)
	}
}

// Every value has a gap here, so the gap rows must always hold as many values as the metric.
func TestGaps_FollowDeletesAndQuarantines(t *testing.T) {
	for seed := range uint64(8) {
		rng := rand.New(rand.NewPCG(seed, 0))
		eager, lazy := newLiveDB(t, ClusterFormat7, window.ForeverTiers()), newLiveDB(t, ClusterFormat7, window.ForeverTiers())
		for step := range 60 {
			metric, node, at := fmt.Sprintf(`m{a="%d"}`, rng.IntN(2)), fmt.Sprint("n", rng.IntN(2)), 500+10*rng.Int64N(4)
			d := Deletion{Metric: metric, Nodes: []string{node}[:rng.IntN(2)], Span: []window.Span{allTime, spanOf(at-10, at+10)}[rng.IntN(2)]}
			e := marked(0, 0, Marked{Deltas: []Delta{gapDelta(metric, node, 100, at), gapDelta(metric, node, 200, at)}})
			switch n := rng.IntN(9); n {
			case 0:
				e = &Entry{Kind: KindDelete, Deletion: &d}
			case 1, 2, 3:
				e = &Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: d, Release: n > 1, Reason: "test"}}
			}
			eager.apply(e)
			lazy.apply(e)
			if text, got, want := eager.queryGaps(spanOf(10, 990)); got != want {
				t.Fatalf("seed %d, step %d: gaps = %s, want %d values", seed, step, text, want)
			}
			mustFlush(t, eager.DB)
			if step%20 == 19 {
				eager.restart()
				if hashOf(t, eager.DB) != hashOf(t, lazy.DB) {
					t.Fatalf("seed %d, step %d: the hash depends on the flushes", seed, step)
				}
			}
		}
	}
}

func TestGaps_AreHashedAndVerified(t *testing.T) {
	a, b := newLiveDB(t, ClusterFormat7, window.ForeverTiers()), newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	a.gap("m", "x", 100, 400)
	b.gap("m", "x", 110, 400)
	if hashOf(t, a.DB) == hashOf(t, b.DB) {
		t.Error("different gaps have the same hash")
	}
	mustFlush(t, a.DB)
	err := a.file.Update(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte(rows.TableGaps)).Delete(rows.Gap{Span: spanOf(100, 400)}.Key())
	})
	if err := errors.Join(err, a.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := VerifyFile(a.path); !errors.As(err, new(*DamagedError)) {
		t.Errorf("VerifyFile without a gap row = %v, want a *DamagedError", err)
	}
}

var testPaces = map[string]metricstream.Pace{
	"fast": metricstream.Pace{}.Add(time.Minute).Add(time.Minute).Add(time.Minute),
	"only": {OwnsSeries: true},
}

func TestPace_AgreesWithTheLiveSpans(t *testing.T) {
	if want := maxLiveGapSeconds * time.Second; metricstream.MaxShortInterval != want {
		t.Errorf("MaxShortInterval = %v, want %v", metricstream.MaxShortInterval, want)
	}
}

func TestConfirmGaps_KeepsOnlyUnusualSilences(t *testing.T) {
	for _, c := range []struct {
		name, history   string // v is a value, r a report and e an end; the stream may be fast, or the only one of its series
		since, at, want int64  // want is the start of the gap, or 0
	}{
		{"an hour", "v100 v110", 115, 3700, 115},
		{"three minutes", "v100 v110", 115, 290, 115},
		{"two minutes", "v100 v110", 115, 230, 0},
		{"idle, then a burst", "v100 r200 r300 r400", 105, 450, 0},
		{"idle, then silent", "v100 r200 r300", 105, 900, 300},
		{"silent, then idle", "v100 v110 r400", 115, 450, 0},
		{"stale marker", "v100 v160 e220", 165, 900, 165},
		{"idle, then a stale marker", "v100 r200 r300 r400 e440", 105, 900, 290},
		{"only one point", "r100", 105, 3700, 105},
		{"second point of a slow sender", "r100", 105, 400, 0},
		{"slow sender", "v100 v1000 v1900", 1905, 2800, 0},
		{"idle slow sender", "v100 v400 r700", 405, 1000, 0},
		{"slow sender misses a point", "v100 v400 v700", 705, 1300, 705},
		{"one point between two gaps", "v100 v110 v1000", 1005, 1900, 1005},
		{"two short runs between gaps", "v100 v200 v300 v600 v640 v7000 v7070", 7075, 7490, 7075},
		{"two slow streams", "v100 v140 v700 v740 v1300 v1340", 1305, 1900, 0},
		{"crashing scraper", "fast v100 v190 v700 v790 v1300 v1390", 1395, 1900, 1395},
		{"crashing scraper, second stream", "fast v100 v190 v700 v790 v1300 v1390 v1900", 1395, 1910, 1395},
		{"crashing scraper, idle at last", "fast v100 v190 v700 v790 v1300 v1340 r1390", 1345, 1900, 1390},
		{"slow streams trade places", "v100 v190 v700 v790 v1300 v1390", 1395, 1900, 0},
		{"slow streams trade places after a long run", "v100 v200 v300 v700 v790 v1300 v1390 v1900 v1990", 1995, 2500, 0},
		{"crashing scraper with brief runs", "only v100 v200 v300 v700 v720 v1300 v1320 v1900 v1920", 1925, 2500, 1925},
		{"unpunctual slow streams", "v100 v120 v700 v720 v1300 v1320 v1900 v1920", 1925, 2500, 0},
		{"unpunctual slow streams with joined spans", "v100 v300 v500 v700 v900 v1100 v1300 v1500 v1700 v1900 v2100 v2300 v2500 " +
			"v2700 v2900 v3100 v3300 v3320 v3500 v3520 v3700 v3720", 3725, 3900, 0},
		{"slow sender at the edge of a bucket", "v100 v400 v700", 710, 1000, 0},
		{"a fast series turns into slow streams", "v100 v200 v300 v700 v720 v1300 v1320 v1800 v1820", 1805, 2350, 0},
		{"the first of two distant slow streams ends", "fast v100 v190 v700 v790 v1300 v1390", 1395, 1990, 0},
		{"slow sender restarts", "fast v100 v400 v700 v750", 755, 1050, 0},
		{"slow sender restarts twice", "only v100 v400 v700 v750 v1050 v1120", 1125, 1420, 0},
		{"the first of two slow streams ends", "v100 v140 v700 v740 v1300 v1340", 1345, 1940, 0},
		{"the second of two slow streams is idle", "v100 v140 v700 v740 v1300 r1340", 1305, 1900, 0},
		{"two slow streams are late", "v100 v140 v700 v740 v1300 v1340", 1305, 1990, 0},
		{"a late slow stream keeps its place in the runs", "fast v100 v140 v700 v740 v1300 v1340", 1305, 1990, 0},
		{"the same from the edge of a bucket", "fast v100 v140 v700 v740 v1300 v1340", 1310, 1990, 0},
		{"two jobs with start times", "fast v100 v140 v700 v740 v1300 v1340", 1700, 1900, 0},
		{"flapping target", "v100 e110 v500 e510 v900 e910", 905, 1300, 905},
		{"another stream returned first", "v100 v110 v400", 115, 410, 115},
		{"another stream stayed", "v100 v250 v400 v550 v700 v850", 105, 900, 105},
		{"unknown series", "", 105, 3700, 105},
		{"unknown series, after three minutes", "", 115, 290, 115},
	} {
		for _, where := range []string{"request", "head", "file"} {
			want := c.at + 10 - c.want
			if c.want == 0 {
				want = 0
			}
			db := newLiveDB(t, latestClusterFormat, window.ForeverTiers())
			var m Marked
			var pace metricstream.Pace
			for event := range strings.FieldsSeq(c.history) {
				if known, ok := testPaces[event]; ok {
					pace = known
					continue
				}

				var at int64
				if _, err := fmt.Sscan(event[1:], &at); err != nil {
					t.Fatal(err)
				}
				if event[0] == 'v' {
					m.Deltas = append(m.Deltas, newDelta("m", "n", at, 1))
				} else {
					m.Reports = append(m.Reports, SeriesReport{"m", "n", at, event[0] == 'e'})
				}
				if where != "request" {
					db.apply(marked(0, 0, m))
					m = Marked{}
				}
			}
			if where == "file" {
				db.wait(7200)
				db.restart()
			}
			m.Deltas = append(m.Deltas, gapDelta("m", "n", c.since, c.at+10))
			err := db.ConfirmGaps(ctx, []Marked{m}, []metricstream.Pace{pace})
			if got := m.Deltas[len(m.Deltas)-1].GapSeconds; err != nil || int64(got) != want {
				t.Errorf("%s, in %s: GapSeconds = %d, %v, want %d", c.name, where, got, err, want)
			}
			if err := db.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestGaps_OmitsWhatTheCallerDoesNotNeed(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.gap(`m{a="1"}`, "n", 100, 700)
	db.gap(`m{a="2"}`, "n", 100, 700)

	f := func(w window.Span, innerWindows, onlyOne bool, want uint64) {
		t.Helper()
		var got uint64
		q := WindowsQuery{Name: "m", Windows: []window.Span{w}, OnlyCutGaps: true, OnlyOneGap: onlyOne}
		q.OnGap = func(r *window.Result) error {
			got += r.Count
			return nil
		}
		n := evaluate.Numbers{InnerWindows: innerWindows, OnSeries: func(evaluate.Series) error { return nil }}
		if _, err := db.QueryNumbers(ctx, q, n); err != nil || got != want {
			t.Errorf("gaps in %v (inner windows: %t, only one: %t) have %d values, %v, want %d", w, innerWindows, onlyOne, got, err, want)
		}
	}
	db.checkAcrossRestart(func() {
		f(spanOf(100, 700), true, false, 0)
		f(spanOf(95, 705), true, false, 0)
		f(spanOf(110, 700), false, false, 2)
		f(spanOf(100, 690), false, false, 2)
		f(spanOf(100, 695), true, false, 2)
		f(spanOf(300, 360), false, true, 1)
		f(spanOf(105, 695), false, true, 0)
	})
}

// BenchmarkGaps counts the values of 100,000 series that all had a gap from 100 to 700.
func BenchmarkGaps(b *testing.B) {
	db := newLiveDB(b, ClusterFormat7, window.ForeverTiers())
	for node := range 1000 {
		var m Marked
		for route := range 100 {
			m.Deltas = append(m.Deltas, gapDelta(fmt.Sprintf(`m{route="%d"}`, route), fmt.Sprint("n", node), 100, 700))
		}
		db.apply(marked(0, 0, m))
	}
	db.restart()
	for name, span := range map[string]window.Span{"inside": spanOf(300, 360), "outside": spanOf(900, 960)} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				db.queryGaps(span)
			}
		})
	}

	for name, q := range map[string]WindowsQuery{
		"uncut":    {Windows: []window.Span{spanOf(0, 900)}, OnlyCutGaps: true},
		"only_one": {Windows: []window.Span{spanOf(300, 360)}, OnlyCutGaps: true, OnlyOneGap: true},
	} {
		q.Name, q.OnGap = "m", func(*window.Result) error { return nil }
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if err := db.QueryWindows(ctx, q, func(WindowsPart) error { return nil }); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func TestMeasureGaps_FollowsALongCrashLoop(t *testing.T) {
	// After an hour of health, the scraper runs for runSeconds in every ten minutes.
	f := func(runSeconds int64, pace string) {
		t.Helper()
		var write Marked
		for at, previous := int64(0), int64(0); at < 3600+41*600; at += 10 {
			if at < 3600 || at%600 <= runSeconds {
				d := Delta{Start: at}
				if at-previous > maxLiveGapSeconds {
					d.GapSeconds = uint32(at + 5 - previous)
				}
				write.Deltas = append(write.Deltas, d)
				previous = at
			}
		}

		measureGaps(&write, testPaces[pace], nil, 10)
		gaps := slices.DeleteFunc(write.Deltas, func(d Delta) bool { return d.GapSeconds == 0 })
		if len(gaps) < 40 {
			t.Errorf("runs of %d s, pace %s: %d of 40 silences are gaps, want all", runSeconds, pace, len(gaps))
		}
	}
	f(150, "fast")
	f(20, "fast")
	f(150, "only")
	f(20, "only")
}
