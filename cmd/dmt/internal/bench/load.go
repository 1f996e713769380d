package bench

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	valuesPerSketch   = 1000
	sampleSketchCount = 512 // number of distinct generated sketches
	sampleSigma       = 1   // sigma of the lognormal values; p95 is about 27 times p5

	// attemptTimeout limits one attempt of a request. minRetryPause is the wait before the next
	// attempt if the cluster specifies none.
	attemptTimeout = 5 * time.Second
	minRetryPause  = 2 * time.Millisecond
)

// scenarioRun holds the state of one running scenario.
type scenarioRun struct {
	opts            *options
	streams         cli.Streams
	scenarioName    string
	results         *resultPrinter
	localCluster    *localCluster // nil if the scenario uses the existing cluster at --addr
	baselineCluster *localCluster // the server that the fleet scenario compares with, or nil
	victoriaCluster *localCluster // likewise, for --victoriametrics
	client          *client.Client

	metric            string
	transport         *http.Transport
	token             string        // access token; empty if none is needed
	tlsConfig         *tls.Config   // nil if the connection does not use TLS
	addrs             []string      // addresses of the members
	writeTargets      []writeTarget // members to which writes are sent
	clusterID         string
	clockOffset       time.Duration // the cluster's log clock minus the local clock
	sampleSketches    [][]byte
	meanSketchBytes   float64  // mean size of an encoded sample sketch
	preloadedData     *dataset // data that the members were preloaded with, or nil
	retryCount        atomic.Uint64
	writeLoadsStarted atomic.Int32
}

// connectAndGenerateSketches reads the cluster's ID, clock and precision, sets up the write
// targets, and generates the sample sketches.
func (b *scenarioRun) connectAndGenerateSketches(ctx context.Context, addrs []string) error {
	requestCtx, cancel := context.WithTimeout(ctx, b.opts.Timeout)
	defer cancel()
	st, err := b.client.WriteStatus(requestCtx)
	if err != nil {
		return err
	}
	if st.Precision == 0 {
		return errors.New("the cluster is still bootstrapping: try again")
	}
	b.clusterID, b.clockOffset = st.ClusterID, time.Until(st.Clock)
	if b.metric == "" {
		b.metric = fmt.Sprintf(`bench{run="%08x",scenario=%q}`, rand.Uint32(), b.scenarioName)
	}
	b.transport = &http.Transport{MaxIdleConnsPerHost: 8192, DisableCompression: true, TLSClientConfig: b.tlsConfig.Clone()}
	b.addrs = addrs
	for _, addr := range addrs {
		b.writeTargets = append(b.writeTargets, b.newWriteTarget(addr))
	}
	if b.opts.sendsOnlyToLeader && st.LeaderAddress != "" {
		b.writeTargets = []writeTarget{b.newWriteTarget(st.LeaderAddress)}
	}
	b.generateSampleSketches(st.Precision)
	return nil
}

// generateSampleSketches generates the sample sketches, unless they already exist.
func (b *scenarioRun) generateSampleSketches(precision int) {
	if b.sampleSketches != nil {
		return
	}
	random := rand.New(rand.NewPCG(b.opts.seed, 1))
	b.sampleSketches = make([][]byte, sampleSketchCount)
	for i := range b.sampleSketches {
		s := sketch.New(precision)
		mu := 9 + 2*random.Float64() // logarithm of this sketch's median, which lies between 8,000 and 60,000
		for range valuesPerSketch {
			s.AddInt(int64(math.Exp(mu + sampleSigma*random.NormFloat64())))
		}
		b.sampleSketches[i], _ = s.AppendBinary(nil) // AppendBinary never returns an error
		b.meanSketchBytes += float64(len(b.sampleSketches[i])) / sampleSketchCount
	}
}

// sampleSketch returns one of the pre-generated, encoded sketches. The choice depends only on the
// node and the bucket's start time.
func (b *scenarioRun) sampleSketch(node int, start int64) []byte {
	return b.sampleSketches[(node*31+int(start/10))%sampleSketchCount]
}

