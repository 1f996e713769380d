package integration

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

// Quarantined values are excluded on all members, can be queried explicitly, and return after a
// release.
func TestClient_Quarantine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		c := cluster.Client()
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		add := func(node string, values ...int64) {
			t.Helper()
			if _, err := c.AddValues(ctx, "latency", node, values, nil, ""); err != nil {
				t.Fatal(err)
			}
		}
		median := func(quarantined bool, count uint64, want float64, quarantines int) {
			t.Helper()
			for i, addr := range cluster.Addrs() {
				one := clientAt(t, addr)
				a, err := one.Query(ctx, window.Query{Metric: "latency", Quarantined: quarantined})
				if m, ok := a.Median(); err != nil || !ok || a.Count() != count || m.Value.Float64() != want || a.Quarantines != quarantines {
					t.Errorf("member %d returns %+v, %v, want %v of %d values and %d quarantines", i, a, err, want, count, quarantines)
				}
			}
		}
		add("good", 10, 20, 30, 40)
		add("bad", 9000)
		q := client.Quarantine{Deletion: client.Deletion{Metric: "latency", Nodes: []string{"bad"}}, Reason: "fan", By: "eve"}
		done, err := c.Quarantine(ctx, q)
		if err != nil || done.Values != 1 || done.Nodes != 1 || done.Unchanged || done.AppliedIndex == 0 {
			t.Fatalf("Quarantine = %+v, %v, want 1 value", done, err)
		}
		add("bad", 9000, 9000)
		median(false, 4, 25, 1)
		median(true, 3, 9000, 0)
		if done, err := c.Quarantine(ctx, q); err != nil || done.Values != 0 || !done.Unchanged {
			t.Errorf("Quarantine again = %+v, %v, want no change", done, err)
		}
		list, err := c.Quarantines(ctx, window.Linearizable)
		if err != nil || len(list) != 1 || list[0].Reason != "fan" || list[0].By != "eve" || !list[0].Ended.IsZero() || !list[0].To.IsZero() {
			t.Errorf("Quarantines = %+v, %v", list, err)
		}
		if done, err := c.Release(ctx, q); err != nil || done.Values != 3 || done.Unchanged {
			t.Errorf("Release = %+v, %v, want 3 values", done, err)
		}
		median(false, 7, 40, 0)
		if _, err := c.Query(ctx, window.Query{Metric: "latency", Quarantined: true}); !errors.Is(err, client.ErrUnknownMetric) {
			t.Errorf("Query of quarantined values after the release = %v", err)
		}
		var refused *client.RefusedError
		if _, err := c.Quarantine(ctx, client.Quarantine{Deletion: q.Deletion, Reason: "two\nlines"}); !errors.As(err, &refused) || refused.Field != "reason" {
			t.Errorf("Quarantine for two lines = %v", err)
		}
		if _, err := c.Quarantine(ctx, client.Quarantine{}); !errors.As(err, &refused) || refused.Field != "metric" {
			t.Errorf("Quarantine of nothing = %v", err)
		}
	})
}

func TestClient_RejectsQueryFieldsThatItWouldIgnore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1).Client()
		if _, err := c.AddValues(t.Context(), "latency", "n", []int64{1}, nil, ""); err != nil {
			t.Fatal(err)
		}

		f := func(q window.Query, wantOutliers, wantExplain string) {
			t.Helper()
			q.Metric = "latency"
			check := func(call string, err error, want string) {
				t.Helper()
				if e, ok := errors.AsType[*client.RefusedError](err); want == "" && err != nil || want != "" && (!ok || e.Field != want) {
					t.Errorf("%s(%+v) = %v, want a refusal of the field %q", call, q, err, want)
				}
			}

			_, err := c.Outliers(t.Context(), window.OutliersQuery{Query: q})
			check("Outliers", err, wantOutliers)
			_, err = c.Explain(t.Context(), window.ExplainQuery{Query: q, BaseNodes: []string{"n"}})
			check("Explain", err, wantExplain)
		}
		f(window.Query{}, "", "")
		f(window.Query{Method: window.NearestRank}, "method", "method")
		f(window.Query{Align: window.Strict}, "", "align")
	})
}

func TestClient_RejectsQuarantinedWhereItCannotReadThem(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1).Client()
		q := window.Query{Metric: "latency", Quarantined: true}

		errs := make(map[string]error)
		_, errs["Outliers"] = c.Outliers(t.Context(), window.OutliersQuery{Query: q})
		_, errs["Explain"] = c.Explain(t.Context(), window.ExplainQuery{Query: q, BaseNodes: []string{"n"}})
		errs["Sketches"] = nil
		for _, err := range c.Sketches(t.Context(), q) {
			errs["Sketches"] = err
		}

		for call, err := range errs {
			if e, ok := errors.AsType[*client.RefusedError](err); !ok || e.Field != "quarantined" {
				t.Errorf("%s = %v, want a refusal of the field quarantined", call, err)
			}
		}
	})
}
