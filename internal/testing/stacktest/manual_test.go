//go:build stack && linux

package stacktest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/client"
)

// findInAlertingPage returns the first group of a pattern in docs/alerting.md.
func findInAlertingPage(t *testing.T, pattern string) string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/alerting.md")
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(pattern).FindSubmatch(page)
	if match == nil {
		t.Fatalf("docs/alerting.md does not match %s", pattern)
	}
	return string(match[1])
}

// writeDocumentedRules returns the path of a file with the documented rule group of that name.
func writeDocumentedRules(t *testing.T, group string) string {
	t.Helper()
	return writeConfig(t, findInAlertingPage(t, "```yaml\n(groups:\n  - name: "+group+"\n[^`]*)```"))
}

// alertReceiver takes the place of Alertmanager.
type alertReceiver struct {
	t    *testing.T
	addr string

	mu            sync.Mutex
	endsAtByAlert map[string]time.Time // in the future while the alert fires
}

func startAlertReceiver(t *testing.T) *alertReceiver {
	r := &alertReceiver{t: t, endsAtByAlert: make(map[string]time.Time)}
	server := httptest.NewServer(r)
	t.Cleanup(server.Close)
	r.addr = server.Listener.Addr().String()
	return r
}

func (r *alertReceiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	var alerts []model.Alert
	if err := json.NewDecoder(req.Body).Decode(&alerts); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range alerts {
		name := fmt.Sprint(a.Name(), " ", a.Labels["route"], a.Labels["alarm"], a.Labels["instance"])
		r.endsAtByAlert[strings.TrimSpace(name)] = a.EndsAt
	}
}

// waitForAlerts waits until the firing alerts include the given ones, or until none fires if there
// are none. An alert is its name, followed by its route, alarm or instance.
func (r *alertReceiver) waitForAlerts(want ...string) {
	r.t.Helper()
	waitFor(r.t, fmt.Sprintf("the alerts %q", want), func() error {
		r.mu.Lock()
		defer r.mu.Unlock()
		var firing []string
		for alert, endsAt := range r.endsAtByAlert {
			if endsAt.After(time.Now()) {
				firing = append(firing, alert)
			}
		}
		isMissing := func(alert string) bool { return !slices.Contains(firing, alert) }
		if slices.ContainsFunc(want, isMissing) || len(want) == 0 && len(firing) > 0 {
			return fmt.Errorf("%q are firing", firing)
		}
		return nil
	})
}

// startEvaluatingPrometheus starts a Prometheus that evaluates a documented rule group and scrapes the targets.
func (r *alertReceiver) startEvaluatingPrometheus(group string, targets ...string) prometheus {
	r.t.Helper()
	const config = `
global: {scrape_interval: 2s}
rule_files: [%s]
alerting: {alertmanagers: [{static_configs: [{targets: [%s]}]}]}
scrape_configs: [{job_name: dmt, static_configs: [{targets: [%s]}]}]
`
	text := fmt.Sprintf(config, writeDocumentedRules(r.t, group), r.addr, strings.Join(targets, ", "))
	return startPrometheus(r.t, freeAddrs(r.t, 1)[0], text, r.t.TempDir())
}

// recordCheckouts records n values with the Go client. They are dated back into a complete bucket, which
// the next evaluation reads.
func (c *cluster) recordCheckouts(route string, valueMs int64, n uint64) {
	c.t.Helper()
	recorder := c.client.Recorder("web-1", client.RecorderOptions{})
	recorder.AddIntNAt(fmt.Sprintf("checkout_ms{route=%q}", route), time.Now().Add(-20*time.Second), valueMs, n)
	if err := recorder.Flush(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
}

func TestStack_DocumentedQuantileRulesFireAndResolve(t *testing.T) {
	t.Parallel()
	c, receiver := startCluster(t), startAlertReceiver(t)
	_, follower := c.waitForLeader(1)
	prom, addr := receiver.startEvaluatingPrometheus("recorded"), freeAddrs(t, 1)[0]
	command := strings.NewReplacer("latency.yml", writeDocumentedRules(t, "latency"), "127.0.0.1:7171", follower.addr,
		"127.0.0.1:9093", receiver.addr, "127.0.0.1:9090", prom.addr).Replace(findInAlertingPage(t, `(?m)^(vmalert -.*)$`))
	startProcess(t, "vmalert", addr, append(strings.Fields(command), "-httpListenAddr="+addr)...)

	receiver.waitForAlerts("NoLatencies")
	c.recordCheckouts("/cart", 100, 100)
	c.recordCheckouts("/pay", 900, 100)
	receiver.waitForAlerts("SlowRoute /pay", "SlowRecordedRoute /pay")
	c.recordCheckouts("/pay", 100, 100_000) // the slow values are now beyond the p99
	receiver.waitForAlerts()

	receiver.mu.Lock()
	defer receiver.mu.Unlock()
	if len(receiver.endsAtByAlert) != 3 {
		t.Errorf("received the alerts %v, want none for /cart", receiver.endsAtByAlert)
	}
}

func TestStack_DocumentedHealthRulesFireAndResolve(t *testing.T) {
	t.Parallel()
	c, receiver := startCluster(t), startAlertReceiver(t)
	leader, follower := c.waitForLeader(1)
	prom := receiver.startEvaluatingPrometheus("dmt", c.members[0].addr, c.members[1].addr, c.members[2].addr)
	leader.kill()
	follower.kill()
	receiver.waitForAlerts("DmtMemberDown "+leader.addr, "DmtMemberDown "+follower.addr, "DmtAlarm no_leader")
	leader.start()
	follower.start()
	receiver.waitForAlerts()

	// DmtLosesValues would take over ten minutes to fire, so only check that its expression has data.
	prom.waitUntilTrue(findInAlertingPage(t, `alert: DmtLosesValues\n +expr: (.*) > 0\n`))
}
