// Package demo implements "dmt demo". It runs a cluster with simulated nodes, kills the leader, and
// compares each result with the exact median. It also plants an incident, and finds its cause.
package demo

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	clusterSize = 3
	metric      = "offset_us"

	// waitTimeout limits every wait in the demo. An election takes about a second.
	waitTimeout = 30 * time.Second

	// maxValues limits the raw values kept for the exact median, at 8 bytes each.
	maxValues = 50_000_000
)

type options struct {
	nodeCount int
	duration  time.Duration
	seed      uint64
}

// New returns the "dmt demo" command.
func New(s cli.Streams) *cobra.Command {
	a := &options{}
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run a demo cluster with 1,000 simulated nodes and a leader failure",
		Long: `Demo runs three members in a temporary directory. Simulated nodes with very different
rates and distributions stream values through the real client. Each output line compares
the certified interval with the exact median of the same values. Halfway through, the
demo kills the leader while batches are in flight, and later restarts it.

The demo also plants an incident in the metric latency_us: one route in one zone becomes
slower. At the end, it finds the time as "dmt changes" does, and the cause as
"dmt explain" does.

The verdict is ok, with exit code 0, if every member counted every value once, every
exact median was inside its interval, and the incident was found. Otherwise the exit
code is 1.`,
		Example: `  dmt demo
  dmt demo --nodes 200 --duration 5s --seed 7`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), s, a) },
	}
	f := cmd.Flags()
	f.IntVar(&a.nodeCount, "nodes", 1000, "`number` of nodes")
	cli.DurationVar(f, &a.duration, "duration", 30*time.Second, "how long the nodes stream")
	f.Uint64Var(&a.seed, "seed", 0, "`seed` of the simulation (default: random, and printed)")
	return cmd
}

func run(ctx context.Context, s cli.Streams, a *options) (err error) {
	if a.nodeCount < 1 || a.nodeCount > 100_000 {
		return cli.BadFlagf("nodes", "%d is not in 1..100000", a.nodeCount)
	}
	if a.duration < time.Second || a.duration > time.Hour {
		return cli.BadFlagf("duration", "%v is not between 1s and 1h", a.duration)
	}
	if a.seed == 0 {
		a.seed = rand.Uint64()
	}
	dir, err := os.MkdirTemp("", "dmt-demo-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	d := &demo{args: a, dir: dir, screen: newScreen(s), fleet: newFleet(a)}
	defer func() { err = errors.Join(err, d.stop()) }()
	if err := d.start(ctx); err != nil {
		return err
	}
	if err := d.runSimulation(ctx); err != nil {
		if ctx.Err() != nil {
			return cli.Failuref("interrupted: no verdict")
		}
		return err
	}
	return d.checkFinalState(ctx)
}

// demo holds the running cluster, the simulated nodes, and the comparison results so far.
type demo struct {
	args   *options
	dir    string
	screen *screen
	fleet  *fleet

	incident  incident
	servers   []*server.Server
	addrs     []string
	client    *client.Client
	startedAt time.Time

	comparisonCount      int
	outsideIntervalCount int // number of comparisons whose exact median was outside the interval
	maxRelativeError     float64
	failoverDuration     time.Duration
}

// start brings up the members and the client, with one recorder per node, and plants the incident.
func (d *demo) start(ctx context.Context) error {
	listeners, err := member.Listen(ctx, slices.Repeat([]string{"127.0.0.1:0"}, clusterSize), member.Name)
	if err != nil {
		return err
	}
	for _, l := range listeners {
		d.addrs = append(d.addrs, l.Addr().String())
	}
	if d.servers, err = member.Start(ctx, listeners, d.serverOptions); err != nil {
		return err
	}
	wait, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	for _, srv := range d.servers {
		if err := srv.WaitReady(wait); err != nil {
			return err
		}
	}
	if err := member.WaitVoters(wait, d.servers); err != nil {
		return err
	}
	if d.client, err = client.New(d.addrs, client.Options{Logger: cli.Discard}); err != nil {
		return err
	}
	d.incident = newIncident(d.args.seed, time.Now())
	if err := d.incident.plant(wait, d.addrs); err != nil {
		return fmt.Errorf("plant the incident: %w", err)
	}
	d.fleet.createRecorders(d.client)
	d.screen.printf("%d members on %s; %s nodes; seed %d\nOpen page: http://%s/metric?metric=%s\n\n", len(d.servers), d.addrs[0],
		cli.WithThousands(uint64(d.args.nodeCount)), d.args.seed, d.addrs[0], metric)
	return nil
}

func (d *demo) serverOptions(i int) server.Options {
	return server.Options{Raft: raftfsm.Options{
		Dir: filepath.Join(d.dir, member.Name(i)), Tiers: window.ForeverTiers(), MinFreeDisk: -1,
	}}
}

func (d *demo) stop() error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	var err error
	if d.client != nil {
		err = d.client.Close(ctx)
	}
	return errors.Join(err, member.Shutdown(d.servers))
}

