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
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	sampleValues = 1000 // in each sketch
	sampleCount  = 512  // different sketches
	sampleSigma  = 1    // of the lognormal values: a decade and a half from 5 to 95 %

	// tryFor bounds one try of a request; pauseFor is the wait before the
	// next where the cluster asks for none.
	tryFor   = 5 * time.Second
	pauseFor = 2 * time.Millisecond
)

// bench is one scenario that runs.
type bench struct {
	args     *options
	streams  cli.Streams
	scenario string
	figures  *figures
	local    *cluster // nil: somebody else's
	baseline *cluster // of another build, in the scenario fleet; nil for none
	client   *client.Client

	metric    string
	transport *http.Transport
	token     string      // empty for none
	secure    *tls.Config // nil without TLS
	addrs     []string    // of the members
	targets   []target    // of writes
	clusterID string
	ahead     time.Duration // log clock minus the clock here
	samples   [][]byte
	mean      float64  // bytes of a sample
	data      *dataset // that members had before they started; nil: none
	retries   atomic.Uint64
	drives    atomic.Int32 // loads begun
}

// prepare asks the cluster how it wants its sketches, and makes them.
func (b *bench) prepare(ctx context.Context, addrs []string) error {
	asking, cancel := context.WithTimeout(ctx, b.args.Timeout)
	defer cancel()
	st, err := b.client.Status(asking)
	if err != nil {
		return err
	}
	if st.Precision == 0 {
		return errors.New("the cluster is still being formed: try again")
	}
	b.clusterID, b.ahead = st.ClusterID, time.Until(st.Clock)
	if b.metric == "" {
		b.metric = fmt.Sprintf(`bench{run="%08x",scenario=%q}`, rand.Uint32(), b.scenario)
	}
	b.transport = &http.Transport{MaxIdleConnsPerHost: 8192, DisableCompression: true, TLSClientConfig: b.secure.Clone()}
	b.addrs = addrs
	for _, addr := range addrs {
		b.targets = append(b.targets, b.target(addr))
	}
	if b.args.targetLeader && st.LeaderAddress != "" {
		b.targets = []target{b.target(st.LeaderAddress)}
	}
	b.makeSamples(st.Precision)
	return nil
}

// makeSamples makes the sketches, unless they are there.
func (b *bench) makeSamples(precision int) {
	if b.samples != nil {
		return
	}
	random := rand.New(rand.NewPCG(b.args.seed, 1))
	b.samples = make([][]byte, sampleCount)
	for i := range b.samples {
		s := sketch.New(precision)
		mu := 9 + 2*random.Float64() // of this node: 8 to 60 thousand
		for range sampleValues {
			s.AddInt(int64(math.Exp(mu + sampleSigma*random.NormFloat64())))
		}
		b.samples[i], _ = s.AppendBinary(nil) // the error is always nil
		b.mean += float64(len(b.samples[i])) / sampleCount
	}
}

// sample is what a node measured in a bucket.
func (b *bench) sample(node int, start int64) []byte {
	return b.samples[(node*31+int(start/10))%sampleCount]
}

// tracker is the wire to one member.
func (b *bench) tracker(addr string) dmtv1connect.TrackerClient {
	return dmtv1connect.NewTrackerClient(&http.Client{Transport: b.known()}, b.url(addr))
}

// url returns an address with its scheme.
func (b *bench) url(addr string) string {
	switch {
	case strings.HasPrefix(addr, "http://"), strings.HasPrefix(addr, "https://"):
		return addr
	case b.secure != nil:
		return "https://" + addr
	}
	return "http://" + addr
}

// known is the transport with the token.
func (b *bench) known() http.RoundTripper {
	if b.token == "" {
		return b.transport
	}
	return withToken{b.transport, b.token}
}

type withToken struct {
	http.RoundTripper
	token string
}

func (t withToken) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context()) // a RoundTripper may not change it
	r.Header.Set("Authorization", "Bearer "+t.token)
	return t.RoundTripper.RoundTrip(r)
}

func (b *bench) say(format string, args ...any) {
	cli.Say(b.streams.Err, b.scenario+": "+format, args...)
}

func (b *bench) report(name string, value float64, unit, note string, args ...any) {
	b.figures.add(figure{Scenario: b.scenario, Figure: name, Value: value, Unit: unit, Note: fmt.Sprintf(note, args...)})
}

// now is the log clock.
func (b *bench) now() time.Time { return time.Now().Add(b.ahead) }

// bucket is the one that is being filled.
func (b *bench) bucket() int64 { return window.TenSeconds.Floor(b.now().Unix()) }

