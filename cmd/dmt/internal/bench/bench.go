// Package bench is the command that measures a cluster. A file has the scenarios of one
// kind, as ingest.go, query.go, faults.go and fleet*.go; load.go and producer.go make the load, and
// cluster.go and process.go the members that --local starts.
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
	cli.Asker
	scenarios []string

	local      bool
	dir        string
	retention  string
	precision  int
	cpuProfile string

	duration, warmUp, maxLoad time.Duration
	clients                   int
	batch                     int
	nodes, metrics            int
	rate                      float64
	rounds                    int
	size                      int
	targetLeader              bool
	seed                      uint64

	fleet fleetOptions
}

// scenario is one thing that bench measures.
type scenario struct {
	name     string
	local    bool // needs members that it may kill
	separate bool // is not part of "all"
	run      func(*bench, context.Context) error
	start    func(*bench, context.Context) error // starts the members for --local; nil: three empty ones
}

func scenarios() []scenario {
	with := func(data func(*options) stock) func(*bench, context.Context) error {
		return func(b *bench, ctx context.Context) error { return b.preloadedCluster(ctx, data(b.args)) }
	}
	return []scenario{
		{name: "ingest", run: (*bench).ingest},
		{name: "single", run: (*bench).single},
		{name: "paced", run: (*bench).paced},
		{name: "query", run: (*bench).query},
		{name: "nodes", local: true, run: (*bench).byNodes, start: with(tenThousand)},
		{name: "disk", run: (*bench).disk, start: with(stockOf)},
		{name: "failover", local: true, run: (*bench).failover},
		{name: "restart", local: true, run: (*bench).restart, start: with(stockOf)},
		{name: "catchup", local: true, run: (*bench).catchup, start: with(stockOf)},
		{name: "fleet", separate: true, run: (*bench).fleet, start: (*bench).startFleetMembers},
	}
}

// New returns the command bench. Its members run the command serve.
func New(s cli.Streams, serve *cobra.Command) *cobra.Command {
	a := &options{}
	cmd := &cobra.Command{
		Use:   "bench SCENARIO...",
		Short: "Measure how fast a cluster is",
		Long: `Bench puts load on a cluster and prints what it measures: with --local on three members of
its own for each scenario, else on the cluster at --addr, where the data stays. Scenarios
are ` + strings.Join(scenarioNames(), ", ") + `, or all.

Fleet is not part of all. It sends the histograms of a simulated Kubernetes fleet by
remote write, and runs the queries of a dashboard. With --local it starts one member,
and with --baseline a second one of another build, which gets the same data and queries.
--baseline-prometheus compares with a Prometheus server instead.

docs/benchmarks.md describes the scenarios. Those that kill members need --local.`,
		Example: `  dmt bench all --local
  dmt bench ingest --addr 10.0.0.1:7171,10.0.0.2:7171 --clients 16 --batch 1000
  dmt bench fleet --local --series 2000 --baseline ./dmt-old`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("SCENARIO is missing: " + strings.Join(scenarioNames(), ", ") + " or all")
			}
			return nil
		},
		ValidArgs: append(scenarioNames(), "all"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.scenarios = args
			return run(cmd.Context(), s, a)
		},
	}
	a.declare(cmd)
	a.fleet.declare(cmd)
	a.Asker.Flags(cmd)
	cmd.AddCommand(newMemberCmd(s, serve))
	return cmd
}

func (a *options) declare(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&a.local, "local", false, "start three members for each scenario, or one for fleet, instead of using --addr")
	f.StringVar(&a.dir, "dir", "", "with --local: `directory` in which theirs are made and removed (default: the system's for temporary files)")
	f.StringVar(&a.retention, "retention", "forever", "with --local: standard, forever or a `file`")
	f.IntVar(&a.precision, "precision", 7, "with --local: of stored sketches, 5 to 8")
	f.StringVar(&a.cpuProfile, "cpu-profile", "", "with --local: `directory` for a CPU profile of each member; in fleet, of the live phase and of each query, repeated for --duration")
	cli.DurationVar(f, &a.duration, "duration", 10*time.Second, "how long each load is measured, up to 10m")
	cli.DurationVar(f, &a.warmUp, "warm-up", 0, "how long a load goes on before it is measured (default: a quarter of --duration); with 100s, members roll up as much as they take in")
	cli.DurationVar(f, &a.maxLoad, "max-load", 2*time.Minute, "most time that a scenario spends on writing the data that it then measures; it says what fitted in")
	f.IntVar(&a.clients, "clients", 0, "`number` of clients at once (default 8 with batches, 256 with single sketches, 1 in fleet)")
	f.IntVar(&a.batch, "batch", 500, "sketches in a batch")
	f.IntVar(&a.nodes, "nodes", 0, "`number` of nodes that ship sketches (default 100000 written in ingest, 100 for each client in single, 1000 asked in query)")
	f.IntVar(&a.metrics, "metrics", 64, "`number` of metrics that a node has at most: it ships one sketch of each in a bucket, and only where all are used up another one")
	f.Float64Var(&a.rate, "rate", 0, "sketches per second in paced (default: half of what single reaches)")
	f.IntVar(&a.rounds, "rounds", 10, "leaders killed in failover")
	f.IntVar(&a.size, "size", 64, "`MiB` of sketches in disk, restart and catchup; with --local members have them before they start, made in a minute a GiB")
	f.BoolVar(&a.targetLeader, "target-leader", false, "send writes to the leader instead of to any member, which passes them on")
	f.Uint64Var(&a.seed, "seed", 0, "`seed` of the values (default: random, and printed)")
	cli.Must(cmd.MarkFlagDirname("dir"))
	cli.Must(cmd.MarkFlagDirname("cpu-profile"))
}

