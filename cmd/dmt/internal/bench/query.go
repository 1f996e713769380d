package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// queryWindowShifts is the number of different windows that the repetitions of a query cycle
	// through. Each window is one bucket later than the previous one, as the windows of real
	// queries also move over time.
	queryWindowShifts = 6

	minQueries, maxQueries = 5, 2000
)

// dataset describes data that was written for the query scenarios.
type dataset struct {
	metric           string
	nodeCount        int
	firstBucketStart int64
	// number of buckets that one query covers; the dataset has a few more, so that successive
	// queries can use different windows
	bucketCount          int
	requestedBucketCount int // number of buckets requested; exceeds bucketCount if writing timed out
	sketchesPerSecond    float64
}

// writeDataset writes a dataset that ends a few minutes ago.
func (b *scenarioRun) writeDataset(ctx context.Context, nodes int, span, timeout time.Duration) (*dataset, error) {
	wanted := int(span / (10 * time.Second))
	d := &dataset{nodeCount: nodes, requestedBucketCount: wanted}
	b.metric = fmt.Sprintf(`bench{run="%08x",scenario="query"}`, time.Now().UnixNano()&0xffffffff)
	d.metric = b.metric
	d.firstBucketStart = b.currentBucket() - 300 - 10*int64(wanted+queryWindowShifts)
	done, err := b.backfill(ctx, nodes, d.firstBucketStart, wanted+queryWindowShifts, timeout)
	d.bucketCount, d.sketchesPerSecond = done.completeBucketCount-queryWindowShifts, done.sketchesPerSecond
	if err == nil && d.bucketCount < 1 {
		err = cli.Failuref("only %d buckets of %d nodes were written in %v; --max-load allows more", done.completeBucketCount, nodes, timeout)
	}
	return d, err
}

// incompleteDataNote returns a note for the results if less data was written than requested, or else
// "".
func (d *dataset) incompleteDataNote() string {
	if d.bucketCount == d.requestedBucketCount {
		return ""
	}
	return fmt.Sprintf("only %v of %v were written within --max-load; ",
		time.Duration(d.bucketCount)*10*time.Second, time.Duration(d.requestedBucketCount)*10*time.Second)
}

// rowCount returns the number of sketches that were written.
func (d *dataset) rowCount() int { return d.nodeCount * (d.bucketCount + queryWindowShifts) }

// windowQuery returns the query for repetition i. It covers the given number of buckets near the
// end of the dataset. Each repetition moves the window by one bucket, in a cycle of
// queryWindowShifts.
func (d *dataset) windowQuery(i, buckets int) window.Query {
	to := d.firstBucketStart + 10*int64(d.bucketCount+i%queryWindowShifts)
	return window.Query{Metric: window.Metric(d.metric), Span: window.Span{From: to - 10*int64(buckets), To: to}}
}

// runQueryScenario writes two datasets, one with many nodes and one with a long history, and measures
// queries on them.
func (b *scenarioRun) runQueryScenario(ctx context.Context) error {
	wide, err := b.writeDataset(ctx, cmp.Or(b.opts.nodeCount, 1000), time.Hour, b.opts.maxLoadTime/2)
	if err != nil {
		return err
	}
	long, err := b.writeDataset(ctx, 100, 24*time.Hour, b.opts.maxLoadTime/2)
	if err != nil {
		return err
	}
	if _, err := b.flushedStateFileBytes(ctx); err != nil {
		return err
	}
	fleet := func(d *dataset) func(int) window.Query {
		return func(i int) window.Query { return d.windowQuery(i, d.bucketCount) }
	}
	type queryCase struct {
		name        string
		d           *dataset
		makeQuery   func(int) window.Query
		sketchCount int // number of written sketches in the query's window, to check the count of each result
	}
	sixHours := min(long.bucketCount, 6*360)
	for _, q := range []queryCase{
		{fmt.Sprintf("fleet_%dx1h", wide.nodeCount), wide, fleet(wide), wide.nodeCount * wide.bucketCount},
		{"fleet_100x24h", long, fleet(long), long.nodeCount * long.bucketCount},
		{fmt.Sprintf("by_node_%dx1h", wide.nodeCount), wide, func(i int) window.Query {
			q := wide.windowQuery(i, wide.bucketCount)
			q.ByNode = true
			return q
		}, wide.nodeCount * wide.bucketCount},
		{"one_node_24h", long, func(i int) window.Query {
			q := long.windowQuery(i, long.bucketCount)
			q.Nodes = []string{fmt.Sprintf("node-%06d", i%long.nodeCount)}
			return q
		}, long.bucketCount},
		{"fleet_per_minute_6h", long, func(i int) window.Query {
			q := long.windowQuery(0, sixHours)
			q.Step = time.Minute
			return q
		}, long.nodeCount * sixHours},
	} {
		if err := b.measureQueryLatency(ctx, q.name, q.d, q.makeQuery, q.sketchCount); err != nil {
			return err
		}
	}
	return b.measureQueryUnderIngest(ctx, wide, fleet(wide))
}

