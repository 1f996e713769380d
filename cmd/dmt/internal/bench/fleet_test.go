package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

func TestSendRemoteWrite_RetriesLikePrometheus(t *testing.T) {
	f := func(statuses []int, wantRetried, wantRejected uint64, wantErr bool) {
		t.Helper()
		next := make(chan int, len(statuses))
		for _, status := range statuses {
			next <- status
		}
		close(next)
		b := newRunWithHandler(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(<-next) }))
		s := &measuredServer{run: b, url: b.addrs[0]}
		err := s.sendRemoteWrite(t.Context(), nil)
		if (err != nil) != wantErr || s.retriedCount.Load() != wantRetried || s.rejectedCount.Load() != wantRejected {
			t.Errorf("write with statuses %v = %v, %d retried, %d rejected; want error %v, %d, %d",
				statuses, err, s.retriedCount.Load(), s.rejectedCount.Load(), wantErr, wantRetried, wantRejected)
		}
	}
	f([]int{204}, 0, 0, false)
	f([]int{503, 204}, 1, 0, false)
	f([]int{400}, 0, 1, false)
	f([]int{401}, 0, 0, true)
}

func TestCountBounds_LimitTheLabelSetsOfAQuery(t *testing.T) {
	f := func(series, ageDays int, want ...string) {
		t.Helper()
		begin := time.Date(2026, 3, 10, 12, 0, 0, 0, time.UTC)
		m := fleetManifest{Config: fleet.Config{Series: series, Begin: begin.Unix(), Classic: true}, AgeDays: ageDays}
		if got := m.countBounds(); !slices.Equal(got, want) {
			t.Errorf("countBounds for %d series and %d days = %q, want %q", series, ageDays, got, want)
		}
	}
	f(200_000, 0, "", "")
	f(300, 36, "", "")
	f(50_000, 5, "", "2026-03-07T00:00:00Z", "2026-03-09T00:00:00Z", "")
	f(200_000, 2, "", "2026-03-09T00:00:00Z", "2026-03-10T00:00:00Z", "")
}

func TestRunQueries_ReportsDifferencesAndFailures(t *testing.T) {
	newFakeServer := func(value, failAt string) *measuredServer {
		b := newRunWithHandler(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case strings.Contains(r.URL.Path, failAt):
				http.Error(w, "too slow", http.StatusServiceUnavailable)
			case strings.HasSuffix(r.URL.Path, "/values"):
				io.WriteString(w, `{"data":["a"]}`)
			default:
				fmt.Fprintf(w, `{"data":{"result":[{"metric":{},"value":[0,%q]}]}}`, value)
			}
		}))
		return &measuredServer{run: b, url: b.addrs[0]}
	}
	own, base := newFakeServer("1", "/service/"), newFakeServer("2", "/instance/")
	victoria := newFakeServer("3", "/label/")
	victoria.cluster = &localCluster{product: productVictoriaMetrics}
	o := &fleetOptions{seriesCount: 50, podsPerService: 1, podLifetime: 1e9, queryStep: 1e9, queryPattern: "p99_5m|list"}
	if err := o.compileQueries(); err != nil {
		t.Fatal(err)
	}
	own.run.results = newResultPrinter(cli.Streams{}, &cli.Output{Format: "json"})
	r := &fleetRun{scenarioRun: own.run, options: o, servers: []*measuredServer{own, base}, sentDataManifest: fleetManifest{Config: o.config()}}
	failed, err := r.runQueries(t.Context())
	if err != nil || fmt.Sprint(failed) != "[list_services]" {
		t.Errorf("runQueries = %v, %v, want list_services to fail", failed, err)
	}
	var got []string
	for _, f := range r.results.results {
		got = append(got, f.Figure)
	}
	const want = "p99_5m_wall p99_5m_wall_base p99_5m_wall_ratio p99_5m_differs list_services_failed list_services_wall_base " +
		"list_pods_failed_base list_pods_wall list_pods_wall_base list_pods_wall_ratio answers_differing"
	if got := strings.Join(got, " "); got != want {
		t.Errorf("figures are\n%s, want\n%s", got, want)
	}

	r.servers, r.results.results, got = append(r.servers, victoria), nil, nil
	if _, err := r.runQueries(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, f := range r.results.results {
		got = append(got, f.Figure)
	}
	for _, name := range strings.Fields(want + " p99_5m_wall_vm p99_5m_wall_ratio_vm p99_5m_differs_vm list_pods_failed_vm") {
		if !slices.Contains(got, name) {
			t.Errorf("with VictoriaMetrics, the figures %v lack %s", got, name)
		}
	}
}