// trackerClient returns an RPC client for one member.
func (b *scenarioRun) trackerClient(addr string) dmtv1connect.TrackerClient {
	return dmtv1connect.NewTrackerClient(&http.Client{Transport: b.authenticatedTransport()}, b.memberURL(addr))
}

// memberURL returns an address with its URL scheme.
func (b *scenarioRun) memberURL(addr string) string {
	switch {
	case strings.HasPrefix(addr, "http://"), strings.HasPrefix(addr, "https://"):
		return addr
	case b.tlsConfig != nil:
		return "https://" + addr
	}
	return "http://" + addr
}

// authenticatedTransport returns the HTTP transport, wrapped to send the access token if there is
// one.
func (b *scenarioRun) authenticatedTransport() http.RoundTripper {
	if b.token == "" {
		return b.transport
	}
	return bearerTransport{b.transport, b.token}
}

type bearerTransport struct {
	http.RoundTripper
	token string
}

func (t bearerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context()) // a RoundTripper must not modify the original request
	r.Header.Set("Authorization", "Bearer "+t.token)
	return t.RoundTripper.RoundTrip(r)
}

func (b *scenarioRun) printProgress(format string, args ...any) {
	cli.Notef(b.streams.Err, b.scenarioName+": "+format, args...)
}

func (b *scenarioRun) reportResult(name string, value float64, unit, note string, args ...any) {
	b.results.addResult(benchResult{Scenario: b.scenarioName, Figure: name, Value: value, Unit: unit, Note: fmt.Sprintf(note, args...)})
}

// logClockNow returns the current time of the cluster's log clock.
func (b *scenarioRun) logClockNow() time.Time { return time.Now().Add(b.clockOffset) }

// currentBucket returns the start of the current ten-second bucket.
func (b *scenarioRun) currentBucket() int64 { return window.TenSeconds.Floor(b.logClockNow().Unix()) }

// loadSpec describes a write load.
type loadSpec struct {
	duration          time.Duration
	clientCount       int
	batchSize         int
	nodeCount         int     // number of distinct nodes, which are divided among the clients
	metricsPerNode    int     // maximum number of metrics per node; 0 means 1
	firstMetricIndex  int     // each load uses its own range of metrics, so that no two loads write to the same row
	sketchesPerSecond float64 // 0 means as fast as the cluster acknowledges
}

// loadResult holds the measurements of a write load, from its start to its last acknowledgement.
// The elapsed time is never less than the configured duration.
type loadResult struct {
	sketchCount, callCount uint64
	requestBytes           uint64 // total size of the request bodies
	retryCount             uint64
	elapsed                time.Duration
	ackLatency             *sketch.Sketch // acknowledgement latencies in nanoseconds
}

func (l *loadResult) sketchesPerSecond() float64 { return float64(l.sketchCount) / l.elapsed.Seconds() }

func (l *loadResult) latencyMillis(q float64) float64 {
	return l.ackLatency.Quantile(q).Float64() / 1e6
}

// runLoad sends writes to the cluster for l.duration, and measures them.
//
// With a fixed rate, every request is scheduled in advance. Its latency counts from the scheduled
// time, which avoids coordinated omission.
//
// The load runs longer if no request has been acknowledged yet. Requests still in flight at the end
// are awaited and counted, because they are the slowest and the members work on them too.
func (b *scenarioRun) runLoad(ctx context.Context, l loadSpec) (*loadResult, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	began, retriesBefore := time.Now(), b.retryCount.Load()
	var numScheduled atomic.Int64 // number of calls scheduled so far, if the load has a fixed rate
	var mu sync.Mutex             // guards total
	l.firstMetricIndex = int(b.writeLoadsStarted.Add(1)-1) * l.metricsPerNode
	total := &loadResult{ackLatency: new(sketch.Sketch), elapsed: l.duration}
	var anyAcked atomic.Bool
	var clients sync.WaitGroup
	for i := range l.clientCount {
		clients.Go(func() {
			clientResult := &loadResult{ackLatency: new(sketch.Sketch)}
			if err := b.runLoadClient(ctx, l, i, began, &numScheduled, &anyAcked, clientResult); err != nil {
				cancel(err)
			}
			mu.Lock()
			defer mu.Unlock()
			total.sketchCount, total.callCount, total.requestBytes = total.sketchCount+clientResult.sketchCount, total.callCount+clientResult.callCount, total.requestBytes+clientResult.requestBytes
			total.elapsed = max(total.elapsed, clientResult.elapsed)
			total.ackLatency.Merge(clientResult.ackLatency)
		})
	}
	clients.Wait()
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	total.retryCount = b.retryCount.Load() - retriesBefore
	return total, nil
}

