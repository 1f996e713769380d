package index

import (
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

func TestNodeMetrics_ListsAreCompleteOrAbsent(t *testing.T) {
	const now = 10 * nodeTTLMinutes
	x := make(NodeMetrics)
	check := func(node uint32, want ...uint32) {
		t.Helper()
		var got rows.NodeSet
		if ok := x.AddMetrics(&got, 0, 1<<node); ok != (want != nil) || !slices.Equal(got.AppendTo(nil), want) {
			t.Errorf("metrics of node %d = %v, %v, want %v", node, got.AppendTo(nil), ok, want)
		}
	}
	loader, row := x.NewLoader(now), rows.LivenessRow{Present: 0b111}
	loader.AddRow(rows.LivenessKey{Metric: 3}, &row)
	row.Series[0].WrittenMinute, row.Series[1].WrittenMinute = now, now
	loader.AddRow(rows.LivenessKey{Metric: 5}, &row)
	loader.Finish()
	check(0, 3, 5) // includes the metric that was written long ago
	check(2)

	x.Evict(now+nodeTTLMinutes+1, func(node uint32) bool { return node == 1 })
	x.Add(0, 7)
	x.Add(1, 7)
	check(0)
	check(1, 3, 5, 7)
	x.Evict(2*now, func(uint32) bool { return false })
	if len(x) != 0 {
		t.Errorf("%d groups are left after all nodes fell silent, want 0", len(x))
	}
}
