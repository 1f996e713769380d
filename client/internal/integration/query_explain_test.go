package integration

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The service has more label sets than a query may have groups, because the pod is a label.
func TestExplain_FindsTheCauseAndAgreesWithQuery(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const labelSets = window.MaxGroups + 1
		c, ctx := startCluster(t, 1, clustertest.Options{Client: client.Options{MaxMetrics: labelSets}}).Client(), t.Context()
		var recorders [7]*client.Recorder
		for i := range recorders {
			recorders[i] = c.Recorder(fmt.Sprint("web-", i), client.RecorderOptions{})
		}
		start := time.Now()
		for w := range 2 {
			for i := range labelSets {
				value := int64(1000 + i%97)
				if w == 1 && i%5 == 1 && i%4 == 2 {
					value *= 3
				}
				recorders[i%7].AddInt(fmt.Sprintf(`m{__res_job="j%d",pod="%d",route="/%d"}`, i%4, i, i%5), value)
			}
			time.Sleep(time.Minute)
			if err := c.Flush(ctx); err != nil {
				t.Fatal(err)
			}
		}
		span := window.Between(start.Add(time.Minute), start.Add(2*time.Minute))
		for _, q := range []window.Query{{}, {Vote: window.PerNode, Exclude: []string{"web-3"}}, {MaxShare: sketch.Whole / 5}} {
			q.Metric, q.Span, q.Quantiles = "m{*}", span, []float64{0.99}
			e, err := c.Explain(ctx, window.ExplainQuery{Query: q})
			if err != nil || e.Verdict != window.Localised || len(e.Causes) != 1 || e.Causes[0].Metric != `m{job="j2",route="/1",*}` {
				t.Fatalf("Explain(%+v) = %+v, %v, want the route /1 of the job j2", q, e, err)
			}
			for _, side := range []struct {
				span    window.Span
				metric  window.Metric
				portion window.Portion
			}{
				{e.Base.Span, q.Metric, e.All.Base}, {e.Current.Span, q.Metric, e.All.Current},
				{e.Base.Span, e.Causes[0].BaseMetric, e.Causes[0].Selected.Base}, {span, e.Causes[0].Metric, e.Causes[0].Selected.Current},
			} {
				q.Span, q.Metric = side.span, side.metric
				a, err := c.Query(ctx, q)
				if err != nil || a.Count() != side.portion.Count || a.Results[0].Estimates[0].Estimate != side.portion.Quantile {
					t.Errorf("Query(%+v) = %+v, %v, but the explanation has %+v", q, a, err, side.portion)
				}
			}
		}

		q := window.ExplainQuery{Query: window.Query{Metric: "m{*}", Span: span}, BaseOffset: time.Hour}
		if e, err := c.Explain(ctx, q); !errors.Is(err, client.ErrNoData) || e.All.Current.Count != labelSets || e.Verdict != window.Undecided {
			t.Errorf("Explain with an empty base = %+v, %v, want ErrNoData", e, err)
		}
		q.BaseMetric = "other"
		if !errors.Is(errorOfExplain(t, c, q), client.ErrUnknownMetric) {
			t.Errorf("Explain with an unknown base: %v, want ErrUnknownMetric", errorOfExplain(t, c, q))
		}
		q.Step = time.Minute
		if err := errorOfExplain(t, c, q); !errors.As(err, new(*client.RefusedError)) {
			t.Errorf("Explain with a step: %v, want a RefusedError", err)
		}
	})
}

func errorOfExplain(t *testing.T, c *client.Client, q window.ExplainQuery) error {
	_, err := c.Explain(t.Context(), q)
	return err
}
