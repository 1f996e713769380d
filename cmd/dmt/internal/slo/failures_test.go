package slo_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slo"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The labels of the groups and of the rule are drawn, so that they sort in any order and may overlap.
func TestCountFailures_MatchesGroupsWhateverTheLabelNames(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		r := rand.New(rand.NewPCG(1, 2))
		var names []string
		for _, i := range r.Perm(26)[:4] {
			names = append(names, fmt.Sprintf("%c", 'a'+i))
		}

		cluster := startCluster(t, raftfsm.Options{})
		var metrics []window.Metric
		for range 20 {
			text := "m{"
			for _, name := range names {
				text += fmt.Sprintf("%s=%q,", name, oneOf(r, "", "x", "y"))
			}
			m, err := window.ParseMetric(text[:len(text)-1] + "}")
			if err != nil {
				t.Fatal(err)
			}
			metrics = append(metrics, m)
			addAt(t, cluster, string(m), "web-1", time.Now().Add(-5*time.Minute).Unix(), 1)
		}

		clients := []*client.Client{cluster.Client(), connectTo(t, startGateway(t, cluster))}
		for range 30 {
			r.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
			q := window.Query{Metric: "m{*}", GroupBy: names[:r.IntN(4)], Counts: []window.Range{window.AtMost(sketch.Int(1).Real())}}
			rule, err := failure.Parse([]string{oneOf(r, names...) + `="x"`, oneOf(r, names...) + `=""`})
			if err != nil {
				t.Fatal(err)
			}

			type counts struct{ all, failed uint64 }
			want := make(map[string]counts)
			for _, m := range metrics {
				group := fmt.Sprint(m.Group(slices.Sorted(slices.Values(q.GroupBy))))
				sum := want[group]
				sum.all++
				if rule.MatchGroup(m.Group(rule.Labels())) {
					sum.failed++
				}
				want[group] = sum
			}

			c := oneOf(r, clients...)
			answer, err := c.Query(t.Context(), q)
			if err != nil {
				t.Fatal(err)
			}
			f, err := slo.CountFailures(t.Context(), clienthook.Of(c), q, answer, rule)
			got := make(map[string]counts)
			for i, result := range f.Answer.Results {
				got[fmt.Sprint(result.Labels)] = counts{result.Count, f.Failed[i]}
			}
			if err != nil || !maps.Equal(got, want) {
				t.Errorf("CountFailures by %q with %q = %v, %v; want %v", q.GroupBy, rule.Alternatives(), got, err, want)
			}
		}
	})
}
