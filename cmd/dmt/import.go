package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/window"
)

// importTimeout is the default of --timeout. An import waits while members flush, which can take a minute.
const importTimeout = 5 * time.Minute

type importArgs struct {
	cli.Connection
	cli.Times
	source         member.UpstreamFlags
	last, from, to string
	options        importer.Options
}

func newImportCmd(s cli.Streams) *cobra.Command {
	a := &importArgs{}
	cmd := &cobra.Command{
		Use:   "import URL [SELECTOR...]",
		Short: "Copy past histograms from Prometheus or VictoriaMetrics",
		Long: `Import copies the history of a running Prometheus or VictoriaMetrics, as if remote write
had sent it. It takes all histograms, or those that a PromQL SELECTOR matches.

It fills only the time that each series lacks, so it may be interrupted, repeated, or run
with other windows. Start remote write first, and import once its data has arrived.

Windows may come in any order, but the newest first is best. A hole in a merged series,
and time that a silent sender may still bring, are filled only with --allow-overlap.

It skips the time that dmt may have under other labels or nodes, and lists it in the
summary, also with --dry-run. If those are other measurements, pass --allow-overlap.

The --prometheus-upstream flags apply to the URL. See docs/import.md.`,
		Example: `  dmt import http://prometheus:9090 --last 30d --dry-run
  dmt import http://prometheus:9090 --last 30d
  dmt import http://victoria:8428 'http_seconds{job="shop"}' --from 2026-10-01`,
		Args: func(cmd *cobra.Command, args []string) error {
			return cli.ExactArgs("URL")(cmd, args[:min(1, len(args))])
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := a.parse(args[1:], time.Now()); err != nil {
				return err
			}
			return runImport(cmd.Context(), s, a, args[0])
		},
	}

	f := cmd.Flags()
	f.BoolVar(&a.options.DryRun, "dry-run", false, "read everything and list what would be stored, but store nothing")
	f.BoolVar(&a.options.IncludeDeleted, "include-deleted", false, `also fill the spans that "dmt delete" has emptied`)
	f.BoolVar(&a.options.AllowOverlap, "allow-overlap", false, "also fill the time whose values dmt may have or still get")
	cli.DurationVar(f, &a.options.Resolution, "resolution", 0, "keep about one scrape per `duration`, up to 2m, which is faster")
	a.WindowVars(cmd, &a.last, &a.from, &a.to)
	f.Lookup("last").Usage = "begin this `duration` before now, even with --to"
	a.source.AccessFlags(cmd)
	a.Flags(cmd)

	timeout := f.Lookup("timeout")
	a.Timeout = importTimeout
	timeout.DefValue = timeout.Value.String()
	timeout.Usage = "time to wait for the cluster at each step"

	// The gateway's own refusal does not repeat the URL, which may hold a password.
	a.AcceptsGateway = true
	return cmd
}

func (a *importArgs) parse(selectors []string, now time.Time) error {
	for _, text := range selectors {
		selector, err := importer.ParseSelector(text)
		if err != nil {
			return cli.UsageError{Err: err}
		}
		a.options.Selectors = append(a.options.Selectors, selector)
	}

	if r := a.options.Resolution; r < 0 || r > importer.MaxResolution || r%time.Second != 0 {
		return cli.Usagef("--resolution must be whole seconds up to 2m; graphs would have gaps with more")
	}
	if a.last == "" && a.from == "" {
		return cli.Usagef("say how far back to import, with --last 30d or --from")
	}
	if err := a.ResolveTimes(now); err != nil {
		return err
	}

	// Unlike a query, an import counts --last from now even with --to, so that appending --to only shortens it.
	start, err := api.ParseSpan(a.last, a.from, "", now, time.UTC)
	if err != nil {
		return err
	}
	end, err := api.ParseSpan("", "", cmp.Or(a.to, "now"), now, time.UTC)
	if err != nil {
		return err
	}
	if d, isRelative := start.Relative(); isRelative {
		start.From = replay.Alignment.Floor(now.Add(-d).Unix())
	}

	a.options.Span = window.Span{From: max(0, start.From), To: min(end.To, now.Unix())}
	if a.options.Span.From >= a.options.Span.To {
		return cli.Usagef("the window is empty or in the future")
	}
	return nil
}

