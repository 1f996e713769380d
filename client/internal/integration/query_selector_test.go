package integration

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestMedianTracker_ReadsOnlyTheMetricThatItWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, clustertest.Options{}).Client()
		if _, err := c.AddValues(t.Context(), `lat{route="/a"}`, "web-1", []int64{90, 90, 90}, nil, ""); err != nil {
			t.Fatal(err)
		}

		tracker := c.MedianTracker("lat")
		tracker.AddValue("web-1", 7)
		if got := tracker.EstimateMedian(); got != 7 {
			t.Errorf("EstimateMedian() = %v, %v, want 7", got, tracker.Err())
		}
	})
}

func TestClient_KeepsTheMeaningAndSpellingOfASelector(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), startCluster(t, 1, clustertest.Options{}).Client()
		for node, metric := range map[string]string{"old": "lat", "new": `lat{version="2"}`} {
			if _, err := c.AddValues(ctx, metric, node, []int64{1}, nil, ""); err != nil {
				t.Fatal(err)
			}
		}

		for selector, want := range map[window.Metric]int{"lat": 2, "lat{*}": 2, "lat{only}": 1} {
			q := window.Query{Metric: selector}
			if a, err := c.Query(ctx, q); err != nil || a.Metric != selector || a.Results[0].Nodes != want {
				t.Errorf("Query(%s) = %+v, %v, want %d nodes", selector, a, err, want)
			}
			if o, err := c.Outliers(ctx, window.OutliersQuery{Query: q}); err != nil || o.Metric != selector || o.Nodes != want {
				t.Errorf("Outliers(%s) = %+v, %v, want %d nodes", selector, o, err, want)
			}
			for u, err := range c.Watch(ctx, q, client.WatchOptions{}) {
				if err != nil || u.Metric != selector || u.Results[0].Nodes != want {
					t.Errorf("Watch(%s) = %+v, %v, want %d nodes", selector, u, err, want)
				}
				break
			}

			sketches := 0
			for part, err := range c.Sketches(ctx, q) {
				if err != nil {
					t.Fatal(err)
				}
				sketches += len(part)
			}
			nodes, nodesErr := c.Nodes(ctx, string(selector), window.Linearizable)
			metrics, metricsErr := c.MetricsOf(ctx, string(selector), window.Linearizable)
			matched, matchErr := c.MatchLabelSets(ctx, string(selector))
			got := [...]int{sketches, len(nodes), len(metrics), matched.Visible.Matched}
			if err := errors.Join(nodesErr, metricsErr, matchErr); err != nil || got != [...]int{want, want, want, want} {
				t.Errorf("%s has %v sketches, nodes, metrics and matches, %v; want %d of each", selector, got, err, want)
			}
		}

		// The * that a read gains on its way must not confirm a removal.
		_, err := c.Delete(ctx, client.Deletion{Metric: "lat"})
		if refused, ok := errors.AsType[*client.RefusedError](err); !ok || refused.Reason != window.ReasonFurtherLabels {
			t.Errorf("Delete(lat) = %v, want the reason %s", err, window.ReasonFurtherLabels)
		}
		if done, err := c.Delete(ctx, client.Deletion{Metric: "lat{only}"}); err != nil || done.Values != 1 {
			t.Errorf("Delete(lat{only}) = %+v, %v, want one value", done, err)
		}
	})
}