// load is what to put on a cluster.
type load struct {
	duration time.Duration
	clients  int
	batch    int
	nodes    int     // different ones; each client has its share
	metrics  int     // that a node has at most; 0 is one
	first    int     // of the metrics: each load has its own, or two would meet in a bucket
	rate     float64 // sketches per second; 0 is as fast as they are acknowledged
}

// loaded is the outcome of a load. All fields cover the same interval: from its start
// to its last acknowledgement, and at least its duration.
type loaded struct {
	sketches, calls uint64
	wire            uint64 // bytes of requests
	retries         uint64
	elapsed         time.Duration
	latency         *sketch.Sketch // nanoseconds
}

func (l *loaded) perSecond() float64 { return float64(l.sketches) / l.elapsed.Seconds() }

func (l *loaded) ms(q float64) float64 { return l.latency.Quantile(q).Float64() / 1e6 }

// drive puts a load on the cluster. At a rate, a call is due at its time
// whether those before it are acknowledged or not, and its latency counts from
// then: a stall is seen by everybody who would have called during it.
//
// No call starts after the duration, unless none was acknowledged yet. Calls in flight at
// that time are awaited and counted: the members work on them, and they are the slowest.
func (b *bench) drive(ctx context.Context, l load) (*loaded, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	began, retriesBefore := time.Now(), b.retries.Load()
	var due atomic.Int64 // calls handed out, at a rate
	var mu sync.Mutex    // guards total
	l.first = int(b.drives.Add(1)-1) * l.metrics
	total := &loaded{latency: new(sketch.Sketch), elapsed: l.duration}
	var anyAcked atomic.Bool
	var clients sync.WaitGroup
	for i := range l.clients {
		clients.Go(func() {
			mine := &loaded{latency: new(sketch.Sketch)}
			if err := b.oneClient(ctx, l, i, began, &due, &anyAcked, mine); err != nil {
				cancel(err)
			}
			mu.Lock()
			defer mu.Unlock()
			total.sketches, total.calls, total.wire = total.sketches+mine.sketches, total.calls+mine.calls, total.wire+mine.wire
			total.elapsed = max(total.elapsed, mine.elapsed)
			total.latency.Merge(mine.latency)
		})
	}
	clients.Wait()
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	total.retries = b.retries.Load() - retriesBefore
	return total, nil
}

// oneClient is one client of a load: the ith of them, with nodes of its own.
func (b *bench) oneClient(ctx context.Context, l load, i int, began time.Time, due *atomic.Int64, anyAcked *atomic.Bool, out *loaded) error {
	p := b.producer(i)
	defer p.close()
	turns := b.turns(l, i)
	var latency sketch.Recorder
	defer func() { out.latency = latency.Drain() }()
	end := began.Add(l.duration)
	for {
		start := time.Now()
		if l.rate > 0 {
			start = began.Add(time.Duration(float64(due.Add(1)-1) * float64(l.batch) / l.rate * 1e9))
		}
		if !start.Before(end) && (l.rate > 0 || anyAcked.Load()) {
			return nil
		}
		if err := sleepUntil(ctx, start); err != nil {
			return nil // somebody else failed
		}
		turns.fill(p, b.bucket(), l.batch)
		wire, err := p.send(ctx)
		if err != nil {
			return err
		}
		acked := time.Now()
		anyAcked.Store(true)
		out.elapsed = acked.Sub(began)
		latency.AddInt(int64(acked.Sub(start)))
		out.sketches, out.calls, out.wire = out.sketches+uint64(l.batch), out.calls+1, out.wire+uint64(wire)
	}
}

// turns says whose sketch is next: a node ships one of each metric in a bucket.
// Where a load is more than its nodes have with one metric, they have more.
type turns struct {
	metrics      []string
	first, own   int // the nodes of this client
	bucket       int64
	node, series int // where it is in this bucket
}

func (b *bench) turns(l load, client int) *turns {
	own := max(l.nodes/l.clients, 1)
	return &turns{metrics: b.series(l.first, max(l.metrics, 1)), first: client * own, own: own}
}

// fill puts the next n sketches into a batch.
func (t *turns) fill(p *producer, bucket int64, n int) {
	if bucket != t.bucket {
		t.bucket, t.node, t.series = bucket, 0, 0
	}
	for range n {
		p.add(t.metrics[t.series], t.first+t.node, bucket)
		if t.node++; t.node == t.own {
			t.node, t.series = 0, (t.series+1)%len(t.metrics)
		}
	}
}

// series returns n metrics from a number on. The first of all is b.metric.
func (b *bench) series(from, n int) (metrics []string) {
	name, labels, _ := strings.Cut(b.metric, "{")
	for i := from; i < from+n; i++ {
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
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
