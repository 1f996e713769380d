package storage

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// newPastPodsDB returns a DB with archived label sets of the name m. Each has its own node, and one value.
func newPastPodsDB(b *testing.B, labelSets int) *stepsDB {
	const perDay = 2000
	db := newStepsDB(b, 0)
	db.apply(&Entry{Kind: KindRetention, Tiers: window.StandardTiers()})

	for day := labelSets / perDay; day > 0; day-- {
		var deltas []Delta
		for pod := range perDay {
			node := fmt.Sprintf("batch-%d-%d", day, pod)
			deltas = append(deltas, newDelta(fmt.Sprintf(`m{pod=%q}`, node), node, epoch.Unix()-int64(day)*int64(window.Day), 1))
		}
		db.apply(marked(0, 0, Marked{Deltas: deltas}))
		mustFlush(b, db.DB)
	}

	mustFlush(b, db.DB)
	mustArchive(b, db.DB, always)
	return db
}

// The time for each label set must not grow with their number.
func BenchmarkRemovalOfPastLabelSets(b *testing.B) {
	commands := map[string]func() *Entry{
		"whole":      func() *Entry { return deletion(0, 0, "m{*}", allTime) },
		"nodes":      func() *Entry { return deletion(0, 0, "m{*}", allTime, "batch-*") },
		"quarantine": func() *Entry { return quarantine(0, 0, false, "m{*}", allTime, "batch-*") },
	}

	for _, name := range []string{"whole", "nodes", "quarantine"} {
		for _, inSteps := range []bool{true, false} {
			for _, labelSets := range []int{8000, 64_000} {
				b.Run(fmt.Sprintf("%s/steps=%v/%d", name, inSteps, labelSets), func(b *testing.B) {
					for range b.N {
						b.StopTimer()
						db := newPastPodsDB(b, labelSets)
						e := commands[name]()
						e.InSteps = inSteps
						b.StartTimer()

						db.apply(e)
						db.finish(func(*RemovalStep) {})
						if err := db.Settled(ctx, "m{*}"); err != nil {
							b.Fatal(err)
						}
					}
					b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*labelSets), "µs/label-set")
				})
			}
		}
	}
}
