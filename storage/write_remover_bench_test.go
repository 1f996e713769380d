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

// The time for each node must not grow with their number. The label sets interleave their nodes, so that the sets of
// nodes are stored as lists. The window splits a bucket of a minute, and takes the first value of each series.
func BenchmarkRemovalOfManyNodes(b *testing.B) {
	start := window.Minute.Floor(epoch.Unix()) - 3600
	spans := map[string]window.Span{"all": allTime, "window": spanOf(start, start+10)}

	for _, kind := range []string{"delete", "quarantine", "release"} {
		for _, extent := range []string{"all", "window"} {
			for _, nodes := range []int{25_000, 250_000} {
				b.Run(fmt.Sprintf("%s/%s/%d", kind, extent, nodes), func(b *testing.B) {
					for range b.N {
						b.StopTimer()
						db := newManyNodesDB(b, nodes, start, kind == "release")
						e := deletion(0, 0, "m{*}", spans[extent], "pod-*")
						if kind != "delete" {
							e = quarantine(0, 0, kind == "release", "m{*}", spans[extent], "pod-*")
						}
						e.InSteps = true
						b.StartTimer()

						db.apply(e)
						db.finish(func(*RemovalStep) {})
						if err := db.Settled(ctx, "m{*}"); err != nil {
							b.Fatal(err)
						}
					}
					b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*nodes), "µs/node")
				})
			}
		}
	}
}

// newManyNodesDB returns a DB with 20 label sets of the name m. Each node has a value in two adjacent buckets.
func newManyNodesDB(b *testing.B, nodes int, start int64, isQuarantined bool) *stepsDB {
	const perEntry = 2500
	db := newStepsDB(b, 0)
	db.apply(&Entry{Kind: KindRetention, Tiers: window.StandardTiers()})
	if isQuarantined {
		db.apply(quarantine(0, 0, false, "m{*}", allTime, "pod-*"))
	}

	for first := 0; first < nodes; first += perEntry {
		var deltas []Delta
		for pod := first; pod < first+perEntry; pod++ {
			metric, node := fmt.Sprintf(`m{route="%d"}`, pod%20), fmt.Sprint("pod-", pod)
			deltas = append(deltas, newDelta(metric, node, start, 1), newDelta(metric, node, start+10, 1))
		}
		db.apply(marked(0, 0, Marked{Deltas: deltas}))
	}
	mustFlush(b, db.DB)
	return db
}
