package importer

import (
	"slices"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestMarkSigns(t *testing.T) {
	f := func(a, b *dmtv1.StoredRun, want ...loadSign) {
		t.Helper()
		runs := []*storedRun{{StoredRun: a}, {StoredRun: b}}
		markSigns(runs, window.TenSeconds)
		if got := lists.Map(runs, func(r *storedRun) loadSign { return r.sign }); !slices.Equal(got, want) {
			t.Errorf("the runs %v and %v have the signs %v, want %v", a, b, got, want)
		}
	}
	alone := func(at, width int64) *dmtv1.StoredRun {
		return &dmtv1.StoredRun{From: at, To: at + 10, CoarseTo: at + width}
	}
	long := &dmtv1.StoredRun{From: 100, To: 610, CoarseTo: 1200}

	f(alone(600, 600), alone(3000, 600), strongSign, strongSign)
	f(long, alone(1200, 600), strongSign, weakSign)
	f(long, &dmtv1.StoredRun{From: 900, To: 970, CoarseTo: 1020, CoarseIsRecorded: true}, noSign, weakSign)

	f(long, alone(1800, 600), noSign, noSign)
	f(long, &dmtv1.StoredRun{From: 900, To: 1210, CoarseTo: 1800}, noSign, noSign)
	f(alone(600, 600), &dmtv1.StoredRun{From: 1200, To: 1210, CoarseTo: 1800, Partner: 1}, noSign, noSign)

	// A scrape in five minutes.
	f(alone(300, 60), alone(600, 600), noSign, noSign)
	f(alone(600, 600), alone(900, 60), noSign, noSign)
}

func TestStoredRun_MayEndLive(t *testing.T) {
	// The source scrapes each minute until the first half minute of the second hour.
	scrapes := func(lastTotal float64) (points []point) {
		for at := int64(30); at < 3600; at += 60 {
			points = append(points, point{atMs: at * 1000, total: float64(5000 + at/6)})
		}
		return append(points, point{atMs: 3630_000, total: lastTotal})
	}
	steady := scrapes(5605)

	f := func(from, previousTo int64, points []point, values uint64, want bool, laterRows ...*dmtv1.ImportSpan) {
		t.Helper()
		r := &storedRun{StoredRun: &dmtv1.StoredRun{From: from, To: 3610, PreviousTo: previousTo, LastValues: values}}
		r.LastRows = append([]*dmtv1.ImportSpan{{From: 3600, To: 3610}}, laterRows...)
		if got := r.mayEndLive([][]point{points}, r.liveFrom([]*storedRun{r})); got != want {
			t.Errorf("mayEndLive of %v = %t, want %t; the source ends with %v", r, got, want, points[len(points)-1])
		}
	}

	// The previous point may be 150 s older.
	f(1000, 0, steady, 30, true)
	f(1000, 0, steady, 31, false)

	// The row has the values of a hole, also if the first point left them to the second.
	f(3600, 1800, steady, 330, true)
	f(3500, 1800, steady, 330, true)
	f(3400, 1800, steady, 330, false)

	// The series begins with a baseline or with its total.
	f(3600, 0, steady, 10, true)
	f(3600, 0, steady, 11, false)
	f(3600, 0, steady, 5600, true)
	f(3600, 0, steady, 5606, false)

	// The process ends, restarts or falls, or the row reaches a later run.
	f(1000, 0, steady[:len(steady)-1], 900, true)
	f(1000, 0, scrapes(5), 900, true)
	f(1000, 0, scrapes(5000), 900, true)
	f(1000, 0, append(scrapes(5605), point{atMs: 4230_000, total: 6500}), 900, true, &dmtv1.ImportSpan{From: 4200, To: 4210})
}