func scenarioNames() []string {
	var names []string
	for _, sc := range scenarios() {
		names = append(names, sc.name)
	}
	return names
}

// chosen returns the scenarios that were named, in their own order.
func (a *options) chosen() ([]scenario, error) {
	all := slices.Contains(a.scenarios, "all")
	for _, name := range a.scenarios {
		if name != "all" && !slices.Contains(scenarioNames(), name) {
			return nil, cli.Usagef("scenario: %q is none of %s, all", name, strings.Join(scenarioNames(), ", "))
		}
	}
	var list []scenario
	for _, sc := range scenarios() {
		named := slices.Contains(a.scenarios, sc.name)
		switch {
		case named && sc.local && !a.local:
			return nil, cli.Usagef("%s: kills members, and so needs --local", sc.name)
		case named, all && !sc.separate && (a.local || !sc.local):
			list = append(list, sc)
		}
	}
	return list, nil
}

func (a *options) check() error {
	if _, err := member.ReadRetention(a.retention); err != nil {
		return err
	}
	switch {
	case a.duration < time.Second || a.duration > 10*time.Minute:
		return cli.Usagef("--duration: %v is not between 1s and 10m", a.duration)
	case a.warmUp < 0 || a.warmUp > 10*time.Minute:
		return cli.Usagef("--warm-up: %v is not between 0 and 10m", a.warmUp)
	case a.maxLoad < time.Second || a.maxLoad > time.Hour:
		return cli.Usagef("--max-load: %v is not between 1s and 1h", a.maxLoad)
	case a.rate < 0 || a.rate > 1e6:
		return cli.Usagef("--rate: %v is not in 0..1000000", a.rate)
	case a.Timeout <= 0:
		return cli.Usagef("--timeout: %v is not positive", a.Timeout)
	case !a.local && (a.dir != "" || a.cpuProfile != ""):
		return cli.Usagef("--dir, --cpu-profile: are for --local")
	}
	return errors.Join(
		checkRange("clients", a.clients, 0, 4096), checkRange("batch", a.batch, 1, 10_000), checkRange("nodes", a.nodes, 0, 999_999), checkRange("metrics", a.metrics, 1, 1000),
		checkRange("rounds", a.rounds, 1, 1000), checkRange("size", a.size, 1, 16<<10), checkRange("precision", a.precision, 5, 8), a.checkFleet())
}

func checkRange(flag string, n, least, most int) error {
	if n < least || n > most {
		return cli.Usagef("--%s: %d is not in %d..%d", flag, n, least, most)
	}
	return nil
}

func run(ctx context.Context, s cli.Streams, a *options) error {
	if err := a.check(); err != nil {
		return err
	}
	list, err := a.chosen()
	if err != nil {
		return err
	}
	if a.seed == 0 {
		a.seed = rand.Uint64()
	}
	cli.Say(s.Err, "seed %d", a.seed)
	r := newFigures(s, &a.Output)
	for _, sc := range list {
		if err = a.one(ctx, s, sc, r); err != nil {
			err = fmt.Errorf("%s: %w", sc.name, err)
			break
		}
	}
	if ctx.Err() != nil {
		err = cli.Failuref("interrupted")
	}
	return errors.Join(a.Where(err), r.finish(a.seed))
}

// one measures one scenario, on a cluster of its own if they are local.
func (a *options) one(ctx context.Context, s cli.Streams, sc scenario, r *figures) (err error) {
	b := &bench{args: a, streams: s, scenario: sc.name, figures: r}
	addrs := a.Addrs
	o := client.Options{Logger: cli.Discard, MaxMetrics: -1}
	if a.local {
		defer func() {
			for _, c := range []*cluster{b.baseline, b.local} {
				if c != nil {
					err = errors.Join(err, c.close())
				}
			}
		}()
		if sc.start != nil {
			err = sc.start(b, ctx)
		} else {
			b.local, err = startCluster(ctx, a)
		}
		if err != nil {
			return err
		}
		addrs = b.local.addrs()
	} else {
		if b.token, err = a.Token.Secret(); err != nil {
			return err
		}
		if b.secure, err = a.Secure.TLS(); err != nil {
			return err
		}
		o.Token, o.TLS = b.token, b.secure
	}
	if b.client, err = client.New(addrs, o); err != nil {
		return cli.UsageError{Err: fmt.Errorf("--addr: %w", err)}
	}
	// Only questions go through it, so there is nothing to be flushed.
	defer func() { err = errors.Join(err, b.client.Close(context.WithoutCancel(ctx))) }()
	if err := b.prepare(ctx, addrs); err != nil {
		return err
	}
	defer b.transport.CloseIdleConnections()
	return sc.run(b, ctx)
}
