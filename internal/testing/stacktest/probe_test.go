//go:build stack && linux

package stacktest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/common/model"
)

// alertmanagerConfig sends each change of each alert to a webhook at once.
const alertmanagerConfig = `
route: {receiver: test, group_by: ["..."], group_wait: 0s, group_interval: 1s}
receivers: [{name: test, webhook_configs: [{url: %q, send_resolved: true}]}]
`

// probeStack is a cluster, the Prometheus of docs/alerting.md that probes it, and an Alertmanager.
type probeStack struct {
	*cluster
	prom prometheus

	mu            sync.Mutex
	notifications []string // such as "firing SlowRoute /pay", in order of arrival
}

func startProbeStack(t *testing.T, c *cluster) *probeStack {
	t.Helper()
	s, addrs := &probeStack{cluster: c}, freeAddrs(t, 2)
	webhook := httptest.NewServer(http.HandlerFunc(s.receiveNotification))
	t.Cleanup(webhook.Close)
	startAlertmanager(t, addrs[0], fmt.Sprintf(alertmanagerConfig, webhook.URL))
	s.waitForLeader(1)

	config := strings.NewReplacer(
		"probe.yml", writeDocumentedRules(t, "probe"), "127.0.0.1:9093", addrs[0],
		"127.0.0.1:7171", s.members[0].addr, "127.0.0.1:7172", s.members[1].addr, "127.0.0.1:7173", s.members[2].addr,
	).Replace(findInAlertingPage(t, "```yaml\n(rule_files:[^`]*)```"))
	s.prom = startPrometheus(t, addrs[1], config, t.TempDir())
	return s
}

// startAlertmanager starts an Alertmanager that listens only on addr, without the gossip of a cluster.
func startAlertmanager(t *testing.T, addr, config string) {
	t.Helper()
	program, err := exec.LookPath("alertmanager")
	if err != nil {
		t.Fatalf("%v; run this test with .ci/run stack", err)
	}

	root := filepath.Join(program, "../../..") // of the unpacked package, where it finds its templates
	p := startProcess(t, "alertmanager", addr, "env", "--chdir="+root, program, "--config.file="+writeConfig(t, config),
		"--storage.path="+t.TempDir(), "--web.listen-address="+addr, "--cluster.listen-address=")
	p.callUntilOK(http.MethodGet, "/-/ready", "")
}

func (s *probeStack) receiveNotification(w http.ResponseWriter, r *http.Request) {
	var message struct {
		Alerts []struct {
			Status string
			Labels model.LabelSet
		}
	}
	if err := json.NewDecoder(r.Body).Decode(&message); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range message.Alerts {
		text := fmt.Sprintf("%s %s %s", a.Status, a.Labels[model.AlertNameLabel], a.Labels["route"])
		s.notifications = append(s.notifications, strings.TrimSpace(text))
	}
}

// waitForNotifications waits for the next notifications, and fails the test if they are others.
func (s *probeStack) waitForNotifications(want ...string) {
	s.t.Helper()
	began := time.Now()
	var got []string
	waitFor(s.t, fmt.Sprintf("the notifications %q", want), func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.notifications) < len(want) {
			return fmt.Errorf("%q have arrived", s.notifications)
		}
		got, s.notifications = s.notifications, nil
		return nil
	})

	if !slices.Equal(got, want) {
		s.t.Fatalf("received the notifications %q, want %q", got, want)
	}
	s.t.Logf("%q after %.0f s", want, time.Since(began).Seconds())
}

func TestStack_ProbeFiresAndResolvesThroughAlertmanager(t *testing.T) {
	t.Parallel()
	s := startProbeStack(t, startCluster(t))
	s.waitForNotifications("firing NoLatencies")
	s.prom.waitUntilTrue(findInAlertingPage(t, `alert: DmtProbeWarns\n +expr: (.*)\n`)) // the metric is unknown

	s.recordCheckouts("/cart", 100, 100)
	s.recordCheckouts("/pay", 900, 100)
	s.waitForNotifications("resolved NoLatencies", "firing SlowRoute /pay")

	s.recordCheckouts("/pay", 100, 100_000) // the slow values are now beyond the p99
	s.waitForNotifications("resolved SlowRoute /pay")
}

func TestStack_ProbeShowsAnOutageAndResolvesNothing(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.recordCheckouts("/pay", 900, 100)
	s := startProbeStack(t, c)
	s.waitForNotifications("firing SlowRoute /pay")

	// Two members are down, and the third has no leader.
	leader, follower := s.waitForLeader(1)
	leader.kill()
	follower.kill()
	s.waitForNotifications("firing DmtProbeFails")
	s.prom.waitUntilTrue("absent(route:checkout_ms:p99_lower)")

	leader.start()
	s.waitForNotifications("resolved DmtProbeFails")
	s.prom.waitUntilTrue(`ALERTS{alertname="SlowRoute", alertstate="firing"}`)
}
