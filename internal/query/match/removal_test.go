package match

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestHasFurtherLabels_CountsTwiceOnlyIfTheExamplesLeaveItOpen(t *testing.T) {
	f := func(services int, further window.Metric, wantCounts int) {
		t.Helper()
		var stored []window.Metric
		for i := range services {
			stored = append(stored, window.Metric(fmt.Sprintf(`x{__res_job="%d"}`, i)))
		}
		stored = append(stored, further)

		counts := 0
		sel, _ := window.ParseSelector("x")
		got, err := HasFurtherLabels(sel, false, func(sel window.Selector) (found window.LabelSetMatch, _ error) {
			counts++
			for _, m := range stored {
				if sel.Match(m) {
					found.Visible.Matched++
					found.Visible.Examples = append(found.Visible.Examples, m)[:min(found.Visible.Matched, window.MaxLabelSetExamples)]
				}
			}
			return found, nil
		})
		if err != nil || got != (further != "") || counts != wantCounts {
			t.Errorf("HasFurtherLabels beside %v = %t, %v, after %d counts, want %d", stored, got, err, counts, wantCounts)
		}
	}
	f(0, "", 1)
	f(2, "", 1)
	f(2, `x{v="2"}`, 1)
	f(9, "", 2)
	f(9, `x{v="2"}`, 2)
}
