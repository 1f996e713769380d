package storage

import (
	"fmt"
	"os"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkVerifyAgedFile measures the check of a backup, after daily roll-outs of 2,500 label sets with a pod label.
// The time for each label set must not grow with their number.
func BenchmarkVerifyAgedFile(b *testing.B) {
	const perDay = 2500
	for _, days := range []int{8, 80} {
		b.Run(fmt.Sprint(days*perDay), func(b *testing.B) {
			f := newRollingFleet(b, 0)
			for range days {
				var deltas []Delta
				for i := range perDay {
					pod := f.pod(i / 50)
					metric := fmt.Sprintf(`lat{code="%d",handler="/api/r%d",job="svc-%d",namespace="prod",pod=%q}`, i%5, i%50/5, i/500, pod)
					deltas = append(deltas, deltaOf(metric, pod, f.now, classicSketch(int64(i))))
				}
				f.apply(*marked(0, 0, Marked{Deltas: deltas}))

				f.day++
				f.now += int64(window.Day)
				f.apply(Entry{Kind: KindAcceptClock})
				for mustFlush(b, f.db); f.db.flusher.hasMaintenanceBacklog; {
					mustFlush(b, f.db)
				}
				mustBuild(b, f.db)
				if f.day < days {
					mustArchive(b, f.db, always)
				}
			}

			path := streamTo(b, f.db)
			info, err := os.Stat(path)
			if err != nil {
				b.Fatal(err)
			}
			if err := f.db.Close(); err != nil {
				b.Fatal(err)
			}

			began := testenv.CPUTime()
			for b.Loop() {
				if _, err := VerifyFile(path); err != nil {
					b.Fatal(err)
				}
			}
			micros := float64((testenv.CPUTime() - began).Microseconds()) / float64(b.N)
			b.ReportMetric(micros/float64(days*perDay), "cpu-us/label-set")
			b.ReportMetric(micros/1000/(float64(info.Size())/(1<<20)), "cpu-ms/MiB")
		})
	}
}
