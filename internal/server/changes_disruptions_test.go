package server_test

import (
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestChanges_ListsDisruptionsAtMembersAndGateways(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		add := func(metric string, from, until int, value int64) {
			for age := from; age > until; age-- {
				addAt(t, cluster, metric, "web-1", minutesAgo(age).Unix(), slices.Repeat([]int64{value}, 60)...)
			}
		}
		add(`lat_ms{__res_job="dead"}`, 20, 8, 50)
		add(`lat_ms{__res_job="broken",code="200"}`, 20, 8, 50)
		add(`lat_ms{__res_job="broken",code="503"}`, 8, 0, 1)

		requests := func(from, until int, count, failed uint64) window.Requests {
			return window.Requests{Span: window.Span{From: minutesAgo(from).Unix(), To: minutesAgo(until).Unix()}, Count: count, Failed: failed}
		}
		want := []window.Disruption{{
			Kind: window.DisruptionStopped, Name: "lat_ms", Metric: `lat_ms{job="dead",*}`,
			Before: requests(20, 9, 660, 0), After: requests(8, 0, 0, 0),
		}, {
			Kind: window.DisruptionFailing, Name: "lat_ms", Metric: `lat_ms{job="broken",*}`,
			Before: requests(20, 9, 660, 0), After: requests(8, 0, 480, 480),
			FailedLabels: []window.Label{{Name: "code", Value: "503"}}, Effects: []int{0},
		}}

		q := window.ChangesQuery{Span: window.Between(minutesAgo(60), minutesAgo(0))}
		for _, c := range []*client.Client{cluster.Client(), connectTo(t, startGateway(t, nil, cluster).Addr(), "")} {
			got, err := c.Changes(t.Context(), q)
			if err != nil || !reflect.DeepEqual(got.Disruptions, want) || len(got.Changes) != 1 {
				t.Errorf("Changes = %+v and %q, %v; want %+v and one change", got.Disruptions, describeChanges(got), err, want)
			}
		}
	})
}
