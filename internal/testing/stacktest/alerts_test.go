//go:build stack && linux

package stacktest

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/common/model"
)

// alertQuantile has a window that still holds old values when a stopped sender must be noticed.
const alertQuantile = `histogram_quantile(0.99, rate(shop_seconds_bucket{job="shop"}[50s]))`

// An incident fires the first three rules. The others fire only if history or recent data is missing.
const alertRules = `
groups:
  - name: shop
    concurrency: 8
    rules:
      - alert: SlowInstance
        expr: ` + alertQuantile + ` > 1
      - alert: SlowJob
        expr: histogram_quantile(0.99, sum by (job, le) (rate(shop_seconds_bucket{job="shop"}[50s]))) > 1
      - alert: SlowUnderLoad
        expr: ` + alertQuantile + ` > 1 and rate(shop_requests_total[1m]) > 1
      - alert: SlowForLong
        expr: histogram_quantile(0.75, sum by (le) (rate(shop_seconds_bucket{job="shop"}[20m]))) > 1
      - alert: LowTraffic
        expr: sum(rate(shop_seconds_count{job="shop"}[2m])) < 200
      - alert: LowAvailability
        expr: sum(increase(shop_seconds_count{job="shop"}[20m])) / sum(increase(shop_requests_total{job="shop"}[20m])) < 0.999
`

// numIncidentAlerts counts two alerts for each of four instances, and one for the job.
const numIncidentAlerts = 2*4 + 1

func TestStack_AlertsFireOnTheFirstDay(t *testing.T) {
	t.Parallel()
	s := startStack(t)
	s.compareAlerts(s.waitForFirstValues)
}

// waitForFirstValues waits until dmt has values of its own. Only dmt has bounds.
func (s *stack) waitForFirstValues() {
	s.t.Helper()
	const firstValues = `increase(shop_seconds_count{dmt_bound="lower"}[1m]) > 0`
	waitFor(s.t, "the first values", func() error {
		if now := time.Now(); len(s.backend.Load().queryGraph(firstValues, now, now).Data.Result) == 0 {
			return fmt.Errorf("%s is empty", firstValues)
		}
		return nil
	})
}

func TestStack_AlertsFireWhileRemoteWriteIsStopped(t *testing.T) {
	t.Parallel()
	s := startStack(t)
	s.compareAlerts(func() {
		s.waitUntilDMTAnswers()
		s.rejectsWrites.Store(true)
	})
}

func TestStack_AlertsFireAcrossALeaderChange(t *testing.T) {
	t.Parallel()
	s := startStack(t)
	s.compareAlerts(func() {
		s.waitUntilDMTAnswers()
		leader, follower := s.waitForLeader(1)
		s.backend.CompareAndSwap(leader, follower)
		leader.kill()
	})
}

// waitUntilDMTAnswers waits until the quantiles of the alert rules come from dmt's own data.
func (s *stack) waitUntilDMTAnswers() {
	s.t.Helper()
	waitFor(s.t, "quantiles from dmt", func() error {
		at := time.Now().Truncate(evaluationInterval)
		g := s.backend.Load().queryGraph(alertQuantile, at, at)
		// A query for an unknown name is forwarded without a note, but then lacks the external labels.
		if !g.isFromDMT() || g.Data.Result[0].Metric["region"] == "" {
			return fmt.Errorf("the result is %v, with the notes %q", g.Data.Result, g.notes())
		}
		return nil
	})
}

