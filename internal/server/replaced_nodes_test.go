package server_test

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestRollOut_IsNotCalledMissing(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		now := time.Now().Unix()
		send := func(job, node string, firstAge, lastAge int64) {
			for age := firstAge; age >= lastAge; age -= 2 {
				addAt(t, cluster, fmt.Sprintf("lat{job=%q}", job), node, now-60*age, 1)
			}
		}
		send("shop", "old-pod", 24, 16)
		send("shop", "new-pod", 16, 0)
		send("cart", "lost-pod", 24, 16)

		for _, address := range []string{cluster.Addr(0), startGateway(t, nil, cluster).Addr()} {
			a, err := connectTo(t, address, "").Query(t.Context(), window.Query{Metric: "lat{*}", Span: window.Last(10 * time.Minute)})
			if c := a.Completeness; err != nil || c.Missing != 2 || c.Replaced != 1 || len(c.NotReplaced) != 1 || c.NotReplaced[0] != c.MissingNodes[0] {
				t.Errorf("completeness = %+v, %v; want two missing nodes, of which lost-pod is not replaced", c, err)
			}

			f := func(path string, wantsLoss bool) {
				t.Helper()
				_, body := dial(t, address).get(path)
				if strings.Contains(body, "old-pod") || strings.Contains(body, "lost-pod") != wantsLoss || strings.Contains(body, "1 of 3 nodes") != wantsLoss {
					t.Errorf("%s = %s, want no old-pod, and lost-pod: %v", path, body, wantsLoss)
				}
			}
			for selector, wantsLoss := range map[string]bool{`lat{job="shop"}`: false, `lat{job=~".+"}`: true} {
				f("/metric?last=10m&metric="+url.QueryEscape(selector), wantsLoss)
				f(instantQuery("histogram_quantile(0.5, sum(rate("+selector+"[10m])))"), wantsLoss)
			}
		}
	})
}