func TestRunWithDashboards_ReportsLoadsAndFailedPanels(t *testing.T) {
	var mu sync.Mutex
	var listedLabels []string
	b := newRunWithHandler(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		listedLabels = append(listedLabels, path.Base(path.Dir(r.URL.Path)))
		if strings.Contains(r.URL.Path, "/instance/") {
			http.Error(w, "too slow", http.StatusServiceUnavailable)
		}
	}))
	b.results = newResultPrinter(cli.Streams{}, &cli.Output{Format: "json"})
	o := &fleetOptions{
		seriesCount: 50, podsPerService: 1, podLifetime: 24 * time.Hour, liveDuration: time.Minute,
		queryPattern: "list", dashboardTexts: []string{"1h", "30d"},
	}
	if err := errors.Join(o.parseDashboards(), o.compileQueries()); err != nil {
		t.Fatal(err)
	}
	r := &fleetRun{scenarioRun: b, options: o, servers: []*measuredServer{{run: b, url: b.addrs[0]}}}
	r.sentDataManifest.Config = o.config()

	if err := r.runWithDashboards(t.Context(), func() error { return nil }); err != nil {
		t.Fatal(err)
	}

	slices.Sort(listedLabels)
	if want := []string{"instance", "service", "service"}; !slices.Equal(listedLabels, want) {
		t.Errorf("the dashboards listed %v, want %v: that of 30 days lists no pods", listedLabels, want)
	}
	if want := []string{"dashboard_1h_list_pods"}; !slices.Equal(r.failedQueries, want) {
		t.Errorf("failed queries = %v, want %v", r.failedQueries, want)
	}
	var figures []string
	for _, f := range b.results.results {
		figures = append(figures, f.Figure)
	}
	const want = "dashboard_1h_wall dashboard_1h_slowest dashboard_1h_list_pods_failed dashboard_30d_wall dashboard_30d_slowest"
	if got := strings.Join(figures, " "); got != want {
		t.Errorf("figures are\n%s, want\n%s", got, want)
	}
}

func TestReloadDashboard_LoadsOnceAStepWithinLimits(t *testing.T) {
	f := func(timeRange time.Duration, wantLoads int) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			s := newServerInMemory(t, func(http.ResponseWriter, *http.Request) {})
			o := &fleetOptions{seriesCount: 50, podsPerService: 1, podLifetime: time.Hour, queryPattern: "p99_5m"}
			if err := o.compileQueries(); err != nil {
				t.Fatal(err)
			}
			r := &fleetRun{scenarioRun: s.run, options: o, servers: []*measuredServer{s}}

			sending, stop := context.WithTimeout(t.Context(), 5*time.Minute+time.Second)
			defer stop()
			d := &dashboard{timeRange: timeRange}
			if err := r.reloadDashboard(t.Context(), sending, o.config(), d); err != nil || len(d.loadTimes) != wantLoads {
				t.Errorf("a dashboard of %v loads %d times, %v, want %d", timeRange, len(d.loadTimes), err, wantLoads)
			}
		})
	}
	f(time.Hour, 11)
	f(4*time.Hour, 6)
	f(30*24*time.Hour, 2)
}

func TestAwaitTotals_WaitsForEveryMember(t *testing.T) {
	f := func(settle time.Duration, wantBuilt bool) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			// The baseline plans its totals only in its first flush.
			plannedAt := time.Now().Add(5 * time.Second)
			builtAt := plannedAt.Add(time.Minute)
			own := newServerInMemory(t, func(http.ResponseWriter, *http.Request) {})
			base := newServerInMemory(t, func(w http.ResponseWriter, _ *http.Request) {
				if now := time.Now(); now.After(plannedAt) && now.Before(builtAt) {
					io.WriteString(w, "dmt_store_unbuilt_totals 2\n")
				}
			})
			own.hasProcessCounters = true
			base.hasProcessCounters = true
			r := &fleetRun{scenarioRun: own.run, options: &fleetOptions{waitForIdleTimeout: settle}, servers: []*measuredServer{own, base}}

			err := r.awaitTotals(t.Context())
			if built := time.Now().After(builtAt); err != nil || built != wantBuilt {
				t.Errorf("awaitTotals with --settle %v = %v, totals built: %v, want %v", settle, err, built, wantBuilt)
			}
		})
	}
	f(time.Second, true)
	f(0, false)
}

func TestAwaitTotals_FailsIfTheyAreNeverBuilt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServerInMemory(t, func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(time.Minute) // reaches the timeout in fewer requests
			io.WriteString(w, "dmt_store_unbuilt_totals 2\n")
		})
		s.hasProcessCounters = true
		r := &fleetRun{scenarioRun: s.run, options: &fleetOptions{waitForIdleTimeout: time.Second}, servers: []*measuredServer{s}}

		const want = "2 sets of totals are unbuilt after 6h"
		if err := r.awaitTotals(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("awaitTotals = %v, want %q", err, want)
		}
	})
}

// newServerInMemory returns a server that can be used in a synctest bubble.
func newServerInMemory(t *testing.T, handler http.HandlerFunc) *measuredServer {
	t.Helper()
	var network memnet.Network
	listener, err := network.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: handler}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { server.Close() })

	b := &scenarioRun{opts: &options{}, transport: &http.Transport{DialContext: network.DialContext}, streams: cli.Streams{Err: io.Discard}}
	t.Cleanup(b.transport.CloseIdleConnections)
	return &measuredServer{run: b, url: "http://" + listener.Addr().String()}
}