// runSimulation runs the simulation in real time. It pauses the nodes for each comparison, so that the
// query and the exact median cover the same values.
func (d *demo) runSimulation(ctx context.Context) error {
	const tick = 50 * time.Millisecond
	every := max(time.Second, d.args.duration/10)
	ticks := time.NewTicker(tick)
	defer ticks.Stop()
	d.startedAt = time.Now()
	compared := d.startedAt
	killed, revived := -1, false
	d.screen.printHeader()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticks.C:
		}
		elapsed := time.Since(d.startedAt)
		d.fleet.advance(min(elapsed, d.args.duration))
		d.screen.drawProgress(elapsed, d.fleet.count())
		var err error
		switch {
		case killed < 0 && elapsed >= d.args.duration/2:
			killed, err = d.killLeader(ctx)
		case !revived && killed >= 0 && elapsed >= d.args.duration*3/4:
			revived, err = true, d.restartMember(ctx, killed)
		}
		if err != nil {
			return err
		}
		// Keep running until the killed leader has been restarted, which on a slow machine may be
		// after --duration.
		if done := revived && elapsed >= d.args.duration; done || time.Since(compared) >= every {
			if err := d.compareWithExactMedian(ctx); err != nil {
				return err
			}
			if done {
				return nil
			}
			compared = time.Now()
		}
	}
}

// compareWithExactMedian queries the overall median and prints it next to the exact one.
func (d *demo) compareWithExactMedian(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	if err := d.client.Flush(ctx); err != nil {
		return err
	}
	answer, err := d.client.Query(ctx, window.Query{Metric: metric})
	if err != nil {
		return err
	}
	e, ok := answer.Median()
	if !ok {
		return fmt.Errorf("expected one result for the median, got %d", len(answer.Results))
	}
	buckets, err := d.countNodeBuckets(ctx)
	if err != nil {
		return err
	}
	exact := d.fleet.median()
	inside := e.Lower.Cmp(exact) <= 0 && exact.Cmp(e.Upper) <= 0 && answer.Count() == d.fleet.count()
	d.comparisonCount++
	if !inside {
		d.outsideIntervalCount++
	}
	d.maxRelativeError = max(d.maxRelativeError, relativeError(e.Float64(), exact.Float64()))
	stats := d.client.Stats()
	d.screen.row(time.Since(d.startedAt), answer.Count(), e, exact, inside, stats.BytesSent/buckets, stats.RawBytes/buckets)
	return nil
}

// countNodeBuckets returns the number of stored (node, bucket) pairs, at least 1.
func (d *demo) countNodeBuckets(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	nodes, err := d.client.Nodes(ctx, metric, window.Leader)
	if err != nil {
		return 0, err
	}
	var n uint64
	for _, node := range nodes {
		n += node.Buckets
	}
	return max(n, 1), nil
}