func (a *importArgs) openSource(s cli.Streams, url string) (*upstream.Client, error) {
	a.source.Config.URL = url
	a.source.Config.IsSource = true
	a.source.Config.Logger = cli.ProgressLogger(s)

	c, err := upstream.New(a.source.Config)
	if bad, ok := errors.AsType[*upstream.SettingError](err); ok && bad.Suffix == "" {
		return nil, cli.Usagef("URL: %v", bad.Err)
	}
	if err != nil {
		return nil, cli.UsageError{Err: err}
	}

	if err := cmp.Or(a.source.Check(), a.source.CheckFileModes(a.source.Config.Logger)); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func runImport(ctx context.Context, s cli.Streams, a *importArgs, url string) (err error) {
	from, err := a.openSource(s, url)
	if err != nil {
		return err
	}
	defer from.Close()

	c, err := a.Open()
	if err != nil {
		return err
	}
	defer func() { err = a.WithAddresses(errors.Join(err, c.Close(context.WithoutCancel(ctx)))) }()
	if err := a.WaitForMember(ctx, c); err != nil {
		return err
	}

	o := a.options
	o.Cluster = importer.NewCluster(c, a.Timeout)
	if o.Source, err = source.Open(ctx, from); err != nil {
		return err
	}

	const steps = 10_000
	activity := "importing"
	if o.DryRun {
		activity = "dry run"
	}
	bar := cli.NewStepBar(s, activity, steps)
	o.OnProgress = func(share float64) { bar.Set(int64(share * steps)) }

	o.OnHole = func(name string) {
		cli.Notef(bar.Above(), "warning: this window leaves a hole in some series of %s, which a later import may fill "+
			"only with --allow-overlap. To avoid that, import the newest time first, and leave no time between windows.", cli.Cell(name))
	}
	result, err := importer.Run(ctx, o)
	bar.Finish()
	return a.summarise(s, result, err)
}

// summarise prints the result of an import, which failure may have cut short, and returns the command's error.
func (a *importArgs) summarise(s cli.Streams, r importer.Result, failure error) error {
	t := cli.Table{Header: []string{"name", "series", "points", "values"}}
	if a.options.DryRun {
		t.Header = append(t.Header, "disk")
	}
	var values, diskBytes uint64
	var span window.Span
	var notLive []string
	for _, n := range r.Names {
		row := []string{n.Name, cli.WithThousands(n.Series), cli.WithThousands(n.Points), cli.WithThousands(n.Values), cli.Size(int64(n.DiskBytes))}
		t.Add(row[:len(t.Header)]...)
		values += n.Values
		diskBytes += n.DiskBytes
		span = spanset.Enclosing(span, n.Span)
		if n.LacksLiveData && n.Points > 0 {
			notLive = append(notLive, cli.Cell(n.Name))
		}
	}
	failure = errors.Join(failure, t.WriteText(s.Out))
	hasRejections := noteImportOutcomes(s.Err, r.Names)
	if len(notLive) > 0 {
		cli.Notef(s.Err, "no live data: %s\n  reports show these as stopped; send them by remote write, then import again to fill the time between", listFirstNames(notLive))
	}
	if !span.Empty() {
		cli.Notef(s.Err, "span: %s to %s", window.FormatTime(span.From), window.FormatTime(span.To))
	}

	switch {
	case len(r.Names) == 0, failure != nil && a.options.DryRun:
	case failure != nil:
		cli.Notef(s.Err, "stopped after %s; the same command continues the import", cli.Count(values, "value"))
	case a.options.DryRun:
		cli.Notef(s.Err, "would import %s, in roughly %s on each member; nothing was stored", cli.Count(values, "value"), cli.Size(int64(diskBytes)))
	default:
		cli.Notef(s.Err, "imported %s", cli.Count(values, "value"))
	}

	switch {
	case failure != nil:
		return failure
	case hasRejections:
		return cli.ExitError{Code: cli.ExitRefused, Err: errors.New("some histograms were rejected")}
	case len(r.Unmatched) > 0:
		return cli.ExitError{Code: cli.ExitNoData, Err: fmt.Errorf("the source has no histogram for %s in this window", strings.Join(r.Unmatched, " or "))}
	case len(r.Names) == 0:
		return cli.ExitError{Code: cli.ExitNoData, Err: errors.New("the source has no histograms in this window")}
	}
	return nil
}

// noteImportOutcomes prints a line for each reason why points were left out or are in doubt.
func noteImportOutcomes(w io.Writer, results []*importer.NameResult) (hasRejections bool) {
	type group struct {
		names  []string
		points uint64
		remedy string
	}

	groups := make(map[string]group)
	for _, n := range results {
		for _, o := range n.Outcomes {
			verb := "skipped"
			switch o.GetOutcome() {
			case outcome.Counted.String():
				verb = "in doubt"
			case outcome.Rejected.String():
				verb, hasRejections = "rejected", true
			}

			title := fmt.Sprintf("%s (%s)", verb, o.GetReason())
			groups[title] = group{append(groups[title].names, cli.Cell(n.Name)), groups[title].points + o.GetPoints(), o.GetRemedy()}
		}
	}

	for _, title := range slices.Sorted(maps.Keys(groups)) {
		g := groups[title]
		subject := listFirstNames(g.names)
		if g.points > 0 {
			subject = cli.Count(g.points, "point") + " of " + subject
		}
		cli.Notef(w, "%s: %s\n  %s", title, subject, g.remedy)
	}
	return hasRejections
}

func listFirstNames(names []string) string {
	const maxNames = 5
	text := strings.Join(names[:min(len(names), maxNames)], ", ")
	if more := len(names) - maxNames; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
