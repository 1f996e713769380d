package validate

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	day         int64 = 86400
	backfillNow       = 1000 * day
)

// backfill sends old data through a Limiter into a store whose clock stands still.
type backfill struct {
	t       testing.TB
	db      *storage.DB
	limiter *Limiter
	index   uint64
}

func newBackfill(t testing.TB, limits Limits) *backfill {
	db, err := storage.Open(filepath.Join(t.TempDir(), "state.db"), storage.Options{FlushEvery: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Kill() })
	b := &backfill{t: t, db: db, limiter: NewLimiter(limits)}
	b.apply(&storage.Entry{Kind: storage.KindInit, Cluster: &storage.Cluster{
		ID: "test", Precision: sketch.DefaultPrecision, Tiers: window.StandardTiers(), Format: storage.ClusterFormat6,
	}})
	return b
}

func (b *backfill) apply(e *storage.Entry) {
	b.index++
	e.Index, e.Term, e.ClockMs = b.index, 1, backfillNow*1000
	if _, err := b.db.Apply(e); err != nil {
		b.t.Fatal(err)
	}
}

// send ingests deltas and reports, and returns the number of rejected deltas.
func (b *backfill) send(deltas []storage.Delta, reports []storage.SeriesReport) uint32 {
	batch := &Batch{Data: storage.Batch{Deltas: deltas}}
	release, err := b.limiter.Reserve(b.db, []*Batch{batch}, BatchField)
	if err != nil {
		b.t.Fatal(err)
	}
	defer release(true)
	b.apply(&storage.Entry{Kind: storage.KindMarked, Marked: []storage.Marked{{Deltas: batch.Data.Deltas, Reports: b.db.NeededReports(reports)}}})
	return batch.Data.Refused
}

func TestLimiter_AdmitsAYearOfRollOuts(t *testing.T) {
	const pods = 10
	for _, ends := range []bool{false, true} {
		for _, daysPerRequest := range []int64{1, 73} {
			b := newBackfill(t, Limits{Metrics: 5, Nodes: 2 * pods, Series: 2 * pods})
			var deltas []storage.Delta
			var reports []storage.SeriesReport
			for d := range int64(365) {
				metric, start := fmt.Sprintf(`m{version="%d"}`, d), backfillNow-(365-d)*day
				for p := range pods {
					node := fmt.Sprintf("pod-%d-%d", d, p)
					for _, at := range []int64{start, start + day - 10} {
						deltas = append(deltas, storage.Delta{Metric: metric, Node: node, Start: at, Count: 1})
					}
					reports = append(reports, storage.SeriesReport{Metric: metric, Node: node, At: start + day, Ended: ends})
				}
				if (d+1)%daysPerRequest != 0 {
					continue
				}
				if n := b.send(deltas, reports); n != 0 {
					t.Fatalf("ends %v, %d days a request: %d deltas rejected on day %d, want 0", ends, daysPerRequest, n, d)
				}
				deltas, reports = nil, nil
			}
		}
	}
}

func TestLimiter_RejectsAHighCardinalityBackfill(t *testing.T) {
	b := newBackfill(t, Limits{Series: 100})
	var rejected uint32
	for i := range int64(300) {
		rejected += b.send([]storage.Delta{{Metric: fmt.Sprintf(`m{id="%d"}`, i), Node: "a", Start: backfillNow - 30*day + 10*i, Count: 1}}, nil)
	}
	if alarms := b.limiter.Alarms(b.db); rejected != 200 || len(alarms) != 1 {
		t.Errorf("%d of 300 series rejected with alarms %v, want 200 and one alarm", rejected, alarms)
	}
	if n := b.send([]storage.Delta{{Metric: "live", Node: "a", Start: backfillNow, Count: 1}}, nil); n != 0 {
		t.Errorf("%d live series rejected beside the backfill, want 0", n)
	}
}
