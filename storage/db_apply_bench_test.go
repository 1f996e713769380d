package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// BenchmarkIngest measures a member's CPU time per sketch, from the log entry to the rows of all
// tiers. It applies half an hour of buckets with the leader's merges, flushes every one and a half
// buckets, and rolls up as the log clock advances. The reported sizes cover all applied data.
func BenchmarkIngest(b *testing.B) {
	for _, metrics := range []int{1, 8} {
		b.Run(fmt.Sprintf("metrics=%d", metrics), func(b *testing.B) {
			const nodes, buckets = 2000, 60
			var cpu time.Duration
			n, pages, payload := 0, int64(0), 0
			for b.Loop() {
				db := newDB(b)
				f := newFeed(nodes)
				before := db.file.Stats().TxStats
				var entries []*Entry
				for i := range buckets {
					start := int64(i) * 10
					for m := range metrics {
						for _, e := range f.bucket(start) {
							for k := range e.Batches {
								batch := &e.Batches[k]
								batch.Producer[0], batch.Seq = byte(m), uint64(i)+1
								for j := range batch.Deltas {
									d := &batch.Deltas[j]
									d.Metric = fmt.Sprintf("latency_%d", m)
									payload += len(d.Sketch)
									n++
								}
								batch.Sums = sumsOf(1, batch.Deltas)
							}
							e.ClockMs = start*1000 + 10_000
							entries = append(entries, e)
						}
					}
					if i%3 == 0 {
						continue
					}
					began := testenv.CPUTime()
					for _, e := range entries {
						mustApply(b, db, e)
					}
					mustFlush(b, db)
					cpu += testenv.CPUTime() - began
					entries = entries[:0]
				}
				after := db.file.Stats().TxStats
				pages += after.GetPageAlloc() - before.GetPageAlloc()
				_ = db.Kill()
			}
			b.ReportMetric(float64(cpu.Nanoseconds())/1000/float64(n), "cpu-us/sketch")
			b.ReportMetric(float64(pages)/float64(payload), "page-bytes/byte")
		})
	}
}
