package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// failoverClientCount is the number of clients that generate background load while leaders are
// killed.
const failoverClientCount = 8

// runFailoverScenario repeatedly kills the leader under load. It measures the time from each kill
// until a new write is acknowledged.
func (b *scenarioRun) runFailoverScenario(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	background := make(chan error, 1)
	go func() {
		_, err := b.runLoad(ctx, loadSpec{duration: time.Hour, clientCount: failoverClientCount, batchSize: 1, nodeCount: 1000, sketchesPerSecond: 200})
		background <- err
	}()
	var times sketch.Sketch
	var err error
	for round := range b.opts.failoverRounds {
		var took time.Duration
		if took, err = b.measureOneFailover(ctx, round); err != nil {
			break
		}
		times.AddInt(int64(took))
	}
	stop()
	if berr := <-background; berr != nil && !errors.Is(berr, context.Canceled) {
		err = errors.Join(err, berr)
	}
	if err != nil {
		return err
	}
	b.reportResult("worst", times.Quantile(1).Float64()/1e6, "ms", "of %d leaders killed under a load of 200 calls/s", times.Count())
	b.reportResult("median", times.Median().Float64()/1e6, "ms", "")
	return nil
}

func (b *scenarioRun) measureOneFailover(ctx context.Context, round int) (time.Duration, error) {
	leader, err := b.localCluster.findLeader(ctx)
	if err != nil {
		return 0, err
	}
	p := b.withoutMember(leader).newProducer(round)
	defer p.close()
	p.addSketch(b.metric, round, b.currentBucket())
	killed := time.Now()
	if err := leader.kill(); err != nil {
		return 0, err
	}
	writing, cancel := context.WithTimeout(ctx, clusterWaitTimeout)
	defer cancel()
	if _, err := p.sendBatch(writing); err != nil {
		return 0, fmt.Errorf("write after the leader was killed: %w", err)
	}
	took := time.Since(killed)
	b.printProgress("%d of %d: %d ms", round+1, b.opts.failoverRounds, took.Milliseconds())
	if err := leader.start(); err != nil {
		return 0, err
	}
	return took, b.localCluster.waitUntilCaughtUp(ctx, leader, clusterWaitTimeout)
}

// withoutMember returns a copy of the run that sends writes to all members except m. It is used
// after m was killed, when requests to m could only fail.
func (b *scenarioRun) withoutMember(m *memberProcess) *scenarioRun {
	alive := &scenarioRun{opts: b.opts, transport: b.transport, sampleSketches: b.sampleSketches, clusterID: b.clusterID, clockOffset: b.clockOffset}
	for _, other := range b.localCluster.members {
		if other != m {
			alive.writeTargets = append(alive.writeTargets, b.newWriteTarget(other.addr))
		}
	}
	return alive
}

// waitUntilCaughtUp waits until member m has applied all entries that the leader had committed at
// the time of the call.
func (c *localCluster) waitUntilCaughtUp(ctx context.Context, m *memberProcess, timeout time.Duration) error {
	leader, err := c.findLeader(ctx)
	if err != nil {
		return err
	}
	st, err := leader.fetchStatus(ctx)
	if err != nil {
		return err
	}
	return c.pollUntilOrMemberExits(ctx, timeout, "wait for "+m.addr+" to catch up", func(ctx context.Context) error {
		own, err := m.fetchStatus(ctx)
		if err != nil {
			return err
		}
		if own.GetAppliedIndex() < st.GetCommitIndex() {
			return fmt.Errorf("member has applied index %d, the leader had committed %d", own.GetAppliedIndex(), st.GetCommitIndex())
		}
		return nil
	})
}

// runRestartScenario restarts a member that has data, once after a kill and once after a clean
// stop. It measures the time from the start until the first linearizable query succeeds.
func (b *scenarioRun) runRestartScenario(ctx context.Context) error {
	rows := b.preloadedData.rowCount()
	m, err := b.localCluster.findFollower(ctx)
	if err != nil {
		return err
	}
	disk, _, err := b.localCluster.diskBytes()
	if err != nil {
		return err
	}
	for _, end := range []struct {
		name     string
		shutDown func() error
	}{{"after_kill", m.kill}, {"after_stop", m.stop}} {
		if err := end.shutDown(); err != nil {
			return err
		}
		began := time.Now()
		if err := m.start(); err != nil {
			return err
		}
		if err := b.localCluster.pollUntilOrMemberExits(ctx, clusterWaitTimeout, "wait for a query result from "+m.addr, func(ctx context.Context) error { return b.checkHasAllValues(ctx, m, rows) }); err != nil {
			return err
		}
		b.reportResult(end.name, time.Since(began).Seconds()*1e3, "ms", "to the first linearizable answer, over all of it; %s of database", cli.Size(disk))
	}
	return nil
}

// checkHasAllValues queries member m, and returns an error unless the result includes the values of
// all rows.
func (b *scenarioRun) checkHasAllValues(ctx context.Context, m *memberProcess, rows int) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	res, err := m.trackerClient().Query(ctx, &dmtv1.QueryRequest{Metric: b.metric})
	if err != nil {
		return fmt.Errorf("%w; the member's stderr: %s", err, m.stderr)
	}
	var result uint64
	for _, r := range res.GetResults() {
		result += r.GetCount()
	}
	if want := uint64(rows) * valuesPerSketch; result < want {
		return cli.Failuref("%s has %d values, but %d were acknowledged", m.addr, result, want)
	}
	return nil
}

// runCatchupScenario adds an empty member, and measures the time until it has applied all entries
// that were committed when it started.
func (b *scenarioRun) runCatchupScenario(ctx context.Context) error {
	rows := b.preloadedData.rowCount()
	disk, _, err := b.localCluster.diskBytes()
	if err != nil {
		return err
	}
	addrs, err := loopback.FreeAddrs(1)
	if err != nil {
		return err
	}
	join := b.localCluster.addrs()
	m := b.localCluster.addMember(addrs[0])
	for _, addr := range join {
		m.flags = append(m.flags, "--join", addr)
	}
	began := time.Now()
	if err := m.start(); err != nil {
		return err
	}
	if err := b.localCluster.waitUntilCaughtUp(ctx, m, b.opts.maxLoadTime); err != nil {
		return err
	}
	took := time.Since(began)
	payload := float64(rows) * b.meanSketchBytes / (1 << 20)
	b.reportResult("empty_member", took.Seconds()*1e3, "ms", "%s of database elsewhere", cli.Size(disk))
	b.reportResult("rate", payload/took.Seconds(), "MiB/s", "of sketches, of which there are %.0f MiB", payload)
	return b.localCluster.waitForVoters(ctx, clusterSize+1, clusterWaitTimeout)
}
