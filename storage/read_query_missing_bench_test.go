package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkCompleteness measures the cost of completeness for a fleet query. It reads the same rows
// with one step, which omits completeness, and without a step, which includes it. Either no nodes
// or a tenth of them are missing.
func BenchmarkCompleteness(b *testing.B) {
	const nodes = 1000
	hour := window.Between(time.Unix(4000, 0), time.Unix(7600, 0))
	for _, missing := range []int{0, nodes / 10} {
		db := tierDB(b, nodes, 2*360+50, true)
		if missing > 0 {
			_ = db.Kill()
			db = dbWithMissingNodes(b, nodes, missing)
		}
		for _, wantCompleteness := range []bool{false, true} {
			b.Run(fmt.Sprintf("fleet/nodes=%d/1h/missing=%d/told=%v", nodes, missing, wantCompleteness), func(b *testing.B) {
				q := checkedQuery(b, window.Query{Metric: "latency_us", Span: hour})
				if !wantCompleteness {
					q.Step = 100 * 365 * 24 * time.Hour
				}
				for b.Loop() {
					a, err := db.Query(ctx, q)
					if err != nil {
						b.Fatal(err)
					}
					if (a.Completeness != nil) != wantCompleteness || wantCompleteness && a.Completeness.Missing != missing {
						b.Fatalf("completeness %+v", a.Completeness)
					}
				}
			})
		}
		_ = db.Kill()
	}
}

// dbWithMissingNodes returns a DB like tierDB's in which some nodes stop before second 4000.
func dbWithMissingNodes(b *testing.B, nodes, missing int) *DB {
	b.Helper()
	db := newDB(b)
	f := newFeed(nodes)
	for i := range 2*360 + 50 {
		if i == 400 {
			f.nodes = f.nodes[missing:]
		}
		for _, e := range f.bucket(int64(i) * 10) {
			mustApply(b, db, e)
		}
		f.index++
		mustApply(b, db, &Entry{Index: f.index, Term: 1, ClockMs: int64(i+1) * 10_000, Kind: KindTick})
		if current, _ := db.HeadBytes(); current > 16<<20 {
			mustFlush(b, db)
		}
	}
	f.index++
	mustApply(b, db, &Entry{Index: f.index, Term: 1, ClockMs: 2*3600_000 + 531_000, Kind: KindTick})
	for mustFlush(b, db); db.flusher.state.clockMs < db.ClockMs() || db.flusher.hasMaintenanceBacklog; {
		mustFlush(b, db)
	}
	return db
}
