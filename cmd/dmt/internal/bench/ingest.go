package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

const (
	defaultIngestClients = 8
	defaultIngestNodes   = 100_000
	defaultSingleClients = 256

	defaultBackfillClients = 8
)

// warmUp runs the load unmeasured, so that the cluster has registered the nodes and opened its
// files before the measurement.
func (b *scenarioRun) warmUp(ctx context.Context, l loadSpec) error {
	if l.duration = b.opts.warmUp; l.duration == 0 {
		l.duration = max(500*time.Millisecond, b.opts.duration/4)
	}
	b.printProgress("warming up for %v", l.duration)
	_, err := b.runLoad(ctx, l)
	return err
}

// runIngestScenario measures the throughput of batches, sending each as soon as the previous one is
// acknowledged.
func (b *scenarioRun) runIngestScenario(ctx context.Context) error {
	opts := b.opts
	l := loadSpec{duration: opts.duration, clientCount: cmp.Or(opts.clientCount, defaultIngestClients), batchSize: opts.batchSize, nodeCount: cmp.Or(opts.nodeCount, defaultIngestNodes), metricsPerNode: opts.metricsPerNode}
	began := time.Now()
	err := b.measureLoad(ctx, l, fmt.Sprintf("%d clients, batches of %d", l.clientCount, l.batchSize), func(result *loadResult) {
		b.reportResult("sketches", result.sketchesPerSecond(), "sketches/s", "%d clients, batches of %d", l.clientCount, l.batchSize)
		b.reportResult("values", result.sketchesPerSecond()*valuesPerSketch, "values/s", "%d in each sketch", valuesPerSketch)
		b.reportAckLatency(result)
		b.reportResult("sketch_bytes", b.meanSketchBytes, "B/sketch", "encoded")
		b.reportResult("wire_bytes", float64(result.requestBytes)/float64(result.sketchCount), "B/sketch", "with metric, node and time, uncompressed")
	})
	if err == nil {
		b.reportRollupLag(ctx, began)
	}
	return err
}

// measureLoad runs a load after a warm-up. It reports the members' resources after the results of report.
func (b *scenarioRun) measureLoad(ctx context.Context, l loadSpec, title string, report func(*loadResult)) error {
	if err := b.warmUp(ctx, l); err != nil {
		return err
	}
	b.printProgress("%s, for %v", title, l.duration)
	before, stopWatching := b.readResourceUsage(), b.watchMemory()
	result, err := b.runLoad(ctx, l)
	maximum := stopWatching()
	if err != nil {
		return err
	}
	after := b.readResourceUsage()

	report(result)
	b.reportUsage(before, after, result)
	b.reportPeakMemory(maximum)
	return nil
}

// reportAckLatency reports the median and p99 of the acknowledgement latency.
func (b *scenarioRun) reportAckLatency(result *loadResult) {
	b.reportResult("ack_p50", result.latencyMillis(0.5), "ms", "%s calls", cli.WithThousands(result.callCount))
	b.reportResult("ack_p99", result.latencyMillis(0.99), "ms", "max %.1f ms, %d retries", result.latencyMillis(1), result.retryCount)
}

func (b *scenarioRun) oneSketchPerRequestLoad() loadSpec {
	clients := cmp.Or(b.opts.clientCount, defaultSingleClients)
	return loadSpec{duration: b.opts.duration, clientCount: clients, batchSize: 1, nodeCount: cmp.Or(b.opts.nodeCount, 100*clients), metricsPerNode: b.opts.metricsPerNode}
}

// runOneSketchPerRequestScenario measures the throughput with one sketch per request.
func (b *scenarioRun) runOneSketchPerRequestScenario(ctx context.Context) error {
	l := b.oneSketchPerRequestLoad()
	return b.measureLoad(ctx, l, fmt.Sprintf("%d clients", l.clientCount), func(result *loadResult) {
		b.reportResult("sketches", result.sketchesPerSecond(), "sketches/s", "%d clients, one sketch in each call", l.clientCount)
		b.reportAckLatency(result)
	})
}

