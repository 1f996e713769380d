package storage

import (
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// Coarse values are stored at the start of their minute, ten minutes, hour or day. Every result
// must contain exactly the values that were measured in the span that it reports.
func TestCoarse_ResultsMatchTheirReportedSpan(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "state.db")
	db := mustOpen(t, path, manualFlush(t))
	mustApply(t, db, initEntry())
	seed := testenv.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	const start, days = 20_000 * 86400, 3
	var measured []int64 // true time of each value
	index, seq := uint64(1), uint64(0)
	add := func(name string, w window.Width, bucket int64) {
		deltas := make([]Delta, 0, 5)
		for range 5 {
			at := bucket + rng.Int64N(int64(w))
			if name == "m" {
				measured = append(measured, at)
			}
			deltas = append(deltas, newDelta(name, "n", bucket, at))
		}
		if w > window.TenSeconds {
			index++
			mustApply(t, db, &Entry{Index: index, Term: 1, Kind: KindCoarse, Coarse: []Coarse{{Name: name, Width: w, Span: w.Bucket(bucket).Span()}}})
		}
		index, seq = index+1, seq+1
		mustApply(t, db, batches(index, (start+days*86400)*1000, batch(1, seq, 0, deltas...)))
	}
	for i := range 400 {
		w := window.TenSeconds
		if i%20 == 0 {
			w = []window.Width{window.Minute, window.TenMinutes, window.Hour, window.Minute}[i/20%4]
		}
		add("m", w, w.Floor(start+rng.Int64N(days*86400)))
		if i == 200 {
			mustFlush(t, db)
		}
	}
	add("other", window.Day, start)

	check := func(q window.Query) {
		t.Helper()
		a, err := db.Query(ctx, checkedQuery(t, q))
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range a.Results {
			want := uint64(0)
			for _, at := range measured {
				if r.Span.Contains(at) {
					want++
				}
			}
			if r.Count != want || r.Span.Empty() {
				t.Errorf("%+v: %d values in %v, want %d", q, r.Count, r.Span, want)
			}
		}
		if q.Step == 0 && (a.Span.From > q.Span.From || a.Span.To < q.Span.To) {
			t.Errorf("requested %v, result covers %v", q.Span, a.Span)
		}
	}
	all := func() {
		t.Helper()
		for range testenv.Rounds(40, 150) {
			from := start + rng.Int64N(days*86400-3600)
			q := window.Query{Metric: "m", Span: window.Span{From: from, To: from + 1 + rng.Int64N(8*3600)}}
			check(q)
			q.ByNode = true
			check(q)
			q.Step = time.Duration(1+rng.IntN(60)) * time.Minute
			check(q)
			q.ByNode, q.Metric = false, "m{*}"
			check(q)
			q.Range = 2 * q.Step
			check(q)
		}
	}
	all()
	before, _, err := db.Hash(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	db = mustOpen(t, path, manualFlush(t))
	all()
	if after, _, err := db.Hash(ctx); err != nil || after != before {
		t.Errorf("the content is another one after a restart: %v", err)
	}

	// A window that splits no coarse bucket keeps the full resolution.
	fine := window.Span{From: start + days*86400, To: start + days*86400 + 10}
	if a, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: "m", Span: fine})); err != nil || a.Span != fine {
		t.Errorf("a window outside the coarse span has the result span %v, %v, want %v", a.Span, err, fine)
	}
	if news := db.News([]Coarse{{"other", window.Day, window.Span{From: start, To: start + 86400}}, {"m", window.Day, window.Span{From: start, To: start + 86400}}}); len(news) != 1 || news[0].Name != "m" {
		t.Errorf("news are %v, want those of m", news)
	}
}

// A delete cannot select part of a bucket of coarse values, because their exact times are unknown.
func TestCoarse_DeletesCannotSplitBuckets(t *testing.T) {
	db := newDB(t)
	hour := window.Span{From: 3600, To: 7200}
	mustApply(t, db, &Entry{Index: 2, Term: 1, Kind: KindCoarse, Coarse: []Coarse{{Name: "m", Width: window.Hour, Span: hour}}})
	mustApply(t, db, batches(3, 0, batch(1, 1, 0, newDelta(`m{a="1"}`, "x", 3600, 1), newDelta("other", "x", 3600, 1))))
	f := func(index uint64, metric string, span window.Span, rejected bool) {
		t.Helper()
		if got := mustApply(t, db, deletion(index, 0, metric, span, "x"))[0].Removal; got.Refused != rejected {
			t.Errorf("a delete of %s in %v is rejected: %v, want %v", metric, span, got.Refused, rejected)
		}
	}
	part := window.Span{From: 3600, To: 4200}
	f(4, `m{a="1"}`, part, true)
	if got, err := db.DeletableOf(`m{a="1"}`, part); got != hour || err != nil {
		t.Errorf("DeletableOf = %v, %v, want %v", got, err, hour)
	}
	f(5, `m{a="1"}`, hour, false)
	f(6, "other", part, false)
}

func TestCoarse_ListIsBounded(t *testing.T) {
	const day = int64(window.Day)
	tiers := window.StandardTiers()
	_, fleet := tiers.Horizons(1000 * day)
	cutoffs := retentionCutoffs{fleet, fleet}
	f := func(l coarseSpanList, want ...Coarse) {
		t.Helper()
		if got := coarseSpanList(nil).withSpans(l, tiers, cutoffs); !slices.Equal(got, want) {
			t.Errorf("%v is kept as %v, want %v", l, got, want)
		}
	}
	at := func(name string, w window.Width, from, to int64) Coarse {
		return Coarse{name, w, window.Span{From: 999*day + from, To: 999*day + to}}
	}
	f(coarseSpanList{at("m", 60, 60, 120), at("m", 60, 0, 60), at("m", 60, 180, 240)}, at("m", 60, 0, 120), at("m", 60, 180, 240))
	f(coarseSpanList{at("m", 60, 0, 60), at("n", 60, 0, 60), at("m", 600, 0, 600)}, at("m", 60, 0, 60), at("m", 600, 0, 600), at("n", 60, 0, 60))
	// the finest retained tier there is one minute
	f(coarseSpanList{at("m", 60, -100*day, -99*day), at("m", 10, 0, 60)})

	many := make([]Coarse, 0, 2*maxCoarseSpans)
	for i := range int64(2 * maxCoarseSpans) {
		many = append(many, at("m", 60, -600*i, -600*i+60))
	}
	l := coarseSpanList(nil).withSpans(many, tiers, retentionCutoffs{make([]int64, 5), make([]int64, 5)})
	for _, c := range many {
		if len(l) > maxCoarseSpans || !l.covers(c) {
			t.Fatalf("%d spans are kept, and none covers %v", len(l), c)
		}
	}
}
