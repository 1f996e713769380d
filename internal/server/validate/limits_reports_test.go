package validate

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
)

// reserve reserves a liveness report for each pair of a metric and a node. commit applies the
// admitted reports.
func (b *backfill) reserve(pairs ...string) (commit func(), dropped int) {
	batch := new(Batch)
	for i := 0; i < len(pairs); i += 2 {
		batch.StreamFields.Reports = append(batch.StreamFields.Reports, storage.SeriesReport{Metric: pairs[i], Node: pairs[i+1], At: backfillNow})
	}
	release, dropped := b.limiter.ReserveReports(b.db, []*Batch{batch})
	return func() {
		b.apply(&storage.Entry{Kind: storage.KindMarked, Marked: []storage.Marked{batch.StreamFields}})
		release()
	}, dropped
}

func (b *backfill) wantDropped(want int, pairs ...string) {
	b.t.Helper()
	commit, dropped := b.reserve(pairs...)
	commit()
	if dropped != want {
		b.t.Errorf("ReserveReports(%q) dropped %d, want %d", pairs, dropped, want)
	}
}

func TestReserveReports_YieldsToValues(t *testing.T) {
	for name, c := range map[string]struct {
		limits Limits
		series func(i int) (metric, node string)
	}{
		"metrics": {Limits{Metrics: 2}, func(i int) (string, string) { return fmt.Sprint("m", i), "a" }},
		"nodes":   {Limits{Nodes: 2}, func(i int) (string, string) { return "m", fmt.Sprint(i) }},
		"series":  {Limits{Series: 2}, func(i int) (string, string) { return fmt.Sprint("m", i/2), fmt.Sprint(i % 2) }},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBackfill(t, c.limits)
			pairs := func(numbers ...int) (list []string) {
				for _, i := range numbers {
					metric, node := c.series(i)
					list = append(list, metric, node)
				}
				return list
			}
			value := func(i int, want uint32) {
				t.Helper()
				metric, node := c.series(i)
				if got := b.send([]storage.Delta{{Metric: metric, Node: node, Start: backfillNow, Count: 1}}, nil); got != want {
					t.Errorf("%d values of series %d rejected, want %d", got, i, want)
				}
			}
			commit, dropped := b.reserve(pairs(0, 0, 1, 2)...)
			if dropped != 1 {
				t.Errorf("%d reports of three series dropped, want 1", dropped)
			}
			b.wantDropped(1, pairs(2)...) // the first reports are reserved but not yet applied
			value(2, 0)
			commit()
			value(3, 0)
			value(0, 1) // a series that has only a report has no claim to capacity for values
			b.wantDropped(1, pairs(0, 1, 2, 3, 4)...)
			if b.limiter.reservedByLivenessReports != (limitCounts{}) {
				t.Errorf("%v stay reserved, want nothing", b.limiter.reservedByLivenessReports)
			}
		})
	}
}

func TestReserveReports_KeepsCapacityForOtherNames(t *testing.T) {
	b := newBackfill(t, Limits{Metrics: 4})
	for i := range 6 {
		b.wantDropped(i/4, fmt.Sprintf(`m{id="%d"}`, i), "a")
	}
	b.wantDropped(0, `other{id="1"}`, "a")
}
