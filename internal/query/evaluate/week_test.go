package evaluate

import (
	"cmp"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

// Each hour has new nodes, and there are more rows than the buffer holds.
func TestWeekPass_CountsAndDeclaresItsNodes(t *testing.T) {
	const days, nodesPerHour = 100, 10
	var rows []testRow
	values := sketchOf(1)
	for i := range days * 24 * nodesPerHour {
		rows = append(rows, testRow{at: int64(i / nodesPerHour * 3600), node: 2*i + 1, values: values})
	}

	o := Options{Query: window.Query{ByHour: true}, Precision: precision, Batching: Batching{MergedRows: 128, BytesPerWorker: 1 << 16}}
	_, o.Memory = querymem.New(querymem.Limits{}, nil).Open(t.Context())
	e := New(testSource{}, o)
	defer e.Close()

	evaluation := e.Start(nil, nil)
	pass := WeekPass(&o.Query, window.Span{To: days * 86400}, o.Memory)
	if err := cmp.Or(pass.Run(&sliceScan{rows: rows}, evaluation), evaluation.Finish(nil)); err != nil || len(e.Results) != 24 {
		t.Fatalf("got %d results, %v; want 24", len(e.Results), err)
	}
	for _, r := range e.Results {
		if r.Count != days*nodesPerHour || r.Nodes != days*nodesPerHour {
			t.Errorf("%v has %d values of %d nodes, want %d of each", r.WeekPart, r.Count, r.Nodes, days*nodesPerHour)
		}
	}
	if got, want := o.Memory.PeakBytes(), int64(len(rows)*16); got < want {
		t.Errorf("the pass declared %d bytes, want at least %d", got, want)
	}
}
