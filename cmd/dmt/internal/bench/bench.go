// Package bench implements "dmt bench", which measures the performance of a cluster.
//
// The scenarios are in ingest.go, query.go, faults.go and fleet*.go. The load generator is in
// load.go, producer.go and rawconn.go. The members that --local starts are managed by cluster.go
// and process.go, and preload.go gives them their initial data.
package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
)

type options struct {
	cli.RequestFlags
	scenarioNames []string

	startsOwnCluster bool
	parentDir        string
	retention        string
	precision        int
	cpuProfileDir    string

	duration, warmUp, maxLoadTime time.Duration
	clientCount                   int
	batchSize                     int
	nodeCount, metricsPerNode     int
	sketchesPerSecond             float64
	failoverRounds                int
	dataSizeMiB                   int
	sendsOnlyToLeader             bool
	seed                          uint64

	fleet fleetOptions
}

// scenario is one benchmark that can be named on the command line.
type scenario struct {
	name            string
	needsOwnCluster bool // the scenario needs its own members, which it may kill
	runsOnlyIfNamed bool // the scenario runs only if it is named, not as part of "all"
	run             func(*scenarioRun, context.Context) error
	// startMembers starts the members for --local. If it is nil, three empty members are started.
	startMembers func(*scenarioRun, context.Context) error
}

func allScenarios() []scenario {
	with := func(data func(*options) preloadSpec) func(*scenarioRun, context.Context) error {
		return func(b *scenarioRun, ctx context.Context) error { return b.startPreloadedCluster(ctx, data(b.opts)) }
	}
	return []scenario{
		{name: "ingest", run: (*scenarioRun).runIngestScenario},
		{name: "single", run: (*scenarioRun).runOneSketchPerRequestScenario},
		{name: "paced", run: (*scenarioRun).runFixedRateScenario},
		{name: "query", run: (*scenarioRun).runQueryScenario},
		{name: "nodes", needsOwnCluster: true, run: (*scenarioRun).runManyNodesQueryScenario, startMembers: with(largeFleetPreloadSpec)},
		{name: "disk", run: (*scenarioRun).runDiskScenario, startMembers: with(preloadSpecForSize)},
		{name: "failover", needsOwnCluster: true, run: (*scenarioRun).runFailoverScenario},
		{name: "restart", needsOwnCluster: true, run: (*scenarioRun).runRestartScenario, startMembers: with(preloadSpecForSize)},
		{name: "catchup", needsOwnCluster: true, run: (*scenarioRun).runCatchupScenario, startMembers: with(preloadSpecForSize)},
		{name: "fleet", runsOnlyIfNamed: true, run: (*scenarioRun).runFleetScenario, startMembers: (*scenarioRun).startFleetMembers},
	}
}

// New returns the "bench" command. The members that it starts run the given serve command.
func New(s cli.Streams, serve *cobra.Command) *cobra.Command {
	opts := &options{}
	cmd := &cobra.Command{
		Use:   "bench SCENARIO...",
		Short: "Measure the throughput and latency of a cluster",
		Long: `Bench puts load on a cluster and prints the measurements. With --local, it starts three
members for each scenario. Otherwise it uses the cluster at --addr, and leaves its data there.
The scenarios are ` + strings.Join(allScenarioNames(), ", ") + `, or all.

Fleet is not part of all. It sends the histograms of a simulated Kubernetes fleet by
remote write, and runs the queries of a dashboard. With --local it starts one member,
and with --baseline a second one of another build, which gets the same data and queries.
--baseline-prometheus compares with a Prometheus server instead. --classic sends classic
histograms with a pod label, and --victoriametrics then adds that server to the comparison.
--age first gives the servers the history of daily roll-outs, to measure an old database,
and --age-interval fills those days with scrapes. --dashboards keeps queries running while
data arrives in real time.

docs/benchmarks.md describes the scenarios. Scenarios that kill members need --local.`,
		Example: `  dmt bench all --local
  dmt bench ingest --addr 10.0.0.1:7171,10.0.0.2:7171 --clients 16 --batch 1000
  dmt bench fleet --local --series 2000 --baseline ./dmt-old
  dmt bench fleet --local --classic --series 300 --age 360
  dmt bench fleet --local --classic --series 500 --age 30 --age-interval 5m --history 4h --step 3h`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("SCENARIO is missing: " + strings.Join(allScenarioNames(), ", ") + " or all")
			}
			return nil
		},
		ValidArgs: append(allScenarioNames(), "all"),
		RunE: func(cmd *cobra.Command, args []string) error {
			opts.scenarioNames = args
			return runScenarios(cmd.Context(), s, opts)
		},
	}
	opts.declareFlags(cmd)
	opts.fleet.declareFlags(cmd)
	opts.RequestFlags.Flags(cmd)
	cmd.AddCommand(newMemberCmd(s, serve))
	return cmd
}