// runFixedRateScenario measures the acknowledgement latency at a fixed rate that the cluster can
// sustain.
func (b *scenarioRun) runFixedRateScenario(ctx context.Context) error {
	l := b.oneSketchPerRequestLoad()
	if l.sketchesPerSecond = b.opts.sketchesPerSecond; l.sketchesPerSecond == 0 {
		full := l
		full.duration = max(time.Second, l.duration/3)
		b.printProgress("measuring the maximum rate for %v", full.duration)
		if err := b.warmUp(ctx, full); err != nil {
			return err
		}
		result, err := b.runLoad(ctx, full)
		if err != nil {
			return err
		}
		l.sketchesPerSecond = result.sketchesPerSecond() / 2
	}
	b.printProgress("%.0f sketches/s from %d clients, for %v", l.sketchesPerSecond, l.clientCount, l.duration)
	result, err := b.runLoad(ctx, l)
	if err != nil {
		return err
	}
	b.reportResult("rate", float64(result.sketchCount)/l.duration.Seconds(), "sketches/s", "offered by %d clients, one sketch in each call", l.clientCount)
	b.reportResult("sketches", result.sketchesPerSecond(), "sketches/s", "acknowledged; below the rate if the cluster does not keep up")
	b.reportAckLatency(result)
	return nil
}

// backfillResult describes how much data backfill wrote.
type backfillResult struct {
	completeBucketCount int // number of buckets that were written for all nodes
	sketchCount         int // number of sketches written, including those of an incomplete last bucket
	sketchesPerSecond   float64
}

// backfill fills a range of past buckets, oldest first, with one sketch per node and bucket. It
// stops early when the timeout has passed.
func (b *scenarioRun) backfill(ctx context.Context, nodes int, from int64, buckets int, timeout time.Duration) (backfillResult, error) {
	size := min(b.opts.batchSize, nodes)
	batchesPerBucket := (nodes + size - 1) / size
	b.printProgress("writing %s sketches, in %v at most", cli.WithThousands(uint64(nodes)*uint64(buckets)), timeout)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	began := time.Now()
	var numBatchesStarted atomic.Int64
	var clients sync.WaitGroup
	for i := range cmp.Or(b.opts.clientCount, defaultBackfillClients) {
		clients.Go(func() {
			p := b.newProducer(i)
			defer p.close()
			for time.Since(began) < timeout {
				k := int(numBatchesStarted.Add(1) - 1)
				if k >= batchesPerBucket*buckets {
					return
				}
				if err := b.sendBackfillBatch(ctx, p, k/batchesPerBucket, k%batchesPerBucket*size, size, nodes, from); err != nil {
					cancel(err)
					return
				}
			}
		})
	}
	clients.Wait()
	if err := context.Cause(ctx); err != nil {
		return backfillResult{}, err
	}
	batches := min(int(numBatchesStarted.Load()), batchesPerBucket*buckets)
	done := batches / batchesPerBucket
	if done == 0 {
		return backfillResult{}, cli.Failuref("could not write a complete bucket for %d nodes within %v", nodes, timeout)
	}
	sketches := done*nodes + batches%batchesPerBucket*size
	return backfillResult{done, sketches, float64(sketches) / time.Since(began).Seconds()}, nil
}

func (b *scenarioRun) sendBackfillBatch(ctx context.Context, p *producer, bucket, first, size, nodes int, from int64) error {
	for node := first; node < min(first+size, nodes); node++ {
		p.addSketch(b.metric, node, from+10*int64(bucket))
	}
	_, err := p.sendBatch(ctx)
	return err
}

// backfillToSize writes --size MiB of sketches, and returns their number.
func (b *scenarioRun) backfillToSize(ctx context.Context) (rows int, err error) {
	const nodes = 100
	buckets := max(1, int(float64(b.opts.dataSizeMiB<<20)/b.meanSketchBytes/nodes))
	from := b.currentBucket() - 10*int64(buckets) - 60
	done, err := b.backfill(ctx, nodes, from, buckets, b.opts.maxLoadTime)
	return done.sketchCount, err
}