// largeFleetPreloadSpec returns the data for the nodes scenario: by default, one hour of 10,000
// nodes.
func largeFleetPreloadSpec(opts *options) preloadSpec {
	return preloadSpec{cmp.Or(opts.nodeCount, 10_000), 360}
}

// runManyNodesQueryScenario measures two queries on a large fleet: the median of all nodes, and the
// median of each node.
func (b *scenarioRun) runManyNodesQueryScenario(ctx context.Context) error {
	d := b.preloadedData
	all := d.nodeCount * d.bucketCount
	fleet := func(i int) window.Query { return d.windowQuery(i, d.bucketCount) }
	byNode := func(i int) window.Query {
		q := fleet(i)
		q.ByNode = true
		return q
	}
	if err := b.measureQueryLatency(ctx, fmt.Sprintf("fleet_%dx1h", d.nodeCount), d, fleet, all); err != nil {
		return err
	}
	return b.measureQueryLatency(ctx, fmt.Sprintf("by_node_%dx1h", d.nodeCount), d, byNode, all)
}

// measureQueryUnderIngest measures the latency of a query under a background write load. That load
// has half the rate that was reached when writing the dataset.
func (b *scenarioRun) measureQueryUnderIngest(ctx context.Context, d *dataset, makeQuery func(int) window.Query) error {
	rate := d.sketchesPerSecond / 2
	b.printProgress("ingesting %.0f sketches/s in the background", rate)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	b.metric = fmt.Sprintf(`bench{run="%08x",scenario="query_ingest"}`, time.Now().UnixNano()&0xffffffff)
	var background sync.WaitGroup
	var loadErr error
	background.Go(func() {
		_, loadErr = b.runLoad(ctx, loadSpec{duration: time.Hour, clientCount: defaultIngestClients, batchSize: 250, nodeCount: 10_000, sketchesPerSecond: rate})
	})
	err := sleepUntil(ctx, time.Now().Add(b.opts.duration/8))
	if err == nil {
		err = b.measureQueryLatency(ctx, fmt.Sprintf("fleet_%dx1h_ingesting", d.nodeCount), d, makeQuery, d.nodeCount*d.bucketCount)
	}
	stop()
	background.Wait()
	if !errors.Is(loadErr, context.Canceled) {
		err = errors.Join(err, loadErr)
	}
	return err
}

// measureQueryLatency runs one query repeatedly and reports its latency. It checks that every
// result has the number of values that were written.
func (b *scenarioRun) measureQueryLatency(ctx context.Context, name string, d *dataset, makeQuery func(int) window.Query, sketches int) error {
	b.printProgress("running query %s", name)
	var latency sketch.Recorder
	began := time.Now()
	merged := 0
	for i := range maxQueries {
		if i >= minQueries && time.Since(began) > max(200*time.Millisecond, b.opts.duration/6) {
			break
		}
		q := makeQuery(i)
		requestCtx, cancel := context.WithTimeout(ctx, b.opts.Timeout)
		start := time.Now()
		response, err := b.client.Query(requestCtx, q)
		took := time.Since(start)
		cancel()
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		// The result must have all written values of the window. It may have more only if the
		// cluster widened the window to whole buckets.
		result, want := response.Count(), uint64(sketches)*valuesPerSketch
		if result < want || result > want && response.Span == q.Span {
			return cli.Failuref("%s: the result has %d values, but %d were written", name, result, want)
		}
		merged = response.BucketsMerged
		latency.AddInt(int64(took))
	}
	s := latency.Drain()
	ms := func(q float64) float64 { return s.Quantile(q).Float64() / 1e6 }
	b.reportResult(name+"_p50", ms(0.5), "ms", "%s%s buckets merged", d.incompleteDataNote(), cli.WithThousands(uint64(merged)))
	b.reportResult(name+"_p99", ms(0.99), "ms", "%s questions", cli.WithThousands(s.Count()))
	return nil
}
