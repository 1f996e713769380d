package bench

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// fleetOptions are the flags of the scenario fleet.
type fleetOptions struct {
	series, pods       int
	interval, lifetime time.Duration
	history, live      time.Duration
	step, settle       time.Duration
	queries            string
	repeats            int
	baseline           string
	prometheus         string
	keep, reuse        string

	selected *regexp.Regexp // queries, compiled by checkFleet
}

// noQueries is the value of --queries that selects none.
const noQueries = "none"

func (o *fleetOptions) declare(cmd *cobra.Command) {
	f := cmd.Flags()
	f.IntVar(&o.series, "series", 20_000, "in fleet: `number` of pairs of a label set and a pod, a multiple of the 50 that a pod has")
	f.IntVar(&o.pods, "pods", 10, "in fleet: `number` of pods of a service")
	cli.DurationVar(f, &o.interval, "interval", 15*time.Second, "in fleet: time between two scrapes of a pod")
	cli.DurationVar(f, &o.lifetime, "pod-lifetime", 24*time.Hour, "in fleet: time after which a pod is replaced")
	cli.DurationVar(f, &o.history, "history", 65*time.Minute, "in fleet: length of the past data, which are sent at full speed")
	cli.DurationVar(f, &o.live, "live", 2*time.Minute, "in fleet: how long ingest is measured in real time after the history; 0 skips that")
	cli.DurationVar(f, &o.step, "step", 15*time.Second, "in fleet: step of the graphs, which have 240")
	cli.DurationVar(f, &o.settle, "settle", 3*time.Minute, "in fleet: longest wait for flushes and background work before a measurement")
	f.StringVar(&o.queries, "queries", "", "in fleet: run only the queries whose name matches this `regexp`, or "+noQueries)
	f.IntVar(&o.repeats, "repeats", 5, "in fleet: `number` of times that a query is repeated, until it has taken 2s in all")
	f.StringVar(&o.baseline, "baseline", "", "in fleet, with --local: dmt binary `file` to compare with")
	f.StringVar(&o.prometheus, "baseline-prometheus", "", "in fleet, with --local: Prometheus binary `file` to compare with, version 3.9 or later")
	f.StringVar(&o.keep, "keep", "", "in fleet, with --local: new `directory` in which the data stay for --reuse")
	f.StringVar(&o.reuse, "reuse", "", "in fleet, with --local: send nothing, and query the data that --keep left in this `directory`")
	cli.Must(cmd.MarkFlagFilename("baseline"))
	cli.Must(cmd.MarkFlagFilename("baseline-prometheus"))
	cli.Must(cmd.MarkFlagDirname("keep"))
	cli.Must(cmd.MarkFlagDirname("reuse"))
}

func (a *options) checkFleet() error {
	const day = 24 * time.Hour
	o := &a.fleet
	switch {
	case o.baseline+o.prometheus+o.keep+o.reuse != "" && (!a.local || !slices.Contains(a.scenarios, "fleet")):
		return cli.Usagef("--baseline, --baseline-prometheus, --keep, --reuse: are for fleet with --local")
	case o.prometheus != "" && o.baseline+o.keep+o.reuse != "":
		return cli.Usagef("--baseline-prometheus: cannot be combined with --baseline, --keep or --reuse")
	case o.keep != "" && o.reuse != "":
		return cli.Usagef("--keep: is not needed with --reuse, which leaves the data in place")
	case o.series%fleet.SeriesPerPod != 0:
		return cli.Usagef("--series: %d is not a multiple of %d, the series of one pod", o.series, fleet.SeriesPerPod)
	}
	if err := errors.Join(
		checkRange("series", o.series, fleet.SeriesPerPod, 10_000_000), checkRange("pods", o.pods, 1, 10_000), checkRange("repeats", o.repeats, 0, 1000),
		checkSeconds("interval", o.interval, time.Second, time.Hour), checkSeconds("pod-lifetime", o.lifetime, time.Second, 1000*day),
		checkSeconds("history", o.history, 0, 1000*day), checkSeconds("live", o.live, 0, day),
		checkSeconds("step", o.step, time.Second, 7*day), checkSeconds("settle", o.settle, 0, day),
	); err != nil {
		return err
	}
	if o.history+o.live <= o.interval {
		return cli.Usagef("--history, --live: must together be longer than --interval, because the first scrape is only a baseline")
	}
	return o.compileQueries()
}

func (o *fleetOptions) compileQueries() (err error) {
	if o.selected, err = regexp.Compile(o.queries); err != nil {
		return cli.Usagef("--queries: %v", err)
	}
	var names []string
	for _, q := range o.config().Queries(0, 1) {
		names = append(names, q.Name)
	}
	if o.queries != noQueries && !slices.ContainsFunc(names, o.selected.MatchString) {
		return cli.Usagef("--queries: %q matches none of %s", o.queries, strings.Join(names, ", "))
	}
	return nil
}

func checkSeconds(flag string, d, least, most time.Duration) error {
	if d < least || d > most || d%time.Second != 0 {
		return cli.Usagef("--%s: %v is not a whole number of seconds between %v and %v", flag, d, least, most)
	}
	return nil
}

// config returns the shape of the fleet, without its name, start and seed.
func (o *fleetOptions) config() fleet.Config {
	return fleet.Config{Series: o.series, Pods: o.pods, IntervalSeconds: seconds(o.interval), LifetimeSeconds: seconds(o.lifetime)}
}

func seconds(d time.Duration) int64 { return int64(d / time.Second) }
