package server_test

import (
	"net/http"
	"regexp"
	"testing"
)

func TestGateway_ExportsOnlyItsOwnMetrics(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		c := dial(t, startGateway(t, nil, a, b).Addr())
		wantCount(t, c.address, "lat", 3)
		wantPage(t, c, "/metrics", http.StatusOK,
			"\ndmt_requests_total{", "\ndmt_query_seconds_count{", "\ndmt_query_rows_merged_total 2\n", "\ndmt_ingest_ack_seconds_count ",
			"\ndmt_upstream_requests_total{", "\ndmt_gateway_calls_total{", "\ngo_goroutines ")
		own := regexp.MustCompile(`^dmt_(build_info|connections|gateway_|ingest_ack_|query_|refusals_|requests_|upstream_)`)
		_, body := c.get("/metrics")
		for _, m := range regexp.MustCompile(`(?m)^# TYPE (dmt_\w+)`).FindAllStringSubmatch(body, -1) {
			if !own.MatchString(m[1]) {
				t.Errorf("/metrics has %s, want it only on a member", m[1])
			}
		}
	})
}
