package client

import (
	"fmt"
	"reflect"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestMatchListedLabelSets_CountsForAGateway(t *testing.T) {
	list := []*dmtv1.MetricInfo{{Metric: `m{env="prod"}`}}
	want := window.LabelSetMatch{Visible: window.LabelSetCount{Matched: 7, Total: 8}, Labels: []string{"env", "i"}}
	for i := range 7 {
		metric := fmt.Sprintf(`m{i="%d"}`, i)
		list = append(list, &dmtv1.MetricInfo{Metric: metric})
		if i < window.MaxLabelSetExamples {
			want.Visible.Examples = append(want.Visible.Examples, window.Metric(metric))
		}
	}

	sel, err := window.ParseSelector(`m{env!="prod"}`)
	if got := matchListedLabelSets(sel, list); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("matchListedLabelSets = %+v, %v, want %+v", got, err, want)
	}
}