// killLeader kills the leader while batches are in flight, and waits until a new leader has
// acknowledged them. It returns the killed member's index, or -1 if there is no leader.
func (d *demo) killLeader(ctx context.Context) (int, error) {
	leader := -1
	for i, srv := range d.servers {
		if srv.Node().IsLeader() {
			leader = i
		}
	}
	if leader < 0 {
		return -1, nil // an election is in progress; retry at the next tick
	}
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	flushed := make(chan error, 1)
	go func() { flushed <- d.client.Flush(ctx) }()
	d.servers[leader].Kill()
	at := time.Now()
	if err := <-flushed; err != nil {
		return leader, fmt.Errorf("flush after killing the leader: %w", err)
	}
	d.failoverDuration = time.Since(at)
	d.screen.printf("  -- killed the leader, %s, with batches in flight; all acknowledged %.1f s later\n", member.Name(leader), d.failoverDuration.Seconds())
	return leader, nil
}

// restartMember restarts the killed member, on a new port if another program has taken its old one.
func (d *demo) restartMember(ctx context.Context, i int) error {
	o := d.serverOptions(i)
	o.Listen = d.addrs[i]
	o.Raft.ID, o.Raft.Join, o.Raft.BootstrapExpect = member.Name(i), d.addrs, len(d.addrs)
	srv, err := server.Start(ctx, o)
	if fileops.IsErrno(err, syscall.EADDRINUSE) {
		o.Listen = "127.0.0.1:0"
		srv, err = server.Start(ctx, o)
	}
	if err != nil {
		return err
	}
	d.servers[i] = srv
	d.screen.printf("  -- restarted %s\n", member.Name(i))
	return nil
}

// checkFinalState checks that every member has the full count in a linearizable read, that all
// intervals were correct and that the incident is found, and prints the outcome.
func (d *demo) checkFinalState(ctx context.Context) error {
	var wrong []error
	for i, srv := range d.servers {
		n, err := valueCountOnMember(ctx, srv.Addr())
		switch {
		case err != nil:
			wrong = append(wrong, fmt.Errorf("%s: %w", member.Name(i), err))
		case n != d.fleet.count():
			wrong = append(wrong, fmt.Errorf("%s has %d values, want %d", member.Name(i), n, d.fleet.count()))
		}
	}
	if d.outsideIntervalCount > 0 {
		wrong = append(wrong, fmt.Errorf("%d of %d exact medians were outside their interval", d.outsideIntervalCount, d.comparisonCount))
	}
	buckets, err := d.countNodeBuckets(ctx)
	if err != nil {
		return err
	}
	wrong = append(wrong, d.incident.find(ctx, d.client, d.screen))
	d.printSummary(buckets)
	if err := errors.Join(wrong...); err != nil {
		d.screen.printf("verdict: failed\n")
		return cli.Failure{Err: err}
	}
	d.screen.printf("verdict: ok\n")
	return nil
}

// valueCountOnMember returns the number of values stored on the member at addr.
func valueCountOnMember(ctx context.Context, addr string) (n uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	c, err := client.New([]string{addr}, client.Options{Logger: cli.Discard})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	answer, err := c.Query(ctx, window.Query{Metric: metric})
	return answer.Count(), err
}

func (d *demo) printSummary(buckets uint64) {
	s := d.client.Stats()
	d.screen.printf("\n%s values of %s nodes, counted once on each of %d members\n", cli.WithThousands(s.Values), cli.WithThousands(uint64(d.args.nodeCount)), len(d.addrs))
	d.screen.printf("%d medians compared, %d inside their interval; the worst estimate was off by %.3f %%\n", d.comparisonCount, d.comparisonCount-d.outsideIntervalCount, 100*d.maxRelativeError)
	d.screen.printf("sent %s in %s sketches, raw values would be %s: %d against %d bytes per node and bucket\n",
		cli.Size(int64(s.BytesSent)), cli.WithThousands(s.Sketches), cli.Size(int64(s.RawBytes)), s.BytesSent/buckets, s.RawBytes/buckets)
}
