package storage

import (
	"encoding/binary"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// BenchmarkMarked simulates processes that each send 20 cumulative histograms, evenly spread in
// time. One iteration is the five seconds between two flushes: marks of 300 bytes are read,
// replaced and flushed. The keys are built like intake.StreamKey.
func BenchmarkMarked(b *testing.B) {
	const perProcess, perEntry = 20, 1000
	for _, streams := range []int{10_000, 50_000, 200_000, 500_000} {
		for _, every := range []time.Duration{time.Minute, 10 * time.Second} {
			b.Run(fmt.Sprintf("streams=%d/every=%v", streams, every), func(b *testing.B) {
				var before, after runtime.MemStats
				db := newDB(b)
				runtime.GC()
				runtime.ReadMemStats(&before)
				hashes := make([]uint64, streams)
				index, marks := uint64(1), 0
				var apply, read, flush, took time.Duration
				var written int64
				send := func(list []Marked, keys []MarkKey) {
					began := testenv.CPUTime()
					marksOf(b, db, keys...)
					read += testenv.CPUTime() - began
					began = testenv.CPUTime()
					index++
					if out := mustApply(b, db, marked(index, 2000, list...)); out[0].Status != Applied {
						b.Fatal(out[0].Status)
					}
					apply += testenv.CPUTime() - began
					marks += len(list)
				}
				parts := int(every / defaultFlushInterval)
				interval := func(part int) {
					var list []Marked
					var keys []MarkKey
					for n := range streams {
						process := n / perProcess
						if process%parts != part%parts {
							continue
						}
						value := binary.BigEndian.AppendUint64(make([]byte, 0, 300), index)[:300]
						var key MarkKey
						binary.BigEndian.PutUint64(key[8:], MarkHash(binary.BigEndian.AppendUint64(nil, uint64(n))))
						binary.BigEndian.PutUint32(key[:], uint32(MarkHash(binary.BigEndian.AppendUint64(nil, uint64(process)))))
						list, keys = append(list, Marked{Marks: []Mark{{Key: key, Before: hashes[n], Value: value}}}), append(keys, key)
						hashes[n] = MarkHash(value)
						if len(list) == perEntry {
							send(list, keys)
							list, keys = nil, nil
						}
					}
					if len(list) > 0 {
						send(list, keys)
					}
					began, cpu, bytes := time.Now(), testenv.CPUTime(), testenv.BytesWritten()
					mustFlush(b, db)
					took, flush, written = took+time.Since(began), flush+testenv.CPUTime()-cpu, written+testenv.BytesWritten()-bytes
				}
				for part := range parts {
					interval(part)
				}
				runtime.GC()
				runtime.GC() // bbolt's pools are emptied only by the second GC
				runtime.ReadMemStats(&after)
				marks, apply, read, flush, took, written = 0, 0, 0, 0, 0, 0
				for part := 0; b.Loop(); part++ {
					interval(part)
				}
				for description, cpu := range map[string]time.Duration{"apply": apply, "read": read, "flush": flush} {
					b.ReportMetric(float64(cpu.Nanoseconds())/float64(marks), description+"-ns/mark")
				}
				b.ReportMetric(float64(took.Milliseconds())/float64(b.N), "ms/flush")
				b.ReportMetric(float64(written)/float64(b.N)/1e6, "MB/flush")
				b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/float64(streams)-8, "B/mark")
				size, free := db.file.SizeAndFree()
				b.ReportMetric(float64(size-free)/float64(streams), "stored-B/mark")
			})
		}
	}
}
