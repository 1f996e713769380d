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
	// idleShare is the share of a core below which a member counts as idle.
	idleShare = 0.05

	// Idleness is judged over settleWindow after ingest, where background work may pause
	// between its steps, and over queryWindow between queries.
	settleWindow = 500 * time.Millisecond
	queryWindow  = 20 * time.Millisecond
)

// subject is a server that the scenario fleet measures.
type subject struct {
	bench   *bench
	name    string
	url     string
	cluster *cluster // nil for the cluster at --addr
	pid     int
	metered bool // the system reports the CPU time, writes and memory of the process

	retried, rejected atomic.Uint64 // write requests
}

func (b *bench) subjectOf(name string, c *cluster) *subject {
	m := c.members[0]
	s := &subject{bench: b, name: name, url: b.url(m.addr), cluster: c, pid: m.cmd.Process.Pid}
	_, err := s.readProcess()
	if s.metered = err == nil; !s.metered {
		b.say("CPU time, writes and memory of %s are not measured: %v", name, err)
	}
	return s
}

// requestTimeout bounds a request. It exceeds the server's own limit for a query, so that
// a slow query ends with the server's error.
func (s *subject) requestTimeout() time.Duration { return max(s.bench.args.Timeout, 2*time.Minute) }

// explain adds the subject to an error, and the end of its log if it is local.
func (s *subject) explain(err error) error {
	if s.cluster == nil {
		return err
	}
	return fmt.Errorf("%s: %w; it says %s", s.name, err, s.cluster.members[0].stderr)
}

// counters are totals of a process since its start.
type counters struct {
	cpu          time.Duration
	writtenBytes uint64 // passed to write calls; the kernel's write_bytes counts whole pages
}

func (s *subject) readProcess() (counters, error) {
	cpu, err := processCPU(s.pid)
	if err != nil {
		return counters{}, err
	}
	written, err := procField(fmt.Sprintf("/proc/%d/io", s.pid), "wchar")
	return counters{cpu, written}, err
}

// counters returns zeros if the subject is not metered.
func (s *subject) counters() (counters, error) {
	if !s.metered {
		return counters{}, nil
	}
	c, err := s.readProcess()
	if err != nil {
		return c, s.explain(err)
	}
	return c, nil
}

// flushState is the progress of a member's flushes.
type flushState struct {
	index   uint64 // of the last log entry in the file
	count   uint64 // of finished flushes
	running bool
	pending bool // there are unflushed data
}

// flushState returns zeros unless the subject is a metered dmt member.
func (s *subject) flushState(ctx context.Context) (flushState, error) {
	if !s.metered || s.isPrometheus() {
		return flushState{}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	m, err := s.bench.scrape(ctx, s.url)
	if err != nil {
		return flushState{}, s.explain(err)
	}
	running := m["dmt_store_flushing"] > 0
	return flushState{
		index: uint64(m["dmt_store_flushed_index"]), count: uint64(m["dmt_store_flush_seconds_count"]),
		running: running, pending: running || m["dmt_store_head_bytes"] > 0,
	}, nil
}

// awaitFlushes calls wait until all metered subjects have flushed the entries that they
// have applied by now, or until --settle is over.
func (r *fleetRun) awaitFlushes(ctx context.Context, wait func() error) error {
	deadline := time.Now().Add(r.options.settle)
	applied := map[*subject]uint64{}
	for _, s := range r.subjects {
		if s.metered && !s.isPrometheus() {
			st, err := s.cluster.members[0].status(ctx)
			if err != nil {
				return err
			}
			applied[s] = st.GetAppliedIndex()
		}
	}
	for s, index := range applied {
		for {
			f, err := s.flushState(ctx)
			if err != nil {
				return err
			}
			if !f.pending || f.index >= index {
				break
			}
			if !time.Now().Before(deadline) {
				r.say("%s has unflushed data after --settle %v; their cost falls into the next figures", s.name, r.options.settle)
				break
			}
			if err := wait(); err != nil {
				return err
			}
		}
	}
	return nil
}

// settle waits until the subjects have flushed their data and are idle.
func (r *fleetRun) settle(ctx context.Context) error {
	r.say("waiting for flushes and background work")
	if err := r.awaitFlushes(ctx, func() error { return sleepUntil(ctx, time.Now().Add(time.Second)) }); err != nil {
		return err
	}
	for _, s := range r.subjects {
		if err := s.awaitIdle(ctx, settleWindow); err != nil {
			return err
		}
	}
	return nil
}

// awaitIdle waits until the subject was idle for a window, or until --settle is over.
func (s *subject) awaitIdle(ctx context.Context, window time.Duration) error {
	limit := s.bench.args.fleet.settle
	if !s.metered || limit == 0 {
		return nil
	}
	for deadline := time.Now().Add(limit); time.Now().Before(deadline); {
		before, err := s.counters()
		if err != nil {
			return err
		}
		if err := sleepUntil(ctx, time.Now().Add(window)); err != nil {
			return err
		}
		after, err := s.counters()
		if err != nil || (after.cpu-before.cpu).Seconds() < idleShare*window.Seconds() {
			return err
		}
	}
	s.bench.say("%s is still busy after --settle %v", s.name, limit)
	return nil
}

// profile runs work while the build under test takes a CPU profile of some length, and
// saves that in the directory of --cpu-profile. Without the flag it only runs work.
func (r *fleetRun) profile(ctx context.Context, name string, length time.Duration, work func() error) error {
	if r.args.cpuProfile == "" {
		return work()
	}
	s := r.subjects[0]
	ctx, cancel := context.WithTimeout(ctx, length+s.requestTimeout())
	defer cancel()
	var profiler sync.WaitGroup
	var profileErr error
	profiler.Go(func() {
		var body []byte
		if body, profileErr = r.get(ctx, fmt.Sprintf("%s/debug/pprof/profile?seconds=%d", s.url, seconds(length))); profileErr == nil {
			profileErr = os.WriteFile(filepath.Join(r.args.cpuProfile, name+".cpu"), body, 0o600)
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
