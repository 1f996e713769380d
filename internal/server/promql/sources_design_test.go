package promql

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/window"
)

// This test plays "A worked case" of coverage/DESIGN.md, in which the present is 12:00:30.
func TestSources_WorkedCaseOfTheDesign(t *testing.T) {
	const minute = 60
	after11 := func(minutes int64) int64 { return lastStep - hour + minutes*minute }

	for _, hasOwnClient := range []bool{false, true} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			lost := window.Span{From: after11(2), To: after11(8)}
			s.play(
				run{metric: shop, node: "web-1", every: 15, from: longAgo, to: present, lost: lost},
				run{metric: shop, node: "web-2", every: 15, from: longAgo, to: after11(31)},
				run{metric: shop, node: "web-2", every: 15, from: after11(34), to: present},
			)
			if hasOwnClient {
				s.receive(`x{job="go"}`, "go-1", longAgo, present)
			}

			// The first gap is in the windows from 11:02 to 11:13, and the second in that of 11:34.
			for m, hasLoss := range map[int64]bool{1: false, 2: true, 13: true, 14: false, 34: false} {
				r := s.mustEval("sum(rate(x_count[5m]))", instant(after11(m)))
				isForwarded := strings.Contains(strings.Join(r.Infos, "\n"), "steps come from the upstream")
				isIncomplete := strings.Contains(strings.Join(r.Warnings, "\n"), "incomplete")

				wantForwarded, wantIncomplete := hasLoss && !hasOwnClient, hasLoss && hasOwnClient
				if isForwarded != wantForwarded || isIncomplete != wantIncomplete {
					t.Errorf("with an own client %t, the step at 11:%02d is forwarded: %t and incomplete: %t, want %t and %t",
						hasOwnClient, m, isForwarded, isIncomplete, wantForwarded, wantIncomplete)
				}
			}
		})
	}
}
