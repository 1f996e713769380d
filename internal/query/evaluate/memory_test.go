package evaluate

import (
	"math"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

// Each row has one value in a bin of its own, so the sketches that an evaluation holds are far larger than its rows.
func TestEvaluation_DeclaresItsSketches(t *testing.T) {
	const steps, length = 1000, 400
	var rows []testRow
	var windows []window.Span
	for at := range int64(steps) {
		rows = append(rows, testRow{at: at, values: sketchOf(int64(1000 * math.Pow(1.02, float64(at))))})
		windows = append(windows, window.Span{From: max(0, at+1-length), To: at + 1})
	}

	f := func(o Options, exportsPartials bool, wantBytes int64) {
		t.Helper()
		_, o.Memory = querymem.New(querymem.Limits{}, nil).Open(t.Context())
		o.Precision = precision
		e := New(testSource{}, o)
		defer e.Close()
		if exportsPartials {
			e.ExportPartials(precision, nil)
		}

		evaluation := e.Start(nil, nil)
		if err := WindowPasses(o.Query, windows, steps)[0].Run(&sliceScan{rows: rows}, evaluation); err != nil {
			t.Fatal(err)
		}
		if err := evaluation.Finish(nil); err != nil || o.Memory.PeakBytes() < wantBytes {
			t.Errorf("Finish = %v with %d bytes declared, want at least %d", err, o.Memory.PeakBytes(), wantBytes)
		}
	}

	const frontStackBytes = length * length / 2 * 16
	f(Options{}, false, frontStackBytes)
	f(Options{}, true, frontStackBytes+2*steps*length) // two batches, with at least a byte for each bin
}
