package integration

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// One of five nodes is slow. It must rank first, and the median without it must equal the median of
// the other four.
func TestOutliers_FindsTheSlowNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1).Client()
		for i := range 5 {
			var values []int64
			for k := range 40 {
				v := int64(1000 + 10*k + i)
				if i == 3 {
					v *= 10
				}
				values = append(values, v)
			}
			if _, err := c.AddValues(t.Context(), "m", fmt.Sprint("web-", i), values, nil, ""); err != nil {
				t.Fatal(err)
			}
		}
		o, err := c.Outliers(t.Context(), window.OutliersQuery{Query: window.Query{Metric: "m"}, Top: 2})
		if err != nil || o.Nodes != 5 || o.Count != 200 || len(o.List) != 2 {
			t.Fatalf("Outliers: %+v, %v", o, err)
		}
		slow := o.List[0]
		if slow.Node != "web-3" || slow.Share != 0.2 || slow.Distance < 100 || slow.Shift.Lower <= 0 {
			t.Errorf("the first is %+v, want web-3", slow)
		}
		rest, err := c.Query(t.Context(), window.Query{Metric: "m", Nodes: []string{"web-[!3]"}})
		if median, _ := rest.Median(); err != nil || median != slow.Without {
			t.Errorf("the median of the others is %+v, %v, the estimate without the node is %+v", median, err, slow.Without)
		}
		if e := (sketch.Estimate{}); slow.Median == e || slow.Median.Empty {
			t.Errorf("its own median is %+v", slow.Median)
		}
		var refused *client.RefusedError
		if _, err := c.Outliers(t.Context(), window.OutliersQuery{Query: window.Query{Metric: "m"}, Top: -1}); !errors.As(err, &refused) || refused.Field != "top" {
			t.Errorf("Top -1: %v", err)
		}
		if _, err := c.Outliers(t.Context(), window.OutliersQuery{Query: window.Query{Metric: "n"}}); !errors.Is(err, client.ErrUnknownMetric) {
			t.Errorf("an unknown metric: %v", err)
		}
		if _, err := c.Outliers(t.Context(), window.OutliersQuery{Query: window.Query{Metric: "m", Span: window.Span{From: 0, To: 10}}}); !errors.Is(err, client.ErrNoData) {
			t.Errorf("no data: %v", err)
		}
	})
}
