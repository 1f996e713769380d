package bench

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

const (
	writerMetric   = "drill_writer"
	writerInterval = 100 * time.Millisecond

	// maxSendAttempts bounds the retries of one write.
	maxSendAttempts = int(drillPatience / writerInterval)
)

// drillLoad is the traffic that continues during all steps of a drill.
type drillLoad struct {
	addrs   []string
	cancel  context.CancelFunc
	workers sync.WaitGroup
	written atomic.Int64

	mu    sync.Mutex // guards the fields below
	pids  []int      // of the running members
	worst stepCost
}

// stepCost holds the worst figures of one step.
type stepCost struct {
	memoryBytes uint64 // of any member, without mapped files
	// The writer's longest wait, and the most CPU time that any member has used for anything during one wait.
	wait, waitCPU time.Duration
}

func startDrillLoad(ctx context.Context, addrs []string, config fleet.Config) *drillLoad {
	config.Begin = time.Now().Unix()
	config.EarlierRollouts += 2 // all pods are new

	l := &drillLoad{addrs: addrs}
	ctx, l.cancel = context.WithCancel(ctx)
	l.workers.Go(func() { l.write(ctx) })
	l.workers.Go(func() { l.scrape(ctx, config) })
	l.workers.Go(func() { l.viewDashboard(ctx, config, time.Hour, minReloadInterval) })
	l.workers.Go(func() { l.viewDashboard(ctx, config, 30*24*time.Hour, maxReloadInterval) })
	return l
}

// stop ends the traffic, and returns the number of values that the writer has had acknowledged.
func (l *drillLoad) stop() int64 {
	l.cancel()
	l.workers.Wait()
	return l.written.Load()
}

// watch measures until stop is called. l may be nil before any member runs.
func (l *drillLoad) watch(c *localCluster) (stop func() stepCost) {
	if l == nil {
		return func() stepCost { return stepCost{} }
	}

	var pids []int
	for _, m := range c.members {
		if m.cmd != nil {
			pids = append(pids, m.cmd.Process.Pid)
		}
	}
	l.mu.Lock()
	l.pids = pids
	l.worst = stepCost{}
	l.mu.Unlock()

	stopWatching := (&scenarioRun{localCluster: c}).watchMemory()
	return func() stepCost {
		// A write that the step has held up may still be running.
		deadline := time.Now().Add(time.Minute)
		for written := l.written.Load(); l.written.Load() == written && time.Now().Before(deadline); {
			time.Sleep(writerInterval)
		}

		l.mu.Lock()
		defer l.mu.Unlock()
		l.worst.memoryBytes = stopWatching().anonymousBytes
		return l.worst
	}
}

func (l *drillLoad) cpuByMember() map[int]time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()

	used := make(map[int]time.Duration)
	for _, pid := range l.pids {
		if cpu, err := processCPU(pid); err == nil { // the drill notices a member that has died
			used[pid] = cpu
		}
	}
	return used
}

// retry calls send with one member after another, until it succeeds.
func (l *drillLoad) retry(ctx context.Context, first int, send func(addr string) error) (succeeded bool) {
	for attempt := 0; attempt < maxSendAttempts && ctx.Err() == nil; attempt++ {
		if send(l.addrs[(first+attempt)%len(l.addrs)]) == nil {
			return true
		}
		if attempt >= len(l.addrs) {
			time.Sleep(writerInterval)
		}
	}
	return false
}

func (l *drillLoad) write(ctx context.Context) {
	for sleepUntil(ctx, time.Now().Add(writerInterval)) == nil {
		request := &dmtv1.AddValuesRequest{Metric: writerMetric, Node: "writer", Values: []int64{1}, RequestId: fmt.Sprint(l.written.Load())}
		began := time.Now()
		before := l.cpuByMember()

		// The last write must have a known outcome, so stop does not interrupt it.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), drillPatience)
		succeeded := l.retry(ctx, 0, func(addr string) error {
			_, err := (&memberProcess{addr: addr}).trackerClient().AddValues(ctx, request)
			return err
		})
		cancel()

		after := l.cpuByMember()
		l.mu.Lock()
		l.worst.wait = max(l.worst.wait, time.Since(began))
		for pid, cpu := range before {
			l.worst.waitCPU = max(l.worst.waitCPU, after[pid]-cpu)
		}
		l.mu.Unlock()

		if succeeded {
			l.written.Add(1)
		}
	}
}

func (l *drillLoad) scrape(ctx context.Context, config fleet.Config) {
	pods := fleet.New(config)
	for at := config.Begin; sleepUntil(ctx, time.Unix(at+1, 0)) == nil; at++ {
		for _, body := range pods.Scrape(at, at+1) {
			l.retry(ctx, 0, func(addr string) error { return sendDrillRequest(ctx, http.MethodPost, addr, "/api/v1/write", body) })
		}
	}
}

// viewDashboard loads the panels one at a time, from all members in turn. A panel may fail, because queries
// wait for a delete of their name.
func (l *drillLoad) viewDashboard(ctx context.Context, config fleet.Config, timeRange, interval time.Duration) {
	for next := time.Now(); sleepUntil(ctx, next) == nil; next = time.Now().Add(interval) {
		end := time.Now().Truncate(10 * time.Second).Unix()
		for i, q := range config.Queries(end, wholeSeconds(timeRange/fleet.GraphSteps)) {
			if !q.IsByPod || wholeSeconds(timeRange) <= config.LifetimeSeconds {
				_ = sendDrillRequest(ctx, http.MethodGet, l.addrs[i%len(l.addrs)], q.Path, nil)
			}
		}
	}
}

func sendDrillRequest(ctx context.Context, method, addr, path string, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://"+addr+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if body != nil {
		req.Header = http.Header{"Content-Type": {"application/x-protobuf"}, "Content-Encoding": {"snappy"}}
	}

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if _, err := io.Copy(io.Discard, res.Body); err != nil || res.StatusCode < http.StatusTooManyRequests {
		return err
	}
	return fmt.Errorf("status %d", res.StatusCode)
}
