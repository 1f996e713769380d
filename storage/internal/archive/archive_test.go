package archive

import (
	"fmt"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// damagedError is the result of Archive.Damaged in tests.
type damagedError struct {
	table string
	err   error
}

func (e *damagedError) Error() string { return fmt.Sprintf("%s is damaged: %v", e.table, e.err) }

func newDamagedError(table, _ string, err error) error { return &damagedError{table, err} }

type testFile struct {
	t  *testing.T
	db *bbolt.DB
}

func newFile(t *testing.T) testFile {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(t.TempDir(), "archive.db"), 0o600, &bbolt.Options{NoSync: true})
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })

	must(t, db.Update(func(tx *bbolt.Tx) error {
		w := rows.NewWriter(tx, newDamagedError)
		for _, table := range Tables() {
			w.CreateBlocks(table)
		}
		return w.Flush()
	}))
	return testFile{t, db}
}

func (f testFile) update(write func(Archive)) {
	f.t.Helper()
	must(f.t, f.db.Update(func(tx *bbolt.Tx) error {
		w := rows.NewWriter(tx, newDamagedError)
		write(Archive{&w.Reader, newDamagedError})
		return w.Flush()
	}))
}

func (f testFile) view(read func(Archive)) {
	f.t.Helper()
	must(f.t, f.db.View(func(tx *bbolt.Tx) error {
		read(Archive{&rows.Reader{Tx: tx}, newDamagedError})
		return nil
	}))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func span(from, to int64) window.Span { return window.Span{From: from, To: to} }

// podMetric returns a metric with one series, which has values in two buckets from start on.
func podMetric(number uint32, name string, start int64) Numbered {
	m := &Metric{Nodes: RangeOf(number), HoldsSeries: true, LiveSpans: []window.Span{span(start, start+20)}}
	m.Row = rows.MetricRow{Name: name, Nodes: 1, Counters: rows.Counters{Count: 3, Buckets: 2, First: start, Last: start + 10}}
	m.Liveness = Liveness{span(start, start+20), RangeOf(number / rows.GroupSize)}
	return Numbered{number, m}
}

// layoutOf returns the layout record of a metric that had each of some single edges.
func layoutOf(at int64, edges ...float64) marks.Stored {
	var r layout.Record
	for _, edge := range edges {
		r.Add("n", at, []float64{edge})
	}
	return marks.Stored{Value: r.Encode(), ChangedMs: 1000 * at}
}

func TestRange_UnionAndIntersects(t *testing.T) {
	for _, c := range []struct{ a, b, want Range }{
		{Range{}, Range{3, 5}, Range{3, 5}},
		{Range{3, 5}, Range{}, Range{3, 5}},
		{Range{8, 9}, Range{3, 5}, Range{3, 9}},
	} {
		if got := c.a.Union(c.b); got != c.want {
			t.Errorf("%v.Union(%v) = %v, want %v", c.a, c.b, got, c.want)
		}
	}

	var set rows.NodeSet
	set.Add(4)
	for r, want := range map[Range]bool{{}: false, {0, 4}: false, {0, 5}: true, {4, 9}: true, {5, 9}: false} {
		if got := r.Intersects(&set); got != want {
			t.Errorf("%v: Intersects({4}) = %v, want %v", r, got, want)
		}
	}
}

func TestIndex_HasTheLowResolutionSpans(t *testing.T) {
	low := span(0, 3600)
	metrics := []Numbered{podMetric(0, `m{pod="a"}`, 1000)}
	metrics[0].Row.LowResolutionSpans = []rows.LowResolutionSpan{{Span: low, Tier: 1}}

	file := newFile(t)
	file.update(func(a Archive) { archiveWithHashes(t, a, metrics) })
	file.update(func(a Archive) {
		must(t, checkIndex(a, metrics))
		if got := chunksOf(t, a, "m", span(0, 10)); len(got) != 1 || got[0][0].LowResolution != low {
			t.Errorf("the chunks before the first value are %+v, want one with the span %v", got, low)
		}

		families, err := a.Families(window.MaxTime, window.MinTime)
		must(t, err)
		families[0].LowResolution = span(0, 60)
		a.putFamily(families[0])
	})
	file.view(func(a Archive) {
		if checkIndex(a, metrics) == nil {
			t.Error("the check accepts a name that lacks a part of its metric's span")
		}
	})
}
