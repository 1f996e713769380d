package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
)

const (
	// repeatTimeLimit is the total wall time after which a query is no longer repeated on a server.
	repeatTimeLimit = 2 * time.Second

	// cpuAccountingDelay lets the server's threads go to sleep before their CPU time is read. The
	// kernel adds a running thread's time to its process only at the next tick.
	cpuAccountingDelay = 2 * time.Millisecond
)

// queryCost is the CPU time and wall time of one execution of a query.
type queryCost struct{ cpuTime, wallTime time.Duration }

// queryExecutions records all executions of one query on one server.
type queryExecutions struct {
	firstCost     queryCost
	repeatCosts   []queryCost
	totalWallTime time.Duration

	firstResult             *fleet.Result
	failure                 *statusError // error of the last execution; a failed query is not repeated
	firstRunOverlappedFlush bool         // the server flushed its head during the first execution of the query
}

// runQueries measures the selected queries, and returns the names of those that failed on the build
// under test.
func (r *fleetRun) runQueries(ctx context.Context) (failed []string, err error) {
	// Instant queries end on a bucket boundary, so that their cost does not depend on the second of the run.
	end := r.sentDataManifest.End - r.sentDataManifest.End%30
	queries := slices.DeleteFunc(r.sentDataManifest.Queries(end, wholeSeconds(r.options.queryStep)), func(q fleet.Query) bool {
		return !r.options.queryRegexp.MatchString(q.Name)
	})
	differing := make([][]string, len(r.servers))
	for _, q := range queries {
		results, err := r.measureQuery(ctx, q)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", q.Name, err)
		}
		r.reportQuery(q.Name, results)
		if results[0].failure != nil {
			failed = append(failed, q.Name)
		}
		for i := 1; i < len(results); i++ {
			if results[0].firstResult == nil || results[i].firstResult == nil {
				continue
			}
			if diff := results[0].firstResult.Diff(results[i].firstResult); diff != "" {
				r.reportResult(q.Name+"_differs"+r.comparisonSuffix(i), 1, "answers", "DIFFERS FROM THE BASELINE: %s", diff)
				differing[i] = append(differing[i], q.Name)
			}
		}
	}
	for i := 1; i < len(r.servers); i++ {
		r.reportResult("answers_differing"+r.comparisonSuffix(i), float64(len(differing[i])), "answers",
			"%s", strings.Join(differing[i], ", "))
	}
	if r.opts.cpuProfileDir != "" {
		err = r.profileQueries(ctx, slices.DeleteFunc(queries, func(q fleet.Query) bool { return slices.Contains(failed, q.Name) }))
	}
	return failed, err
}

// measureQuery runs a query on each server in turn, so that background noise affects all of them
// alike.
func (r *fleetRun) measureQuery(ctx context.Context, q fleet.Query) ([]queryExecutions, error) {
	results := make([]queryExecutions, len(r.servers))
	for i, s := range r.servers {
		if err := s.measureFirstExecution(ctx, q, &results[i]); err != nil {
			return nil, err
		}
	}
	for range r.options.maxRepeats {
		for i, s := range r.servers {
			t := &results[i]
			if t.failure != nil || t.totalWallTime > repeatTimeLimit {
				continue
			}
			cost, _, err := s.executeQuery(ctx, q)
			if err != nil && !errors.As(err, &t.failure) {
				return nil, err
			}
			t.repeatCosts, t.totalWallTime = append(t.repeatCosts, cost), t.totalWallTime+cost.wallTime
		}
	}
	return results, nil
}

func (s *measuredServer) measureFirstExecution(ctx context.Context, q fleet.Query, t *queryExecutions) error {
	if err := s.awaitIdle(ctx, idleWindowBetweenQueries); err != nil {
		return err
	}
	before, err := s.readFlushState(ctx)
	if err != nil {
		return err
	}
	// Scraping the member's metrics may have triggered a garbage collection, so wait again.
	if err := s.awaitIdle(ctx, idleWindowBetweenQueries); err != nil {
		return err
	}
	cost, body, err := s.executeQuery(ctx, q)
	if err != nil && !errors.As(err, &t.failure) {
		return err
	}
	after, err := s.readFlushState(ctx)
	if err != nil {
		return err
	}
	t.firstCost, t.totalWallTime, t.firstRunOverlappedFlush = cost, cost.wallTime, after.isFlushing || after.flushCount != before.flushCount
	if t.failure == nil {
		t.firstResult, err = fleet.ParseResult(body)
	}
	return err
}

