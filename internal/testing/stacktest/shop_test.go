//go:build stack && linux

package stacktest

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// historyLength is the time for which Prometheus has samples of the shop before dmt receives any.
const historyLength = 30 * time.Minute

// shopTargets are the names under which the shop is scraped, each at its own offset.
var shopTargets = []struct{ job, instance string }{
	{"shop", "web-1"}, {"shop", "web-2"}, {"shop", "web-3"}, {"shop", "web-4"},
	{"bucketless", "web-5"}, // Prometheus drops the buckets when it scrapes
	{"unsent", "web-6"},     // Prometheus stores the buckets, but does not send them
}

// shop is a scrape target that serves 100 requests a second. Its counters are functions of time, so
// that its live samples continue a generated history.
type shop struct {
	addr       string
	startedAt  time.Time
	incidentAt atomic.Pointer[time.Time]
}

func startShop(t *testing.T) *shop {
	s := &shop{startedAt: time.Now().Add(-historyLength)}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		s.writeSamples(w, time.Now(), "", "", true)
	}))
	t.Cleanup(server.Close)
	s.addr = server.Listener.Addr().String()
	return s
}

// beginIncident makes all further requests take 4 s.
func (s *shop) beginIncident() { s.incidentAt.Store(new(time.Now())) }

// writeSamples writes the counters as of the given time. The labels end in a comma, and the suffix
// ends each line.
func (s *shop) writeSamples(w io.Writer, at time.Time, labels, suffix string, hasBuckets bool) {
	const period = 100 * time.Millisecond // of ten requests
	all := int(at.Sub(s.startedAt) / period)
	fast := all
	if incidentAt := s.incidentAt.Load(); incidentAt != nil {
		fast = min(all, int(incidentAt.Sub(s.startedAt)/period))
	}
	write := func(name, ownLabels string, value int) {
		fmt.Fprintf(w, "%s{%s%s} %d%s\n", name, labels, ownLabels, value, suffix)
	}
	if hasBuckets {
		for le, n := range map[string]int{"0.1": 4 * fast, "0.25": 8 * fast, "0.5": 10 * fast, "2.5": 10 * fast, "7.5": 10 * all, "+Inf": 10 * all} {
			write("shop_seconds_bucket", fmt.Sprintf(`route="pay",le=%q`, le), n)
		}
	}
	write("shop_seconds_sum", `route="pay"`, 2*fast+40*(all-fast))
	write("shop_seconds_count", `route="pay"`, 10*all)
	write("shop_requests_total", `route="pay"`, 10*all)
	write("shop_build_info", `version="7"`, 1)
}

// formatHistory returns the shop's samples up to the present, with timestamps in seconds. The labels end in a comma.
func (s *shop) formatHistory(externalLabels string) string {
	var text strings.Builder
	for at := s.startedAt; at.Before(time.Now()); at = at.Add(scrapeInterval) {
		for _, target := range shopTargets {
			labels := fmt.Sprintf("%sjob=%q,instance=%q,", externalLabels, target.job, target.instance)
			s.writeSamples(&text, at, labels, fmt.Sprintf(" %.3f", float64(at.UnixMilli())/1000), target.job != "bucketless")
		}
	}
	return text.String()
}

// createHistory returns a data directory for Prometheus with the shop's samples up to the present.
func (s *shop) createHistory(t *testing.T) string {
	t.Helper()
	dir, input := t.TempDir(), writeConfig(t, s.formatHistory("")+"# EOF\n")
	cmd := exec.CommandContext(t.Context(), "promtool", "tsdb", "create-blocks-from", "openmetrics", input, dir)
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("promtool: %v: %s", err, output)
	}
	return dir
}

// staticConfigs returns the shop's targets as elements of a YAML flow sequence.
func (s *shop) staticConfigs() string {
	var configs []string
	for _, target := range shopTargets {
		configs = append(configs, fmt.Sprintf("{targets: [%q], labels: {job: %s, instance: %s}}", s.addr, target.job, target.instance))
	}
	return strings.Join(configs, ", ")
}
