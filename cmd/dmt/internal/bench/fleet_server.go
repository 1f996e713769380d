package bench

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// idleCoreFraction is the CPU usage, as a fraction of one core, below which a server counts as
	// idle.
	idleCoreFraction = 0.05

	// idleWindowAfterIngest is how long a server must use no CPU after ingest to count as idle. It
	// is long because background work may pause between its steps. Between queries, the shorter
	// idleWindowBetweenQueries applies.
	idleWindowAfterIngest    = 500 * time.Millisecond
	idleWindowBetweenQueries = 20 * time.Millisecond

	// firstScrapeDelay exceeds the ten seconds for which dmt waits for further buckets of a new classic histogram.
	firstScrapeDelay = 13 * time.Second

	// totalsPlanDelay exceeds the time between two flushes. A member plans new totals only in a flush, so it may
	// report no unbuilt ones for that long, although some are due.
	totalsPlanDelay = 12 * time.Second

	// minTotalsTimeout ends the wait for a member that cannot build its totals, unless --settle is longer. A smaller
	// value would fail runs with a large past.
	minTotalsTimeout = 6 * time.Hour
)

// measuredServer is a dmt member, dmt cluster or other product that the fleet scenario
// measures.
type measuredServer struct {
	run                *scenarioRun
	name               string
	url                string
	cluster            *localCluster // nil if the server is the existing cluster at --addr
	pid                int
	hasProcessCounters bool // the operating system reports the CPU time, writes and memory of the process

	retriedCount, rejectedCount atomic.Uint64 // counts of remote write requests
}

func (b *scenarioRun) newMeasuredServer(name string, c *localCluster) *measuredServer {
	m := c.members[0]
	s := &measuredServer{run: b, name: name, url: b.memberURL(m.addr), cluster: c, pid: m.cmd.Process.Pid}
	_, err := s.readProcessCounters()
	if s.hasProcessCounters = err == nil; !s.hasProcessCounters {
		b.printProgress("CPU time, writes and memory of %s are not measured: %v", name, err)
	}
	return s
}

// requestTimeout returns the timeout for one request. It is longer than the server's own query
// timeout, so that a slow query ends with the server's error.
func (s *measuredServer) requestTimeout() time.Duration {
	return max(s.run.opts.Timeout, 2*time.Minute)
}

// annotateError adds the server's name and the end of its stderr to err, if the server is a local
// process.
func (s *measuredServer) annotateError(err error) error {
	if s.cluster == nil {
		return err
	}
	return fmt.Errorf("%s: %w; its stderr: %s", s.name, err, s.cluster.members[0].stderr)
}

// processCounters holds the resource usage of a process since its start.
type processCounters struct {
	cpuTime      time.Duration
	writtenBytes uint64 // bytes passed to write calls (wchar); write_bytes would count whole pages
}

func (s *measuredServer) readProcessCounters() (processCounters, error) {
	cpu, err := processCPU(s.pid)
	if err != nil {
		return processCounters{}, err
	}
	written, err := readProcField(fmt.Sprintf("/proc/%d/io", s.pid), "wchar")
	return processCounters{cpu, written}, err
}

// currentCounters returns the server's process counters, or zeros if they are unavailable.
func (s *measuredServer) currentCounters() (processCounters, error) {
	if !s.hasProcessCounters {
		return processCounters{}, nil
	}
	c, err := s.readProcessCounters()
	if err != nil {
		return c, s.annotateError(err)
	}
	return c, nil
}

// flushState is the progress of a member's flushes.
type flushState struct {
	flushedIndex     uint64 // index of the last log entry in the state file
	flushCount       uint64 // number of finished flushes
	isFlushing       bool
	hasUnflushedData bool
	unbuiltTotals    int
}

