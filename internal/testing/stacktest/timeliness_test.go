//go:build stack && linux

package stacktest

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/common/model"
)

var (
	durationFlag = flag.Duration("dmt.duration", 30*time.Minute, "in BenchmarkTimeliness: time to poll for, after the warm-up")
	buildsFlag   = flag.String("dmt.builds", "", "in BenchmarkTimeliness: other binaries, as NAME=ABSOLUTE_PATH separated by commas")
	seedFlag     = flag.Uint64("dmt.seed", 1, "in BenchmarkTimeliness: seed of the requests")
	csvFlag      = flag.String("dmt.csv", "", "in BenchmarkTimeliness: absolute path of a file for all observations")
)

const (
	// The steps fall on all parts of dmt's buckets and of the scrape intervals. Shorter ones cost more CPU time.
	liveStep = 2300 * time.Millisecond
	pastStep = 7 * time.Second

	// pastMargin separates the last past step from the present, so that the next scrape of every target has arrived.
	pastMargin = 75 * time.Second

	// minOwnShare is the share of steps that the working tree's build must answer without forwarding.
	minOwnShare = 0.95

	// maxFailedQueries ends a run in which a server is broken.
	maxFailedQueries = 100

	treeBuild = "tree"
)

// BenchmarkTimeliness compares the results of Prometheus and of dmt builds with the truth of known requests.
// It runs once, in real time. cmd/dmt/internal/bench/DESIGN.md describes the method.
func BenchmarkTimeliness(b *testing.B) {
	if *durationFlag < 3*time.Minute {
		b.Fatalf("-dmt.duration is %v, but some queries need at least 3m", *durationFlag)
	}
	end := warmUp + *durationFlag
	run := startTimelinessRun(b, end)

	run.pollUntil(end)
	run.queryPast(min(end, time.Since(run.targets.start)) - pastMargin)

	report := timelinessReport{b: b, systems: run.systems, queries: run.queries}
	fmt.Printf("\nseed %d, %v; the longest poll took %v\n", *seedFlag, *durationFlag, run.longestPoll.Round(time.Millisecond))
	report.printAll()
	if *csvFlag != "" {
		if err := os.WriteFile(*csvFlag, report.formatCSV(run.targets.start), 0o600); err != nil {
			b.Error(err)
		}
	}

	for _, err := range run.failures[:min(5, len(run.failures))] {
		b.Errorf("one of %d failed queries: %v", len(run.failures), err)
	}
}

// evaluationMode says whether a step was queried at its own time or at the end of the run.
type evaluationMode string

const (
	modeLive evaluationMode = "live"
	modePast evaluationMode = "past"
)

var evaluationModes = []evaluationMode{modeLive, modePast}

// observation is a system's result at one step.
type observation struct {
	at       time.Duration
	value    float64 // 0 if isAbsent, which is how an alert treats it
	isAbsent bool    // the result was empty or NaN, or the query failed
	truth    float64

	// forwarded is the share of the response's steps that came from the upstream. A response does not say which.
	forwarded float64
	notes     []string // the reason for forwarding, and the warnings
}

// measuredSystem is Prometheus or a member, with its results.
type measuredSystem struct {
	*process
	isDMT        bool
	hasUpstream  bool
	observations map[evaluationMode]map[fleetQuery][]observation // in order of time
}

// timelinessRun is a fleet and the systems that observe it.
type timelinessRun struct {
	b           *testing.B
	targets     *fleetTargets
	queries     []fleetQuery
	systems     []*measuredSystem // Prometheus is first
	longestPoll time.Duration
	failures    []error
}

