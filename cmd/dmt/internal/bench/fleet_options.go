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
	"github.com/distributed-median-tracker/dmt/window"
)

// fleetOptions holds the flags of the fleet scenario.
type fleetOptions struct {
	seriesCount, podsPerService         int
	ageDays                             int
	ageInterval                         time.Duration
	scrapeInterval, podLifetime         time.Duration
	historyDuration, liveDuration       time.Duration
	queryStep, waitForIdleTimeout       time.Duration
	queryPattern                        string
	maxRepeats                          int
	baselineBinary                      string
	sendsClassic                        bool
	prometheusBinary, victoriaBinary    string
	dirToKeepDataIn, dirWithDataToReuse string
	resumesSending                      bool
	dashboardTexts                      []string

	queryRegexp     *regexp.Regexp  // the --queries pattern, compiled by checkFleet
	dashboardRanges []time.Duration // --dashboards, parsed by checkFleet
}

// noQueries is the value of --queries that selects no query.
const noQueries = "none"

func (o *fleetOptions) declareFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.IntVar(&o.seriesCount, "series", 20_000, "in fleet: `number` of series, a multiple of the 50 series per pod")
	f.IntVar(&o.podsPerService, "pods", 10, "in fleet: `number` of pods per service")
	cli.DurationVar(f, &o.scrapeInterval, "interval", 15*time.Second, "in fleet: time between two scrapes of a pod")
	cli.DurationVar(f, &o.podLifetime, "pod-lifetime", 24*time.Hour, "in fleet: time after which a pod is replaced")
	f.IntVar(&o.ageDays, "age", 0, "in fleet: first send the history of this many `days`, each with new names for all pods")
	cli.DurationVar(f, &o.ageInterval, "age-interval", 0, "in fleet, with --age: time between the scrapes of past days, a multiple of --interval (default: one value per series and day)")
	cli.DurationVar(f, &o.historyDuration, "history", 65*time.Minute, "in fleet: length of the past data, which is sent at full speed")
	cli.DurationVar(f, &o.liveDuration, "live", 2*time.Minute, "in fleet: how long ingest is measured in real time after the history; 0 skips that")
	cli.DurationVar(f, &o.queryStep, "step", 15*time.Second, "in fleet: step of the range queries, which have 240 points")
	cli.DurationVar(f, &o.waitForIdleTimeout, "settle", 3*time.Minute, "in fleet: longest wait for flushes and background work before a measurement; unless it is 0, unbuilt totals get at least 6h")
	f.StringVar(&o.queryPattern, "queries", "", "in fleet: run only the queries whose name matches this `regexp`, or "+noQueries)
	f.IntVar(&o.maxRepeats, "repeats", 5, "in fleet: maximum `number` of repeats of each query; repeats stop after 2s in total")
	f.StringVar(&o.baselineBinary, "baseline", "", "in fleet, with --local: dmt binary `file` to compare with")
	f.StringVar(&o.prometheusBinary, "baseline-prometheus", "", "in fleet, with --local: Prometheus binary `file` to compare with, version 3.9 or later")
	f.StringVar(&o.victoriaBinary, "victoriametrics", "", "in fleet, with --local and --classic: VictoriaMetrics `file` to compare with")
	f.BoolVar(&o.sendsClassic, "classic", false, "in fleet: send classic histograms with a pod label, and query with several filters")
	f.StringVar(&o.dirToKeepDataIn, "keep", "", "in fleet, with --local: new `directory` in which the data is kept for --reuse")
	f.StringVar(&o.dirWithDataToReuse, "reuse", "", "in fleet, with --local: query the data that --keep left in this `directory`; only --resume sends more")
	f.BoolVar(&o.resumesSending, "resume", false, "in fleet, with --reuse: replace all pods, and add their history and live data")
	f.StringSliceVar(&o.dashboardTexts, "dashboards", nil, "in fleet: time `ranges` of dashboards that keep reloading during --live, such as 1h,30d")
	cli.Must(cmd.MarkFlagFilename("baseline"))
	cli.Must(cmd.MarkFlagFilename("baseline-prometheus"))
	cli.Must(cmd.MarkFlagFilename("victoriametrics"))
	cli.Must(cmd.MarkFlagDirname("keep"))
	cli.Must(cmd.MarkFlagDirname("reuse"))
}