// readFlushState reads the progress of flushes from the member's metrics. It returns zeros for
// another product, and for a member whose CPU time cannot be measured.
func (s *measuredServer) readFlushState(ctx context.Context) (flushState, error) {
	if !s.hasProcessCounters || s.product() != productDMT {
		return flushState{}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	m, err := s.run.scrapeMetrics(ctx, s.url)
	if err != nil {
		return flushState{}, s.annotateError(err)
	}
	running := m["dmt_store_flushing"] > 0
	return flushState{
		flushedIndex: uint64(m["dmt_store_flushed_index"]), flushCount: uint64(m["dmt_store_flush_seconds_count"]),
		isFlushing: running, hasUnflushedData: running || m["dmt_store_head_bytes"] > 0,
		unbuiltTotals: int(m["dmt_store_unbuilt_totals"]),
	}, nil
}

// awaitFlushes waits until every local member has flushed all entries applied so far. It gives up
// after the --settle timeout. Between two checks it calls pause.
func (r *fleetRun) awaitFlushes(ctx context.Context, pause func() error) error {
	deadline := time.Now().Add(r.options.waitForIdleTimeout)
	applied := map[*measuredServer]uint64{}
	for _, s := range r.servers {
		if s.hasProcessCounters && s.product() == productDMT {
			st, err := s.cluster.members[0].fetchStatus(ctx)
			if err != nil {
				return err
			}
			applied[s] = st.GetAppliedIndex()
		}
	}
	for s, index := range applied {
		for {
			f, err := s.readFlushState(ctx)
			if err != nil {
				return err
			}
			if !f.hasUnflushedData || f.flushedIndex >= index {
				break
			}
			if !time.Now().Before(deadline) {
				r.printProgress("%s has unflushed data after --settle %v; the flush will be included in the next results", s.name, r.options.waitForIdleTimeout)
				break
			}
			if err := pause(); err != nil {
				return err
			}
		}
	}
	return nil
}

// awaitTotals waits until every local member has built its totals, without which long queries are many times slower.
// With --settle 0 it does not wait.
func (r *fleetRun) awaitTotals(ctx context.Context) error {
	if r.options.waitForIdleTimeout == 0 || !r.servers[0].hasProcessCounters {
		return nil
	}

	timeout := max(r.options.waitForIdleTimeout, minTotalsTimeout)
	deadline := time.Now().Add(timeout)
	var reportedAt time.Time
	for unbuiltAt := time.Now(); time.Since(unbuiltAt) < totalsPlanDelay; {
		if err := sleepUntil(ctx, time.Now().Add(time.Second)); err != nil {
			return err
		}

		for _, s := range r.servers {
			f, err := s.readFlushState(ctx)
			if err != nil {
				return err
			}
			if f.unbuiltTotals == 0 {
				continue
			}

			unbuiltAt = time.Now()
			if unbuiltAt.After(deadline) {
				return s.annotateError(fmt.Errorf("%d sets of totals are unbuilt after %v; check the free disk space, or raise --settle above that time", f.unbuiltTotals, timeout))
			}
			if time.Since(reportedAt) > progressInterval {
				reportedAt = unbuiltAt
				r.printProgress("waiting for %s to build %d sets of totals", s.name, f.unbuiltTotals)
			}
		}
	}
	return nil
}

// awaitFirstScrapes waits until dmt has ingested the classic histograms of new pods.
func (r *fleetRun) awaitFirstScrapes(ctx context.Context) error {
	if !r.sentDataManifest.Classic || r.options.dirWithDataToReuse != "" && !r.options.resumesSending {
		return nil
	}
	return sleepUntil(ctx, time.Now().Add(firstScrapeDelay))
}

// waitUntilFlushedAndIdle waits until the servers have flushed their data and are idle.
func (r *fleetRun) waitUntilFlushedAndIdle(ctx context.Context) error {
	r.printProgress("waiting for flushes and background work")
	if err := r.awaitFirstScrapes(ctx); err != nil {
		return err
	}
	if err := r.awaitFlushes(ctx, func() error { return sleepUntil(ctx, time.Now().Add(time.Second)) }); err != nil {
		return err
	}
	for _, s := range r.servers {
		if s.product() == productVictoriaMetrics {
			if err := s.callAdminAPI(ctx, "/internal/force_flush"); err != nil {
				return err
			}
		}
		if err := s.awaitIdle(ctx, idleWindowAfterIngest); err != nil {
			return err
		}
	}
	return nil
}

// awaitIdle waits until the server has used almost no CPU for quietPeriod. It gives up after the
// --settle timeout.
func (s *measuredServer) awaitIdle(ctx context.Context, quietPeriod time.Duration) error {
	limit := s.run.opts.fleet.waitForIdleTimeout
	if !s.hasProcessCounters || limit == 0 {
		return nil
	}
	for deadline := time.Now().Add(limit); time.Now().Before(deadline); {
		before, err := s.currentCounters()
		if err != nil {
			return err
		}
		if err := sleepUntil(ctx, time.Now().Add(quietPeriod)); err != nil {
			return err
		}
		after, err := s.currentCounters()
		if err != nil || (after.cpuTime-before.cpuTime).Seconds() < idleCoreFraction*quietPeriod.Seconds() {
			return err
		}
	}
	s.run.printProgress("%s is still busy after --settle %v", s.name, limit)
	return nil
}

// runWithProfile runs work while the build under test records a CPU profile of the given length. It
// saves the profile in the --cpu-profile directory. Without that flag, it only runs work.
func (r *fleetRun) runWithProfile(ctx context.Context, name string, length time.Duration, work func() error) error {
	if r.opts.cpuProfileDir == "" {
		return work()
	}
	s := r.servers[0]
	ctx, cancel := context.WithTimeout(ctx, length+s.requestTimeout())
	defer cancel()
	var profiler sync.WaitGroup
	var profileErr error
	profiler.Go(func() {
		var body []byte
		if body, profileErr = r.httpGet(ctx, fmt.Sprintf("%s/debug/pprof/profile?seconds=%d", s.url, wholeSeconds(length))); profileErr == nil {
			profileErr = os.WriteFile(filepath.Join(r.opts.cpuProfileDir, name+".cpu"), body, 0o600)
		}
	})
	err := work()
	if err != nil {
		cancel()
	}
	profiler.Wait()
	if err == nil && profileErr != nil {
		return fmt.Errorf("profile %s: %w", name, profileErr)
	}
	return err
}
