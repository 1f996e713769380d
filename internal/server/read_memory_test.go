package server_test

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server"
)

// tinyProcessBytes allows a query between 2.4 and 15 MiB, depending on the heap of the other tests.
const tinyProcessBytes = 20 << 20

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
		const large = `{"metric":"lat{*}","group_by":["route"],"range":"2h","last":"2h","step":"10s","bins":70}`
		patterns := url.Values{"match[]": slices.Repeat([]string{`lat{a=~".{1000}"}`}, 400)} // 20 MiB
		subquery := url.QueryEscape(`max_over_time(rate(lat_count[5h])[30h:1s])`)
		for _, address := range []string{smallMember, smallGateway} {
			c := dial(t, address)
			for method, body := range map[string]string{"Query": large, "QueryStream": large, "Watch": `{"query":` + large + `}`} {
				status, text := c.post(method, body)
				if parseRejection(t, status, text).code != "invalid_argument" || !strings.Contains(text, "fewer than the 10 series") {
					t.Errorf("%s = %d %.300s, want advice in an error that no client retries", method, status, text)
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
		wantPage(t, dial(t, gateway), "/api/v1/query?query="+subquery, http.StatusBadRequest, want)
	})
}

func TestQuery_SendsAllPartsOfManyResultsInOrder(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		member := startWithRoutes(t, server.Options{}).Addr()
		gateway := startGateway(t, withCluster("c0", member)).Addr()
		time.Sleep(3 * time.Hour)

		// Each of the 1,000 windows has the value of each route.
		var want []string
		for route := range 10 {
			want = append(want, slices.Repeat([]string{fmt.Sprintf(`"/%d"`, route)}, 1000)...)
		}
		end := time.Now().Truncate(time.Minute)
		query := fmt.Sprintf(`{"metric":"lat{*}","group_by":["route"],"range":"5h","step":"10s","from":%q,"to":%q}`,
			end.Add(-10_000*time.Second).Format(time.RFC3339), end.Format(time.RFC3339))

		for _, address := range []string{member, gateway} {
			for _, method := range []string{"Query", "QueryStream"} {
				status, text := dial(t, address).post(method, query)
				if got := regexp.MustCompile(`"/\d"`).FindAllString(text, -1); status != http.StatusOK || !slices.Equal(got, want) {
					t.Errorf("%s = %d with %d results, want %d in order: %.300s", method, status, len(got), len(want), text)
				}
			}
		}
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