func (opts *options) checkFleet() error {
	const day = 24 * time.Hour
	o := &opts.fleet
	switch {
	case o.baselineBinary+o.prometheusBinary+o.dirToKeepDataIn+o.dirWithDataToReuse != "" && (!opts.startsOwnCluster || !slices.Contains(opts.scenarioNames, "fleet")):
		return cli.Usagef("--baseline, --baseline-prometheus, --keep, --reuse: can be used only in the fleet scenario with --local")
	case o.prometheusBinary != "" && o.baselineBinary+o.dirToKeepDataIn+o.dirWithDataToReuse != "":
		return cli.BadFlagf("baseline-prometheus", "cannot be combined with --baseline, --keep or --reuse")
	case o.victoriaBinary != "" && (!o.sendsClassic || !opts.startsOwnCluster || !slices.Contains(opts.scenarioNames, "fleet")):
		return cli.BadFlagf("victoriametrics", "can be used only in the fleet scenario with --local and --classic")
	case o.dirToKeepDataIn != "" && o.dirWithDataToReuse != "":
		return cli.BadFlagf("keep", "is not needed with --reuse, which leaves the data in place")
	case o.ageDays != 0 && o.dirWithDataToReuse != "":
		return cli.BadFlagf("age", "cannot be combined with --reuse, whose data is already aged; give it to the run with --keep")
	case o.ageInterval != 0 && o.ageDays == 0:
		return cli.BadFlagf("age-interval", "needs --age, with the number of past days")
	case o.resumesSending && o.dirWithDataToReuse == "":
		return cli.BadFlagf("resume", "needs --reuse, with the directory of an earlier run")
	case o.seriesCount%fleet.SeriesPerPod != 0:
		return cli.BadFlagf("series", "%d is not a multiple of %d, the number of series per pod", o.seriesCount, fleet.SeriesPerPod)
	}
	if err := errors.Join(
		checkRange("series", o.seriesCount, fleet.SeriesPerPod, 10_000_000), checkRange("pods", o.podsPerService, 1, 10_000), checkRange("repeats", o.maxRepeats, 0, 1000),
		checkSeconds("interval", o.scrapeInterval, time.Second, time.Hour), checkSeconds("pod-lifetime", o.podLifetime, time.Second, 1000*day),
		checkSeconds("history", o.historyDuration, 0, 1000*day), checkSeconds("live", o.liveDuration, 0, day),
		checkSeconds("step", o.queryStep, time.Second, 7*day), checkSeconds("settle", o.waitForIdleTimeout, 0, day),
		checkRange("age", o.ageDays, 0, maxAgeDays), checkSeconds("age-interval", o.ageInterval, 0, time.Hour),
	); err != nil {
		return err
	}
	if o.ageInterval != 0 && (o.ageInterval%o.scrapeInterval != 0 || day%o.ageInterval != 0) {
		return cli.BadFlagf("age-interval", "%v must be a multiple of --interval %v, and divide a day", o.ageInterval, o.scrapeInterval)
	}
	if o.historyDuration+o.liveDuration <= o.scrapeInterval {
		return cli.Usagef("--history, --live: must together be longer than --interval, because the first scrape is only a baseline")
	}
	if o.dirWithDataToReuse != "" {
		m, err := readManifest(o.dirWithDataToReuse)
		if err != nil {
			return err
		}
		if o.sendsClassic && !m.Classic {
			return cli.BadFlagf("classic", "%s has the data of a run without it", o.dirWithDataToReuse)
		}
		o.sendsClassic = m.Classic
	}
	if err := o.parseDashboards(); err != nil {
		return err
	}
	return o.compileQueries()
}

func (o *fleetOptions) parseDashboards() error {
	switch {
	case len(o.dashboardTexts) == 0:
		return nil
	case o.liveDuration == 0, o.dirWithDataToReuse != "" && !o.resumesSending:
		return cli.BadFlagf("dashboards", "needs data in real time; give --live, and with --reuse also --resume")
	case o.baselineBinary+o.prometheusBinary+o.victoriaBinary != "":
		return cli.BadFlagf("dashboards", "cannot be combined with a comparison, because only one server would get the queries")
	case o.queryPattern == noQueries:
		return cli.BadFlagf("dashboards", "has no panels with --queries %s", noQueries)
	}

	for _, text := range o.dashboardTexts {
		timeRange, err := window.ParseDuration(text)
		if err != nil {
			return cli.BadFlagf("dashboards", "%v", err)
		}
		if err := checkSeconds("dashboards", timeRange, fleet.GraphSteps*time.Second, maxAgeDays*24*time.Hour); err != nil {
			return err
		}
		if slices.Contains(o.dashboardRanges, timeRange) {
			return cli.BadFlagf("dashboards", "%s occurs twice", text)
		}
		o.dashboardRanges = append(o.dashboardRanges, timeRange)
	}
	return nil
}

func (o *fleetOptions) compileQueries() (err error) {
	if o.queryRegexp, err = regexp.Compile(o.queryPattern); err != nil {
		return cli.BadFlagf("queries", "%v", err)
	}
	var names []string
	for _, q := range o.config().Queries(0, 1) {
		names = append(names, q.Name)
	}
	if o.queryPattern != noQueries && !slices.ContainsFunc(names, o.queryRegexp.MatchString) {
		return cli.BadFlagf("queries", "%q matches none of %s", o.queryPattern, strings.Join(names, ", "))
	}
	return nil
}

func checkSeconds(flag string, d, minimum, maximum time.Duration) error {
	if d < minimum || d > maximum || d%time.Second != 0 {
		return cli.BadFlagf(flag, "%v is not a whole number of seconds between %v and %v", d, minimum, maximum)
	}
	return nil
}

// config returns the fleet's configuration from the flags. The caller sets Name, Begin and Seed.
func (o *fleetOptions) config() fleet.Config {
	return fleet.Config{
		Series: o.seriesCount, Pods: o.podsPerService, Classic: o.sendsClassic,
		IntervalSeconds: wholeSeconds(o.scrapeInterval), LifetimeSeconds: wholeSeconds(o.podLifetime),
		PastIntervalSeconds: wholeSeconds(o.ageInterval),
	}
}

func wholeSeconds(d time.Duration) int64 { return int64(d / time.Second) }
