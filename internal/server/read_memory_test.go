package server_test

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/window"
)

// tinyProcessBytes is less than the heap of any test, so a query may always take 12 % of it.
const tinyProcessBytes = 5 << 20

// startWithRoutes returns a member with one value of each of ten routes, an hour ago.
func startWithRoutes(t *testing.T, o server.Options) *server.Server {
	srv := startReady(t, o)
	c := dial(t, srv.Addr())
	for route := range 10 {
		body := fmt.Sprintf(`{"metric":"lat{route=\"/%d\"}","node":"web-1","values":[1]}`, route)
		if status, text := c.post("AddValues", body); status != http.StatusOK {
			t.Fatalf("AddValues = %d %s, want success", status, text)
		}
	}
	time.Sleep(time.Hour)
	return srv
}

func slidingQuery(last, step string) string {
	return fmt.Sprintf(`{"metric":"lat{*}","group_by":["route"],"range":"2h","last":%q,"step":%q}`, last, step)
}

func TestQuery_NamesAStepAndAWindowThatFitIntoMemory(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startWithRoutes(t, server.Options{ProcessMemoryBytes: tinyProcessBytes}).Addr())
		status, text := c.post("Query", slidingQuery("8m", "10s"))
		advice := regexp.MustCompile(`a step of at least (\w+), a window of at most (\w+), or fewer than the 10 series`).FindStringSubmatch(text)
		if got := parseRejection(t, status, text); got != (rejection{"invalid_argument", window.ReasonTooMany, "query"}) || advice == nil {
			t.Fatalf("Query = %d %.500s, want too_many with a step and a window", status, text)
		}

		for _, body := range []string{slidingQuery("8m", advice[1]), slidingQuery(advice[2], "10s")} {
			if status, text := c.post("Query", body); status != http.StatusOK {
				t.Errorf("Query(%s) = %d %s, want success", body, status, text)
			}
		}
	})
}

func TestReads_AreRejectedByTheProcessThatLacksTheMemory(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		tiny := server.Options{ProcessMemoryBytes: tinyProcessBytes}
		smallMember, largeMember := startWithRoutes(t, tiny).Addr(), startWithRoutes(t, server.Options{}).Addr()
		smallGateway := startGateway(t, func(o *server.GatewayOptions) {
			withCluster("c0", largeMember)(o)
			o.ProcessMemoryBytes = tinyProcessBytes
		}).Addr()

		const want = "of memory that this server has for one query"
		large := slidingQuery("2h", "10s")
		patterns := url.Values{"match[]": strings.Split(strings.Repeat(`lat{a=~".{1000}"} `, 50), " ")[:50]}
		subquery := url.QueryEscape(`max_over_time(rate(lat_count[5h])[3h:1s])`)
		for _, address := range []string{smallMember, smallGateway} {
			c := dial(t, address)
			for method, body := range map[string]string{"Query": large, "QueryStream": large, "Watch": `{"query":` + large + `}`} {
				status, text := c.post(method, body)
				if parseRejection(t, status, text).code != "invalid_argument" || !strings.Contains(text, want) {
					t.Errorf("%s = %d %.300s, want an error that no client retries", method, status, text)
				}
			}
			wantPage(t, c, "/api/v1/query?query="+subquery, http.StatusBadRequest, want)
			wantPage(t, c, "/probe?record=n="+subquery, http.StatusBadRequest, want)
			wantPage(t, c, "/api/v1/labels?"+patterns.Encode(), http.StatusBadRequest, want)
			wantPage(t, c, "/metrics", http.StatusOK, `dmt_query_memory_bytes{class="small"} 0`)
			wantCount(t, address, "lat{*}", 10)
		}

		// A gateway relays the rejection of a member, and does not call its cluster unavailable.
		gateway := startGateway(t, withCluster("c0", smallMember)).Addr()
		_, err := countOf(t, gateway, &dmtv1.QueryRequest{Metric: "lat{*}", Last: "24h", Step: "10s", Range: "2h"})
		wantReason(t, err, window.ReasonTooMany, want)
	})
}

func TestGateway_ListsNames(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		status, text := dial(t, startGateway(t, nil, a, b).Addr()).post("Metrics", `{"names_only":true}`)
		if status != http.StatusOK || strings.Count(text, `"metric":"lat"`) != 1 {
			t.Errorf("Metrics = %d %s, want the one name", status, text)
		}
	})
}
