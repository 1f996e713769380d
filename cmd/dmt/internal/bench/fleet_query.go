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
	// repeatBudget is the wall time after which a subject does not repeat a query again.
	repeatBudget = 2 * time.Second

	// accountingDelay lets the server's threads go to sleep after a response. The kernel
	// adds the time of a running thread to its process only at the next tick.
	accountingDelay = 2 * time.Millisecond
)

// trial is the cost of one execution of a query.
type trial struct{ cpu, wall time.Duration }

// trials are the executions of one query on one subject.
type trials struct {
	first   trial
	repeats []trial
	spent   time.Duration // wall time of all

	answer  *fleet.Answer // of the first
	failure *statusError  // of the last; a query that has failed is not repeated
	flushed bool          // a flush overlapped the first
}

// runQueries measures the selected queries, and returns the names of those that the build
// under test failed to answer.
func (r *fleetRun) runQueries(ctx context.Context) (failed []string, err error) {
	// Grafana aligns a graph to its step. 30 s suit both the default step and the buckets of 10 s.
	end := r.sent.End - r.sent.End%30
	queries := slices.DeleteFunc(r.sent.Queries(end, seconds(r.options.step)), func(q fleet.Query) bool {
		return !r.options.selected.MatchString(q.Name)
	})
	var differing []string
	for _, q := range queries {
		results, err := r.measureQuery(ctx, q)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", q.Name, err)
		}
		r.reportQuery(q.Name, results)
		if results[0].failure != nil {
			failed = append(failed, q.Name)
		}
		if len(results) > 1 && results[0].answer != nil && results[1].answer != nil {
			if diff := results[0].answer.Diff(results[1].answer); diff != "" {
				r.report(q.Name+"_differs", 1, "answers", "DIFFERS FROM THE BASELINE: %s", diff)
				differing = append(differing, q.Name)
			}
		}
	}
	if len(r.subjects) > 1 {
		r.report("answers_differing", float64(len(differing)), "answers", "%s", strings.Join(differing, ", "))
	}
	if r.args.cpuProfile != "" {
		err = r.profileQueries(ctx, slices.DeleteFunc(queries, func(q fleet.Query) bool { return slices.Contains(failed, q.Name) }))
	}
	return failed, err
}

// measureQuery runs a query on the subjects in turns, so that they meet the same noise.
func (r *fleetRun) measureQuery(ctx context.Context, q fleet.Query) ([]trials, error) {
	results := make([]trials, len(r.subjects))
	for i, s := range r.subjects {
		if err := s.queryFirst(ctx, q, &results[i]); err != nil {
			return nil, err
		}
	}
	for range r.options.repeats {
		for i, s := range r.subjects {
			t := &results[i]
			if t.failure != nil || t.spent > repeatBudget {
				continue
			}
			cost, _, err := s.query(ctx, q)
			if err != nil && !errors.As(err, &t.failure) {
				return nil, err
			}
			t.repeats, t.spent = append(t.repeats, cost), t.spent+cost.wall
		}
	}
	return results, nil
}

func (s *subject) queryFirst(ctx context.Context, q fleet.Query, t *trials) error {
	if err := s.awaitIdle(ctx, queryWindow); err != nil {
		return err
	}
	before, err := s.flushState(ctx)
	if err != nil {
		return err
	}
	// Reading the metrics may have started a garbage collection.
	if err := s.awaitIdle(ctx, queryWindow); err != nil {
		return err
	}
	cost, body, err := s.query(ctx, q)
	if err != nil && !errors.As(err, &t.failure) {
		return err
	}
	after, err := s.flushState(ctx)
	if err != nil {
		return err
	}
	t.first, t.spent, t.flushed = cost, cost.wall, after.running || after.count != before.count
	if t.failure == nil {
		t.answer, err = fleet.ParseAnswer(body)
	}
	return err
}

// query runs a query once. The cost is valid with a *statusError too.
func (s *subject) query(ctx context.Context, q fleet.Query) (trial, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	time.Sleep(accountingDelay)
	before, err := s.counters()
	if err != nil {
		return trial{}, nil, err
	}
	began := time.Now()
	body, queryErr := s.bench.get(ctx, s.url+q.Path)
	wall := time.Since(began)
	if queryErr != nil && !errors.As(queryErr, new(*statusError)) {
		return trial{}, nil, s.explain(queryErr)
	}
	time.Sleep(accountingDelay)
	after, err := s.counters()
	if err != nil {
		return trial{}, nil, err
	}
	return trial{cpu: after.cpu - before.cpu, wall: wall}, body, queryErr
}

// reportQuery leaves out the cost of a query that the build under test has failed. That of
// a failed baseline is reported, since it is a lower bound.
func (r *fleetRun) reportQuery(name string, results []trials) {
	for i, t := range results {
		if t.failure != nil {
			r.report(name+"_failed"+subjectSuffix[i], 1, "queries", "FAILED after %.1f s: %v", t.spent.Seconds(), t.failure)
		}
	}
	compare := func(figure string, read func(trials) reading) {
		r.compare(name+figure, "ms", func(i int) reading {
			v := read(results[i])
			v.missing = v.missing || i == 0 && results[i].failure != nil
			return v
		})
	}
	if r.subjects[0].metered {
		compare("_first", func(t trials) reading {
			note := "CPU"
			if t.flushed {
				note += ", including a flush"
			}
			return reading{value: milliseconds(t.first.cpu), note: note}
		})
		compare("_repeat", func(t trials) reading {
			return reading{value: milliseconds(t.median().cpu), note: fmt.Sprintf("CPU, median of %d", len(t.repeats)), missing: len(t.repeats) == 0}
		})
	}
	compare("_wall", func(t trials) reading {
		note := "first"
		if len(t.repeats) > 0 {
			note += ", then " + figureText(milliseconds(t.median().wall))
		}
		if t.answer != nil {
			note += "; " + t.answer.Summary
		}
		return reading{value: milliseconds(t.first.wall), note: note}
	})
}

// median returns the median CPU time and the median wall time of the repeats, or zeros.
func (t trials) median() trial {
	n := len(t.repeats)
	if n == 0 {
		return trial{}
	}
	var cpu, wall []time.Duration
	for _, one := range t.repeats {
		cpu, wall = append(cpu, one.cpu), append(wall, one.wall)
	}
	slices.Sort(cpu)
	slices.Sort(wall)
	return trial{cpu: (cpu[(n-1)/2] + cpu[n/2]) / 2, wall: (wall[(n-1)/2] + wall[n/2]) / 2}
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1e3 }

// profileQueries repeats each query for --duration under the profiler. It runs after all
// measurements, which it would disturb.
func (r *fleetRun) profileQueries(ctx context.Context, queries []fleet.Query) error {
	s := r.subjects[0]
	for _, q := range queries {
		r.say("profiling %s for %v", q.Name, r.args.duration)
		err := r.profile(ctx, q.Name, r.args.duration, func() error {
			ctx, cancel := context.WithTimeout(ctx, r.args.duration+s.requestTimeout())
			defer cancel()
			for end := time.Now().Add(r.args.duration); time.Now().Before(end); {
				if _, err := r.get(ctx, s.url+q.Path); err != nil {
					return s.explain(fmt.Errorf("%s: %w", q.Name, err))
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