// compareAlerts evaluates the rules on dmt and on Prometheus, and begins an incident as soon as
// prepare returns. Both must fire the same alerts, within one evaluation and one scrape interval.
func (s *stack) compareAlerts(prepare func()) {
	t := s.t
	t.Helper()
	// vmalert derives the offset of its evaluations from the file's name, so both use the same file.
	rules := writeConfig(t, alertRules)
	onDMT, onPrometheus := startVMAlert(t, "dmt", s.balancerURL, rules), startVMAlert(t, "prometheus", "http://"+s.prom.addr, rules)
	prepare()
	s.shop.beginIncident()
	waitFor(t, "the alerts on Prometheus", func() error {
		if alerts := onPrometheus.firedAlerts(); len(alerts) < numIncidentAlerts {
			return fmt.Errorf("%v have fired, want %d alerts", alerts, numIncidentAlerts)
		}
		return nil
	})
	const allowedDelay = evaluationInterval + scrapeInterval
	lastAt := slices.MaxFunc(slices.Collect(maps.Values(onPrometheus.firedAlerts())), time.Time.Compare)
	onDMT.waitForEvaluation(lastAt.Add(allowedDelay))

	got := onDMT.firedAlerts()
	var delays []time.Duration
	for alert, wantAt := range onPrometheus.firedAlerts() {
		gotAt, ok := got[alert]
		if !ok {
			t.Errorf("%s has not fired on dmt, want it within %v of %v", alert, allowedDelay, wantAt)
			continue
		}
		delete(got, alert)
		delay := gotAt.Sub(wantAt)
		delays = append(delays, delay)
		if delay.Abs() > allowedDelay {
			t.Errorf("%s has fired %v later on dmt than on Prometheus, want at most %v", alert, delay, allowedDelay)
		}
	}
	for alert, at := range got {
		t.Errorf("%s has fired on dmt at %v, but not on Prometheus", alert, at)
	}
	slices.Sort(delays)
	t.Logf("delays of the alerts on dmt: %v", delays)
}

// vmalert is a rule evaluator, together with the receiver of its notifications. Unlike polling, the
// receiver cannot miss a short alert.
type vmalert struct {
	*process

	mu             sync.Mutex
	firedAtByAlert map[string]time.Time
}

func startVMAlert(t testing.TB, sourceName, sourceURL, rulesPath string) *vmalert {
	t.Helper()
	v, addr := &vmalert{firedAtByAlert: make(map[string]time.Time)}, freeAddrs(t, 1)[0]
	receiver := httptest.NewServer(http.HandlerFunc(v.receiveAlerts))
	t.Cleanup(receiver.Close)
	v.process = startProcess(t, "vmalert on "+sourceName, addr, "vmalert", "-httpListenAddr="+addr, "-rule="+rulesPath,
		"-datasource.url="+sourceURL, "-notifier.url="+receiver.URL, "-evaluationInterval="+evaluationInterval.String())
	return v
}

func (v *vmalert) receiveAlerts(w http.ResponseWriter, r *http.Request) {
	var alerts []struct {
		Labels   model.Metric
		StartsAt time.Time // equals activeAt, because no rule has a "for"
	}
	if err := json.NewDecoder(r.Body).Decode(&alerts); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, a := range alerts {
		if alert := withoutExternalLabels(a.Labels); v.firedAtByAlert[alert].IsZero() {
			v.firedAtByAlert[alert] = a.StartsAt.Truncate(evaluationInterval) // as vmalert aligns the time of its query
		}
	}
}

// firedAlerts returns the evaluation timestamp at which each alert first fired.
func (v *vmalert) firedAlerts() map[string]time.Time {
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.firedAtByAlert)
}

// waitForEvaluation waits until the evaluation with the given timestamp has sent its alerts, which
// the start of a later one shows.
func (v *vmalert) waitForEvaluation(at time.Time) {
	v.t.Helper()
	waitFor(v.t, v.name, func() error {
		var response struct {
			Data struct {
				Groups []struct{ LastEvaluation time.Time }
			}
		}
		if err := json.Unmarshal(v.callUntilOK(http.MethodGet, "/api/v1/rules", ""), &response); err != nil {
			return err
		}
		if groups := response.Data.Groups; len(groups) == 0 || !groups[0].LastEvaluation.Truncate(evaluationInterval).After(at) {
			return fmt.Errorf("the last evaluation is %v, want one after %v", groups, at)
		}
		return nil
	})
}
