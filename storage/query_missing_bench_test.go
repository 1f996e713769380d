package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// What completeness costs a fleet answer: of the same rows, in one step, which
// does not tell it, and in none, which does; with nobody missing, and with a tenth
// of the nodes.
func BenchmarkCompleteness(b *testing.B) {
	const nodes = 1000
	hour := window.Between(time.Unix(4000, 0), time.Unix(7600, 0))
	for _, removedNodes := range []int{0, nodes / 10} {
		db := tierDB(b, nodes, 2*360+50, true)
		if removedNodes > 0 {
			_ = db.Kill()
			db = partlyGone(b, nodes, removedNodes)
		}
		for _, wantCompleteness := range []bool{false, true} {
			b.Run(fmt.Sprintf("fleet/nodes=%d/1h/missing=%d/told=%v", nodes, removedNodes, wantCompleteness), func(b *testing.B) {
				q := ask(b, window.Query{Metric: "latency_us", Span: hour})
				if !wantCompleteness {
					q.Step = 100 * 365 * 24 * time.Hour
				}
				for b.Loop() {
					a, err := db.Query(ctx, q)
					if err != nil {
						b.Fatal(err)
					}
					if (a.Completeness != nil) != wantCompleteness || wantCompleteness && a.Completeness.Missing != removedNodes {
						b.Fatalf("completeness %+v", a.Completeness)
					}
				}
			})
		}
		_ = db.Kill()
	}
}

// partlyGone returns a DB like tierDB's in which some nodes end before second 4000.
func partlyGone(b *testing.B, nodes, removedNodes int) *DB {
	b.Helper()
	db := newDB(b)
	f := newFeed(nodes)
	for i := range 2*360 + 50 {
		if i == 400 {
			f.nodes = f.nodes[removedNodes:]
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
	for mustFlush(b, db); db.durable.state.clockMs < db.ClockMs() || db.durable.hasBacklog; {
		mustFlush(b, db)
	}
	return db
}
