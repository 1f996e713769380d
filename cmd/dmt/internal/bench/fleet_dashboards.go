package bench

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// concurrentPanels is the number of connections that a browser opens to one server.
	concurrentPanels = 6

	// A dashboard reloads once in each step of its graphs, but within these limits.
	minReloadInterval = 30 * time.Second
	maxReloadInterval = 5 * time.Minute
)

// dashboard is one dashboard that stays open while data arrives.
type dashboard struct {
	name       string // prefix of its figures
	timeRange  time.Duration
	panelCount int
	loadTimes  []time.Duration // wall time until the last panel had its response

	mu           sync.Mutex
	errorByPanel map[string]error // the last one of each panel
}

// runWithDashboards runs send while the dashboards of --dashboards query the build under test. It waits for the loads
// that have begun, and reports their times. Panels that fail are added to r.failedQueries.
func (r *fleetRun) runWithDashboards(ctx context.Context, send func() error) error {
	config := r.sentDataManifest.Config // send changes the manifest
	sending, stop := context.WithCancel(ctx)
	defer stop()

	var dashboards []*dashboard
	var viewers errgroup.Group
	for _, timeRange := range r.options.dashboardRanges {
		d := &dashboard{name: "dashboard_" + window.FormatDuration(timeRange), timeRange: timeRange, errorByPanel: map[string]error{}}
		dashboards = append(dashboards, d)
		viewers.Go(func() error { return r.reloadDashboard(ctx, sending, config, d) })
	}

	err := send()
	stop()
	if err := errors.Join(err, viewers.Wait()); err != nil {
		return err
	}

	for _, d := range dashboards {
		r.reportDashboard(d)
	}
	return nil
}

// reloadDashboard loads d at least once, and again until sending ends.
func (r *fleetRun) reloadDashboard(ctx, sending context.Context, config fleet.Config, d *dashboard) error {
	step := d.timeRange / fleet.GraphSteps
	for {
		began := time.Now()
		end := r.logClockNow().Unix()
		panels := slices.DeleteFunc(config.Queries(end-end%10, wholeSeconds(step)), func(q fleet.Query) bool {
			listsPastPods := q.IsByPod && wholeSeconds(d.timeRange) > config.LifetimeSeconds
			return listsPastPods || !r.options.queryRegexp.MatchString(q.Name)
		})
		if err := r.loadPanels(ctx, d, panels); err != nil {
			return err
		}
		d.panelCount = len(panels)
		d.loadTimes = append(d.loadTimes, time.Since(began))

		select {
		case <-sending.Done():
			return nil
		case <-time.After(time.Until(began.Add(min(max(step, minReloadInterval), maxReloadInterval)))):
		}
	}
}

// loadPanels sends the queries of one load. It records the errors that the server returns, and fails only on others.
func (r *fleetRun) loadPanels(ctx context.Context, d *dashboard, panels []fleet.Query) error {
	s := r.servers[0]
	var requests errgroup.Group
	requests.SetLimit(concurrentPanels)
	for _, q := range panels {
		requests.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
			defer cancel()

			_, err := s.run.httpGet(ctx, s.url+q.Path)
			if errors.As(err, new(*statusError)) {
				d.mu.Lock()
				defer d.mu.Unlock()
				d.errorByPanel[q.Name] = err
				return nil
			}
			if err != nil {
				return s.annotateError(fmt.Errorf("%s of %s: %w", q.Name, d.name, err))
			}
			return nil
		})
	}
	return requests.Wait()
}

func (r *fleetRun) reportDashboard(d *dashboard) {
	slices.Sort(d.loadTimes)
	n := len(d.loadTimes)
	r.reportResult(d.name+"_wall", d.loadTimes[n/2].Seconds(), "s", "median of %d loads of %d panels", n, d.panelCount)
	r.reportResult(d.name+"_slowest", d.loadTimes[n-1].Seconds(), "s", "the slowest load")

	for _, panel := range slices.Sorted(maps.Keys(d.errorByPanel)) {
		name := d.name + "_" + panel
		r.reportResult(name+"_failed", 1, "queries", "FAILED: %v", d.errorByPanel[panel])
		r.failedQueries = append(r.failedQueries, name)
	}
}
