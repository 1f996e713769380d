package failure

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestPartition_PutsEachMetricInOnePart(t *testing.T) {
	for _, texts := range [][]string{nil, {`status="500"`}, {`status=~"5..",route!="/a"`, `error_type!="",route!~"/a|\""`}} {
		rule, err := Parse(texts)
		if err != nil {
			t.Fatal(err)
		}
		parts, ok := rule.Partition(32)
		if !ok {
			t.Fatalf("%q has too many parts", texts)
		}

		for i := range 18 {
			metric, err := window.ParseMetric(fmt.Sprintf("m{status=%q,route=%q,error_type=%q}",
				[]string{"200", "500", ""}[i%3], []string{"/a", "/b", `"`}[i/3%3], []string{"", "timeout"}[i/9]))
			if err != nil {
				t.Fatal(err)
			}

			var matches []Part
			for _, p := range parts {
				selector, err := window.NewSelector("m", p.Conditions...)
				if err != nil {
					t.Fatal(err)
				}
				if selector.Match(metric) {
					matches = append(matches, p)
				}
			}
			if len(matches) != 1 || matches[0].HasFailed != rule.MatchGroup(metric.Group(rule.Labels())) {
				t.Errorf("under %q, %s is in the parts %v; want one with HasFailed %v", texts, metric, matches, rule.MatchGroup(metric.Group(rule.Labels())))
			}
		}

		if _, ok := rule.Partition(len(parts) - 1); ok {
			t.Errorf("%q has %d parts, but Partition(%d) succeeds", texts, len(parts), len(parts)-1)
		}
	}
}