func startTimelinessRun(b *testing.B, end time.Duration) *timelinessRun {
	r := &timelinessRun{b: b}
	names, paths := listBuilds(b)

	var jobs []*fleetJob
	random := rand.New(rand.NewPCG(*seedFlag, 0))
	for _, interval := range []time.Duration{15 * time.Second, time.Minute} {
		jobs = append(jobs, generateBurstyJob(random, interval, end), generateSteadyJob(interval, end))
	}
	for _, job := range jobs {
		r.queries = append(r.queries, listFleetQueries(job)...)
	}

	addrs := freeAddrs(b, 2+2*len(names))
	promAddr, promptAddr, memberAddrs := addrs[0], addrs[1], addrs[2:]
	r.targets = startFleetTargets(b, jobs)
	prom := startPrometheus(b, promAddr, r.targets.prometheusConfig(memberAddrs, promptAddr), b.TempDir())
	r.systems = []*measuredSystem{{process: prom.process}}

	// A forwarded step is Prometheus' result, so a second member of each build shows dmt's own results.
	for i, addr := range memberAddrs {
		name, hasUpstream := names[i/2], i%2 == 0
		args := []string{paths[i/2], "serve", "--addr", addr, "--min-free-disk", "0"}
		if hasUpstream {
			args = append(args, "--prometheus-upstream", "http://"+promAddr)
		} else {
			name += "-alone"
		}
		r.systems = append(r.systems, &measuredSystem{process: startProcess(b, name, addr, args...), isDMT: true, hasUpstream: hasUpstream})
	}
	prompt := startProcess(b, treeBuild+"-alone-1s", promptAddr, paths[len(paths)-1], "serve", "--addr", promptAddr, "--min-free-disk", "0")
	r.systems = append(r.systems, &measuredSystem{process: prompt, isDMT: true})

	for _, s := range r.systems {
		s.observations = map[evaluationMode]map[fleetQuery][]observation{modeLive: {}, modePast: {}}
		s.callUntilOK(http.MethodGet, "/api/v1/query?query=1", "")
	}
	return r
}

// listBuilds compiles the working tree, and returns its binary after those of the flag.
func listBuilds(b *testing.B) (names, paths []string) {
	for build := range strings.FieldsFuncSeq(*buildsFlag, func(r rune) bool { return r == ',' }) {
		name, path, _ := strings.Cut(build, "=")
		if name == "" || name == treeBuild || !filepath.IsAbs(path) {
			b.Fatalf("-dmt.builds has %q: write NAME=ABSOLUTE_PATH, with another name than %q", build, treeBuild)
		}
		names, paths = append(names, name), append(paths, path)
	}

	path := filepath.Join(b.TempDir(), "dmt")
	if output, err := exec.CommandContext(b.Context(), "go", "build", "-o", path, "../../../cmd/dmt").CombinedOutput(); err != nil {
		b.Fatalf("build dmt: %v: %s", err, output)
	}
	return append(names, treeBuild), append(paths, path)
}

// pollUntil keeps service discovery current, and queries the present. A slow poll skips the next ones for all systems.
func (r *timelinessRun) pollUntil(end time.Duration) {
	ticker := time.NewTicker(liveStep)
	defer ticker.Stop()

	for range ticker.C {
		if err := r.targets.updateDiscovery(); err != nil {
			r.b.Fatal(err)
		}

		began := time.Now()
		for _, q := range r.queries {
			at := time.Since(r.targets.start)
			if at >= end || len(r.failures) >= maxFailedQueries {
				return
			}
			if at >= q.firstStep() {
				r.observe(modeLive, q, []time.Duration{at})
			}
		}
		r.longestPoll = max(r.longestPoll, time.Since(began))
	}
}

func (r *timelinessRun) queryPast(end time.Duration) {
	for _, q := range r.queries {
		var steps []time.Duration
		for at := q.firstStep(); at <= end; at += pastStep {
			steps = append(steps, at)
		}
		if len(steps) > 0 && len(r.failures) < maxFailedQueries {
			r.observe(modePast, q, steps)
		}
	}
}

// observe sends a query to all systems at once, and records one observation for each system and step.
func (r *timelinessRun) observe(mode evaluationMode, q fleetQuery, steps []time.Duration) {
	timeOf := func(at time.Duration) model.Time { return model.TimeFromUnixNano(r.targets.start.Add(at).UnixNano()) }
	path := fmt.Sprintf("/api/v1/query?time=%v", timeOf(steps[0]))
	if mode == modePast {
		path = fmt.Sprintf("/api/v1/query_range?start=%v&end=%v&step=%v", timeOf(steps[0]), timeOf(steps[len(steps)-1]), pastStep)
	}
	path += "&query=" + url.QueryEscape(q.expression())

	truths := make([]float64, len(steps))
	for i, at := range steps {
		truths[i] = q.truth(at)
	}

	var wg sync.WaitGroup
	errs := make([]error, len(r.systems))
	for i, s := range r.systems {
		if q.indicator == boundsIndicator && !s.isDMT {
			continue
		}
		wg.Go(func() {
			var result fleetResult
			result, errs[i] = s.queryFleet(path)
			for k, at := range steps {
				o := observation{at: at, truth: truths[k], forwarded: result.forwarded, notes: result.notes}
				value, isPresent := result.values[timeOf(at)]
				o.value, o.isAbsent = value, !isPresent
				s.observations[mode][q] = append(s.observations[mode][q], o)
			}
		})
	}
	wg.Wait()

	for _, err := range errs {
		if err != nil {
			r.failures = append(r.failures, err)
		}
	}
}