// runDiskScenario writes a known number of rows and measures the growth of the state file.
func (b *scenarioRun) runDiskScenario(ctx context.Context) error {
	if b.preloadedData != nil {
		return b.reportPreloadedDiskUsage()
	}
	before, err := b.flushedStateFileBytes(ctx)
	if err != nil {
		return err
	}
	rows, err := b.backfillToSize(ctx)
	if err != nil {
		return err
	}
	after, err := b.flushedStateFileBytes(ctx)
	if err != nil {
		return err
	}
	b.reportStateBytesPerRow(after-before, rows, "; files grow by 16 MiB at once")
	return nil
}

// reportPreloadedDiskUsage reports the state file size per row, for a cluster that started with
// generated data. The size includes the rollups of that data.
func (b *scenarioRun) reportPreloadedDiskUsage() error {
	state, _, err := b.localCluster.diskBytes()
	if err != nil {
		return err
	}
	b.reportStateBytesPerRow(state, b.preloadedData.rowCount(), "")
	return nil
}

func (b *scenarioRun) reportStateBytesPerRow(bytes int64, rows int, more string) {
	b.reportResult("state_bytes", float64(bytes)/float64(rows), "B/row", "%s sketches of %.0f bytes; all tiers and free pages included%s", cli.WithThousands(uint64(rows)), b.meanSketchBytes, more)
}

// flushedStateFileBytes waits until all members have flushed the ingested data to their state files.
// It returns the size of the largest state file.
func (b *scenarioRun) flushedStateFileBytes(ctx context.Context) (int64, error) {
	const negligibleHeadBytes = 64 << 10
	b.printProgress("waiting until the data is flushed")
	err := pollUntil(ctx, clusterWaitTimeout, "wait for the flush", func(ctx context.Context) error {
		all, err := b.fetchStatuses(ctx)
		var commit uint64
		for _, st := range all {
			commit = max(commit, st.GetCommitIndex())
		}
		for _, st := range all {
			switch {
			case st.GetAppliedIndex() < commit:
				return fmt.Errorf("%s has applied index %d, the commit index is %d", st.GetId(), st.GetAppliedIndex(), commit)
			case st.GetHeadBytes() > negligibleHeadBytes:
				return fmt.Errorf("%s still has %s of unflushed data", st.GetId(), cli.Size(st.GetHeadBytes()))
			}
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	// A member reports an empty head as soon as a flush starts, but its state file grows only when
	// the flush ends.
	for _, addr := range b.addrs {
		if err := pollUntil(ctx, clusterWaitTimeout, "wait for the flush", func(ctx context.Context) error { return b.checkNotFlushing(ctx, addr) }); err != nil {
			return 0, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, clusterWaitTimeout)
	defer cancel()
	all, err := b.fetchStatuses(ctx)
	var maximum int64
	for _, st := range all {
		maximum = max(maximum, st.GetDataBytes())
	}
	return maximum, err
}

func (b *scenarioRun) fetchStatuses(ctx context.Context) (all []*dmtv1.StatusResponse, err error) {
	for _, addr := range b.addrs {
		st, err := b.trackerClient(addr).Status(ctx, &dmtv1.StatusRequest{})
		if err != nil {
			return nil, err
		}
		all = append(all, st)
	}
	return all, nil
}

// checkNotFlushing returns an error if the member at addr is flushing. If the member's metrics are
// not accessible, for example behind a proxy, it prints a warning and returns nil.
func (b *scenarioRun) checkNotFlushing(ctx context.Context, addr string) error {
	metrics, err := b.scrapeMetrics(ctx, b.memberURL(addr))
	switch {
	case errors.As(err, new(*statusError)):
		b.printProgress("cannot tell whether %s is still flushing: %v", addr, err)
		return nil
	case metrics["dmt_store_flushing"] > 0:
		return fmt.Errorf("%s is flushing", addr)
	}
	return err
}