// executeQuery runs a query once. The returned cost is also valid if the error is a *statusError.
func (s *measuredServer) executeQuery(ctx context.Context, q fleet.Query) (queryCost, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	time.Sleep(cpuAccountingDelay)
	before, err := s.currentCounters()
	if err != nil {
		return queryCost{}, nil, err
	}
	began := time.Now()
	body, queryErr := s.run.httpGet(ctx, s.url+q.Path)
	wall := time.Since(began)
	if queryErr != nil && !errors.As(queryErr, new(*statusError)) {
		return queryCost{}, nil, s.annotateError(queryErr)
	}
	time.Sleep(cpuAccountingDelay)
	after, err := s.currentCounters()
	if err != nil {
		return queryCost{}, nil, err
	}
	return queryCost{cpuTime: after.cpuTime - before.cpuTime, wallTime: wall}, body, queryErr
}

// reportQuery reports the cost of a query on each server. It omits the cost of a query that failed
// on the dmt build under test. For the other server it reports the cost even then, as a lower
// bound.
func (r *fleetRun) reportQuery(name string, results []queryExecutions) {
	for i, t := range results {
		if t.failure != nil {
			r.reportResult(name+"_failed"+r.resultSuffix(i), 1, "queries", "FAILED after %.1f s: %v", t.totalWallTime.Seconds(), t.failure)
		}
	}
	compare := func(figure string, read func(queryExecutions) serverMeasurement) {
		r.reportComparison(name+figure, "ms", func(i int) serverMeasurement {
			v := read(results[i])
			v.isMissing = v.isMissing || i == 0 && results[i].failure != nil
			return v
		})
	}
	if r.servers[0].hasProcessCounters {
		compare("_first", func(t queryExecutions) serverMeasurement {
			note := "CPU"
			if t.firstRunOverlappedFlush {
				note += ", including a flush"
			}
			return serverMeasurement{value: milliseconds(t.firstCost.cpuTime), note: note}
		})
		compare("_repeat", func(t queryExecutions) serverMeasurement {
			return serverMeasurement{value: milliseconds(t.medianCost().cpuTime), note: fmt.Sprintf("CPU, median of %d", len(t.repeatCosts)), isMissing: len(t.repeatCosts) == 0}
		})
	}
	compare("_wall", func(t queryExecutions) serverMeasurement {
		note := "first"
		if len(t.repeatCosts) > 0 {
			note += ", then " + formatResultValue(milliseconds(t.medianCost().wallTime))
		}
		if t.firstResult != nil {
			note += "; " + t.firstResult.Summary
		}
		return serverMeasurement{value: milliseconds(t.firstCost.wallTime), note: note}
	})
}

// medianCost returns the median CPU time and wall time of all executions after the first. It
// returns zeros if the query ran only once.
func (t queryExecutions) medianCost() queryCost {
	n := len(t.repeatCosts)
	if n == 0 {
		return queryCost{}
	}
	var cpu, wall []time.Duration
	for _, one := range t.repeatCosts {
		cpu, wall = append(cpu, one.cpuTime), append(wall, one.wallTime)
	}
	slices.Sort(cpu)
	slices.Sort(wall)
	return queryCost{cpuTime: (cpu[(n-1)/2] + cpu[n/2]) / 2, wallTime: (wall[(n-1)/2] + wall[n/2]) / 2}
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1e3 }

// profileQueries repeats each query for --duration under the CPU profiler. It must run after all
// measurements, because profiling would distort them.
func (r *fleetRun) profileQueries(ctx context.Context, queries []fleet.Query) error {
	s := r.servers[0]
	for _, q := range queries {
		r.printProgress("profiling %s for %v", q.Name, r.opts.duration)
		err := r.runWithProfile(ctx, q.Name, r.opts.duration, func() error {
			ctx, cancel := context.WithTimeout(ctx, r.opts.duration+s.requestTimeout())
			defer cancel()
			for end := time.Now().Add(r.opts.duration); time.Now().Before(end); {
				if _, err := r.httpGet(ctx, s.url+q.Path); err != nil {
					return s.annotateError(fmt.Errorf("%s: %w", q.Name, err))
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
