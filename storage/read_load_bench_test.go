package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkLoadHistory measures a member's CPU time per row of a loaded file, from the log entry to
// the rows of all tiers. 100 nodes have one value per interval up to now, sorted by time or by
// node. A batch has 20,000 rows, and a flush five batches.
func BenchmarkLoadHistory(b *testing.B) {
	const nodes, rows, perBatch = 100, 200_000, 20_000
	for _, every := range []int64{10, 600} {
		for _, order := range []string{"time", "node"} {
			b.Run(fmt.Sprintf("every=%ds/by=%s", every, order), func(b *testing.B) {
				const end = 100 * int64(window.Day)
				const now = end + 2*int64(window.Hour)
				values := benchValues(b)
				names := make([]string, nodes)
				for i := range names {
					names[i] = fmt.Sprintf("node-%03d", i)
				}
				var cpu time.Duration
				n := 0
				for b.Loop() {
					db := loadDB(b, now)
					for first := 0; first < rows; first += perBatch {
						index, _ := db.Applied()
						x := Batch{Producer: producerID(1), Seq: index, SeenMs: now * 1000, Hash: 1}
						for i := first; i < first+perBatch; i++ {
							node, at := i%nodes, i/nodes
							if order == "node" {
								node, at = i/(rows/nodes), i%(rows/nodes)
							}
							// The nodes' timestamps are offset from each other.
							start := end - every*int64(rows/nodes-at) + every*int64(node)/nodes
							x.Deltas = append(x.Deltas, Delta{
								Metric: "rtt", Node: names[node], Start: window.TenSeconds.Floor(start), Sketch: values[i%len(values)], Count: 1,
							})
						}
						began := cpuTime()
						mustApply(b, db, batches(index+1, now*1000, x))
						if first/perBatch%5 == 4 {
							mustFlush(b, db)
						}
						cpu += cpuTime() - began
					}
					n += rows
					_ = db.Kill()
				}
				b.ReportMetric(float64(cpu.Nanoseconds())/1000/float64(n), "cpu-us/row")
			})
		}
	}
}

// benchValues returns sketches of one value each.
func benchValues(b *testing.B) (sketches [][]byte) {
	b.Helper()
	for i := range int64(1000) {
		sketches = append(sketches, encode(i*i%7919+100))
	}
	return sketches
}

// loadDB returns an empty DB with the standard tiers, whose rollups are complete up to the given
// time.
func loadDB(b *testing.B, now int64) *DB {
	b.Helper()
	db := mustOpen(b, b.TempDir()+"/state.db", manualFlush(b))
	mustApply(b, db, &Entry{
		Index: 1, Term: 1, ClockMs: now * 1000, Kind: KindInit,
		Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: window.StandardTiers()},
	})
	mustFlush(b, db)
	return db
}