func (opts *options) declareFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&opts.startsOwnCluster, "local", false, "start three members for each scenario, or one for fleet, instead of using --addr")
	f.StringVar(&opts.parentDir, "dir", "", "with --local: `directory` for the members' temporary data (default: the system's temporary directory)")
	f.StringVar(&opts.retention, "retention", "forever", "with --local: retention of the members: standard, forever or a `file`")
	f.IntVar(&opts.precision, "precision", 7, "with --local: precision of the stored sketches, 5 to 8")
	f.StringVar(&opts.cpuProfileDir, "cpu-profile", "", "with --local: `directory` for a CPU profile of each member; fleet instead profiles the live phase, and each query for --duration")
	cli.DurationVar(f, &opts.duration, "duration", 10*time.Second, "how long each load is measured, up to 10m")
	cli.DurationVar(f, &opts.warmUp, "warm-up", 0, "how long a load runs before it is measured (default: a quarter of --duration); after 100s, rollups have reached a steady state")
	cli.DurationVar(f, &opts.maxLoadTime, "max-load", 2*time.Minute, "maximum time that a scenario spends writing its test data; the results note if the data is incomplete")
	f.IntVar(&opts.clientCount, "clients", 0, "`number` of concurrent clients (default 8 with batches, 256 with single sketches, 1 in fleet)")
	f.IntVar(&opts.batchSize, "batch", 500, "sketches per batch")
	f.IntVar(&opts.nodeCount, "nodes", 0, "`number` of nodes that send sketches (default 100000 in ingest, 100 per client in single, 1000 in query)")
	f.IntVar(&opts.metricsPerNode, "metrics", 64, "maximum `number` of metrics per node; a node sends a second sketch for a metric and bucket only after it has used all its metrics")
	f.Float64Var(&opts.sketchesPerSecond, "rate", 0, "sketches per second in paced (default: half the throughput of single)")
	f.IntVar(&opts.failoverRounds, "rounds", 10, "how many times failover kills the leader")
	f.IntVar(&opts.dataSizeMiB, "size", 64, "`MiB` of sketches in disk, restart and catchup; with --local they are preloaded, which takes a minute per GiB")
	f.BoolVar(&opts.sendsOnlyToLeader, "target-leader", false, "send writes to the leader instead of to any member, which forwards them")
	f.Uint64Var(&opts.seed, "seed", 0, "`seed` of the values (default: random, and printed)")
	cli.Must(cmd.MarkFlagDirname("dir"))
	cli.Must(cmd.MarkFlagDirname("cpu-profile"))
}

func allScenarioNames() []string {
	var names []string
	for _, sc := range allScenarios() {
		names = append(names, sc.name)
	}
	return names
}

// selectedScenarios returns the scenarios named on the command line, in the order of allScenarios.
func (opts *options) selectedScenarios() ([]scenario, error) {
	all := slices.Contains(opts.scenarioNames, "all")
	for _, name := range opts.scenarioNames {
		if name != "all" && !slices.Contains(allScenarioNames(), name) {
			return nil, cli.Usagef("scenario: %q is not one of %s, all", name, strings.Join(allScenarioNames(), ", "))
		}
	}
	var list []scenario
	for _, sc := range allScenarios() {
		named := slices.Contains(opts.scenarioNames, sc.name)
		switch {
		case named && sc.needsOwnCluster && !opts.startsOwnCluster:
			return nil, cli.Usagef("%s: kills members, and so needs --local", sc.name)
		case named, all && !sc.runsOnlyIfNamed && (opts.startsOwnCluster || !sc.needsOwnCluster):
			list = append(list, sc)
		}
	}
	return list, nil
}

