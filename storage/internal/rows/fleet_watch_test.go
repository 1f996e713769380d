package rows

import (
	"fmt"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

type fleetChanges []string

func (c *fleetChanges) InvalidateRow(_ int, metric uint32, start int64) {
	*c = append(*c, fmt.Sprint(metric, " at ", start))
}

func (c *fleetChanges) InvalidateBefore(_ int, before int64) {
	*c = append(*c, fmt.Sprint("before ", before))
}

func TestWatchFleet_ReportsEveryChange(t *testing.T) {
	db := newFile(t)
	f := func(change func(*Writer), want ...string) {
		t.Helper()
		var got fleetChanges
		update(t, db, func(w *Writer) {
			w.WatchFleet(testWidth, &got)
			change(w)
		})
		if got = slices.Compact(got); !slices.Equal(got, want) {
			t.Errorf("the watcher receives %q, want %q", got, want)
		}
	}

	f(func(w *Writer) {
		for metric, row := range classicRows(3) {
			w.Fleet(testWidth).Put(uint32(metric), 20, row)
		}
	}, "0 at 20", "1 at 20", "2 at 20")
	f(func(w *Writer) { w.Fleet(testWidth).Delete(0, 20) }, "0 at 20")
	f(func(w *Writer) {
		e := &Expiry{Span: window.Span{To: 30}, Metrics: new(MetricSet)}
		e.Metrics.Add(1)
		if _, _, err := w.Expire(testWidth, RecentTable(testWidth), e, 100); err != nil {
			t.Fatal(err)
		}
	}, "1 at 20")
	f(func(w *Writer) { w.Fleet(testWidth).Drop(30, 100) }, "before 30")
}
