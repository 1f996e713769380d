package storage

import (
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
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
					db := loadDB(b, now, window.StandardTiers(), 0)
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
						began := testenv.CPUTime()
						mustApply(b, db, batches(index+1, now*1000, x))
						if first/perBatch%5 == 4 {
							mustFlush(b, db)
						}
						cpu += testenv.CPUTime() - began
					}
					n += rows
					_ = db.Kill()
				}
				b.ReportMetric(float64(cpu.Nanoseconds())/1000/float64(n), "cpu-us/row")
			})
		}
	}
}

// BenchmarkLoadSparseHistory is like BenchmarkLoadHistory, but includes building the total of 11 label sets. The rows
// are in random order over 400 days, all tiers are kept, and the values are heavy-tailed and of both signs. The
// load ends before the first flush.
func BenchmarkLoadSparseHistory(b *testing.B) {
	const now = 1000 * int64(window.Day)
	for _, rows := range []int{3000, 300_000} {
		b.Run(fmt.Sprint(rows), func(b *testing.B) {
			random := rand.New(rand.NewPCG(1, 2))
			deltas := make([]Delta, rows)
			for i := range deltas {
				node := int(float64(rows*7/3000) * math.Pow(random.Float64(), 2))
				s := sketch.New(testPrecision)
				s.AddInt(int64(math.Copysign(100/math.Pow(1-random.Float64(), 1.4), random.Float64()-0.1)))
				start := window.TenSeconds.Floor(now - 60 - random.Int64N(400*int64(window.Day)))
				deltas[i] = deltaOf(fmt.Sprintf(`m{site="s%d"}`, node%11), fmt.Sprint("pump at the northern inlet ", node), start, s)
			}

			var cpu time.Duration
			var size int64
			for b.Loop() {
				db := loadDB(b, now, window.ForeverTiers(), latestClusterFormat)
				began := testenv.CPUTime()
				for part := range slices.Chunk(deltas, 20_000) {
					index, _ := db.Applied()
					mustApply(b, db, batches(index+1, now*1000, Batch{Producer: producerID(1), Seq: index, SeenMs: now * 1000, Hash: 1, Deltas: part}))
				}
				mustFlush(b, db)
				mustBuild(b, db)
				cpu += testenv.CPUTime() - began

				var err error
				if size, err = writeSnapshot(db, io.Discard); err != nil {
					b.Fatal(err)
				}
				_ = db.Kill()
			}
			b.ReportMetric(float64(cpu.Microseconds())/float64(b.N*rows), "cpu-us/row")
			b.ReportMetric(float64(size)/float64(rows), "file-B/row")
		})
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

// loadDB returns an empty DB whose rollups are complete up to the given time.
func loadDB(b testing.TB, now int64, tiers window.Tiers, format ClusterFormat) *DB {
	b.Helper()
	db := mustOpen(b, b.TempDir()+"/state.db", manualFlush(b))
	mustApply(b, db, &Entry{
		Index: 1, Term: 1, ClockMs: now * 1000, Kind: KindInit,
		Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers, Format: format},
	})
	mustFlush(b, db)
	return db
}