// runLoadClient runs client number i of a load. Each client has its own nodes.
func (b *scenarioRun) runLoadClient(ctx context.Context, l loadSpec, i int, began time.Time, numScheduled *atomic.Int64, anyAcked *atomic.Bool, out *loadResult) error {
	p := b.newProducer(i)
	defer p.close()
	cursor := b.newRoundRobinSeriesPicker(l, i)
	var latency sketch.Recorder
	defer func() { out.ackLatency = latency.Drain() }()
	end := began.Add(l.duration)
	for {
		start := time.Now()
		if l.sketchesPerSecond > 0 {
			start = began.Add(time.Duration(float64(numScheduled.Add(1)-1) * float64(l.batchSize) / l.sketchesPerSecond * 1e9))
		}
		if !start.Before(end) && (l.sketchesPerSecond > 0 || anyAcked.Load()) {
			return nil
		}
		if err := sleepUntil(ctx, start); err != nil {
			return nil // another client failed, and reports its error
		}
		cursor.fillBatch(p, b.currentBucket(), l.batchSize)
		wire, err := p.sendBatch(ctx)
		if err != nil {
			return err
		}
		acked := time.Now()
		anyAcked.Store(true)
		out.elapsed = acked.Sub(began)
		latency.AddInt(int64(acked.Sub(start)))
		out.sketchCount, out.callCount, out.requestBytes = out.sketchCount+uint64(l.batchSize), out.callCount+1, out.requestBytes+uint64(wire)
	}
}

// roundRobinSeriesPicker chooses the node and metric of a client's next sketch. It goes through all
// nodes with one metric before it moves to the next metric, and restarts with each bucket. A series
// thus gets one sketch per bucket, as in real use.
type roundRobinSeriesPicker struct {
	metrics                []string
	firstNode, nodeCount   int // the client's nodes are the nodeCount nodes that start at firstNode
	bucketStart            int64
	nodeIndex, metricIndex int // indexes of the node and the metric that get the next sketch
}

func (b *scenarioRun) newRoundRobinSeriesPicker(l loadSpec, client int) *roundRobinSeriesPicker {
	own := max(l.nodeCount/l.clientCount, 1)
	return &roundRobinSeriesPicker{metrics: b.metricNames(l.firstMetricIndex, max(l.metricsPerNode, 1)), firstNode: client * own, nodeCount: own}
}

// fillBatch adds the next n sketches to the producer's batch.
func (c *roundRobinSeriesPicker) fillBatch(p *producer, bucket int64, n int) {
	if bucket != c.bucketStart {
		c.bucketStart, c.nodeIndex, c.metricIndex = bucket, 0, 0
	}
	for range n {
		p.addSketch(c.metrics[c.metricIndex], c.firstNode+c.nodeIndex, bucket)
		if c.nodeIndex++; c.nodeIndex == c.nodeCount {
			c.nodeIndex, c.metricIndex = 0, (c.metricIndex+1)%len(c.metrics)
		}
	}
}

// metricNames returns n distinct metrics, numbered consecutively from firstIndex. Metric 0 is
// b.metric. Every other metric is b.metric with its number in the label "part".
func (b *scenarioRun) metricNames(firstIndex, n int) (metrics []string) {
	name, labels, _ := strings.Cut(b.metric, "{")
	for i := firstIndex; i < firstIndex+n; i++ {
		if i == 0 {
			metrics = append(metrics, b.metric)
			continue
		}
		metrics = append(metrics, fmt.Sprintf(`%s{part="%d",%s`, name, i, labels))
	}
	return metrics
}

func sleepUntil(ctx context.Context, t time.Time) error {
	wait := time.Until(t)
	if wait <= 0 {
		return ctx.Err()
	}
	throttle.Sleep(ctx, wait)
	return ctx.Err()
}