func (opts *options) validate() error {
	if _, err := member.ReadRetention(opts.retention); err != nil {
		return err
	}
	switch {
	case opts.duration < time.Second || opts.duration > 10*time.Minute:
		return cli.BadFlagf("duration", "%v is not between 1s and 10m", opts.duration)
	case opts.warmUp < 0 || opts.warmUp > 10*time.Minute:
		return cli.BadFlagf("warm-up", "%v is not between 0 and 10m", opts.warmUp)
	case opts.maxLoadTime < time.Second || opts.maxLoadTime > time.Hour:
		return cli.BadFlagf("max-load", "%v is not between 1s and 1h", opts.maxLoadTime)
	case opts.sketchesPerSecond < 0 || opts.sketchesPerSecond > 1e6:
		return cli.BadFlagf("rate", "%v is not in 0..1000000", opts.sketchesPerSecond)
	case opts.Timeout <= 0:
		return cli.BadFlagf("timeout", "%v is not positive", opts.Timeout)
	case !opts.startsOwnCluster && (opts.parentDir != "" || opts.cpuProfileDir != ""):
		return cli.Usagef("--dir, --cpu-profile: can be used only with --local")
	}
	return errors.Join(
		checkRange("clients", opts.clientCount, 0, 4096), checkRange("batch", opts.batchSize, 1, 10_000), checkRange("nodes", opts.nodeCount, 0, 999_999), checkRange("metrics", opts.metricsPerNode, 1, 1000),
		checkRange("rounds", opts.failoverRounds, 1, 1000), checkRange("size", opts.dataSizeMiB, 1, 16<<10), checkRange("precision", opts.precision, 5, 8), opts.checkFleet())
}

func checkRange(flag string, n, minimum, maximum int) error {
	if n < minimum || n > maximum {
		return cli.BadFlagf(flag, "%d is not in %d..%d", n, minimum, maximum)
	}
	return nil
}

func runScenarios(ctx context.Context, s cli.Streams, opts *options) error {
	if err := opts.validate(); err != nil {
		return err
	}
	list, err := opts.selectedScenarios()
	if err != nil {
		return err
	}
	if opts.seed == 0 {
		opts.seed = rand.Uint64()
	}
	cli.Notef(s.Err, "seed %d", opts.seed)
	printer := newResultPrinter(s, &opts.Output)
	for _, sc := range list {
		if err = opts.runScenario(ctx, s, sc, printer); err != nil {
			err = fmt.Errorf("%s: %w", sc.name, err)
			break
		}
	}
	if ctx.Err() != nil {
		err = cli.Failuref("interrupted")
	}
	return errors.Join(opts.WithAddresses(err), printer.finish(opts.seed))
}

// runScenario runs one scenario. With --local it starts a new cluster for the scenario, and stops
// it afterwards.
func (opts *options) runScenario(ctx context.Context, s cli.Streams, sc scenario, printer *resultPrinter) (err error) {
	b := &scenarioRun{opts: opts, streams: s, scenarioName: sc.name, results: printer}
	addrs := opts.Addrs
	clientOpts := client.Options{Logger: cli.Discard, MaxMetrics: -1}
	if opts.startsOwnCluster {
		defer func() {
			for _, c := range []*localCluster{b.victoriaCluster, b.baselineCluster, b.localCluster} {
				if c != nil {
					err = errors.Join(err, c.close())
				}
			}
		}()
		if sc.startMembers != nil {
			err = sc.startMembers(b, ctx)
		} else {
			b.localCluster, err = startCluster(ctx, opts)
		}
		if err != nil {
			return err
		}
		addrs = b.localCluster.addrs()
	} else {
		if b.token, err = opts.Token.Secret(); err != nil {
			return err
		}
		if b.tlsConfig, err = opts.Certificates.TLS(); err != nil {
			return err
		}
		clientOpts.Token, clientOpts.TLS = b.token, b.tlsConfig
	}
	if b.client, err = client.New(addrs, clientOpts); err != nil {
		return cli.BadFlagf("addr", "%w", err)
	}
	// The client is used only for queries, so Close has nothing to flush.
	defer func() { err = errors.Join(err, b.client.Close(context.WithoutCancel(ctx))) }()
	if err := b.connectAndGenerateSketches(ctx, addrs); err != nil {
		return err
	}
	defer b.transport.CloseIdleConnections()
	return sc.run(b, ctx)
}
