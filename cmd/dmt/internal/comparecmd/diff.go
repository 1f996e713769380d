// Package comparecmd implements the commands that compare two windows: "dmt diff" and "dmt explain".
package comparecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// comparisonArgs holds the flags that "dmt diff" and "dmt explain" share. The current query and the base query are
// stored as API requests.
type comparisonArgs struct {
	cli.RequestFlags
	current, base                   dmtv1.QueryRequest
	offset, readLevel, maxStaleness string
}

type diffArgs struct {
	comparisonArgs
	quantiles querycmd.Quantiles
}

// NewDiff returns the command "dmt diff".
func NewDiff(s cli.Streams) *cobra.Command {
	a := &diffArgs{}
	cmd := &cobra.Command{
		Use:   "diff METRIC [BASE-METRIC]",
		Short: "Compare two windows, two metrics or two nodes",
		Long: `Diff compares the median of a metric, or other quantiles, with a base. The base can be
another window (--base-offset, or --base-from and --base-to), another metric or selector
(the second argument), other nodes (--base-node), or a combination. All other flags apply
to both sides, also --exclude, --hours and --except. With --period and no other base, the
base is the period before. --base-offset moves a period by a fixed duration, not by the
calendar.

It prints the difference (current - base) and the ratio (current / base), each with a
certified interval. The verdict is "up" or "down" if the intervals prove it, and
"undecided" otherwise. The exit code is 3 if either side has no data.

A verdict on all values can hide a group: the median may be "down" while one route has
become much slower. To compare two deploys, add groups, as with --group-by route or
--by node. Each group and quantile then has its own verdict. The groups that went up come
first, and then those with values on one side only. The largest ratio is at the top, unless
it rests on so few values that it may be chance.

docs/querying.md has an example, and describes the JSON output.`,
		Example: `  dmt diff latency_us --last 1h --base-offset 1d
  dmt diff latency_us --last 1h --base-offset 1h --group-by route -q p50,p99
  dmt diff latency_us --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --base-from 2026-11-22T10:00Z --base-to 2026-11-22T11:00Z
  dmt diff latency_us --period 2026-11 --hours 'Mon-Fri 09:00-17:00' -q p99
  dmt diff latency_us --node web-1 --base-node web-2 -q 0.99
  dmt diff latency_us rtt_us -o json`,
		Args: oneOrTwoMetrics,
		RunE: func(cmd *cobra.Command, args []string) error {
			a.current.Metric, a.base.Metric = args[0], args[len(args)-1]
			return runDiff(cmd.Context(), s, a)
		},
	}
	a.flags(cmd)
	a.quantiles.Flag(cmd)
	querycmd.HoursFlags(cmd, &a.current)
	querycmd.ExcludeFlag(cmd, &a.current.Exclude)
	cmd.Flags().StringSliceVar(&a.current.GroupBy, "group-by", nil, "compare each combination of values of these `labels`, and show the worst first")
	querycmd.ByFlag(cmd, &a.current.By, "one comparison")
	a.SpreadsheetFlag(cmd, "local times, a column for each label, and rounded numbers")
	return cmd
}

func oneOrTwoMetrics(cmd *cobra.Command, args []string) error {
	if len(args) < 2 {
		return cli.ExactArgs("METRIC")(cmd, args)
	}
	return cli.ExactArgs("METRIC", "BASE-METRIC")(cmd, args)
}

func (a *comparisonArgs) flags(cmd *cobra.Command) {
	r, f := &a.current, cmd.Flags()
	querycmd.WindowFlags(cmd, &a.Times, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	a.PeriodVar(cmd, &r.Period)
	f.StringVar(&a.offset, "base-offset", "", "use the window this `duration` earlier as the base")
	a.BaseWindowVars(cmd, &a.base.From, &a.base.To)
	f.StringArrayVar(&a.base.Nodes, "base-node", nil, "node name or `glob` for the base; may be repeated")
	querycmd.VoteFlags(cmd, r)
	querycmd.FreshFlags(cmd, &a.readLevel, &a.maxStaleness)
	a.RequestFlags.Flags(cmd)
	a.AllowLongResponses(cmd)
	a.PartialFlag(cmd, &a.Output)
}

func runDiff(ctx context.Context, s cli.Streams, a *diffArgs) error {
	current, base, err := a.queries(time.Now())
	if err != nil {
		return err
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		d := diffResult{current: diffSide{query: current}, base: diffSide{query: base}}
		var err1, err2 error
		if d.current.result, err1 = c.Query(ctx, current); err1 != nil && !errors.Is(err1, client.ErrNoData) {
			return err1
		}
		if d.base.result, err2 = c.Query(ctx, base); err2 != nil && !errors.Is(err2, client.ErrNoData) {
			return cli.WithHintOf(baseQueryError(err2), err1)
		}

		if err := d.compare(); err != nil {
			return err
		}
		if err := d.write(s, &a.Output); err != nil {
			return err
		}

		d.noteCalendars(s.Err, &a.Output)
		d.warnUnmatchedNodes(s.Err)
		d.warnUnequalClusters(s.Err)
		querycmd.WarnSenders(s.Err, d.current.result.Warnings)
		isShown := func(warning string) bool { return slices.Contains(d.current.result.Warnings, warning) }
		querycmd.WarnSenders(s.Err, slices.DeleteFunc(d.base.result.Warnings, isShown))
		querycmd.ExplainQuantiles(s.Err, &a.Output, d.current.result, d.base.result)
		switch {
		case err1 != nil:
			return cli.WithHintOf(querycmd.NoData(d.current.result, err1), err2)
		case err2 != nil:
			return fmt.Errorf("base: %w", querycmd.NoData(d.base.result, err2))
		}
		return nil
	})
}

// baseQueryError adds context to an error from the baseline query of "dmt diff". If the cluster
// rejected a node pattern, the returned error names the flag --base-node.
func baseQueryError(err error) error {
	refused, ok := errors.AsType[*client.RefusedError](err)
	if !ok || refused.Reason != window.ReasonBadGlob {
		return baseError{err}
	}
	// Flag parsing cannot catch a malformed pattern, because it may be the name of a node.
	cli.RenameField(refused, "base_"+refused.Field)
	return refused
}

// baseError is an error of the base query. It formats its cause late, after cli.NameFlag has renamed the field.
type baseError struct{ cause error }

func (e baseError) Error() string { return "base: " + e.cause.Error() }
func (e baseError) Unwrap() error { return e.cause }

// noteCalendars states the time that each side covers, and warns if only one has UTC days.
func (c *diffResult) noteCalendars(to io.Writer, o *cli.Output) {
	current, base := o.CalendarNotes(c.current.result), o.CalendarNotes(c.base.result)
	if slices.Equal(current, base) {
		o.NoteCalendar(to, c.current.result)
	} else {
		for _, note := range current {
			cli.Notef(to, "current: %s", note)
		}
		for _, note := range base {
			cli.Notef(to, "base: %s", note)
		}
	}

	currentIsUTC, baseIsUTC := c.current.result.UTCUntil != 0, c.base.result.UTCUntil != 0
	if currentIsUTC != baseIsUTC {
		side := "base"
		if currentIsUTC {
			side = "current"
		}
		cli.Notef(to, "warning: only the %s period has fallen back to UTC days, so the sides begin at different times of day; "+
			"--tz UTC treats both alike", side)
	}
}

// warnUnmatchedNodes reports the names and patterns of both sides that match no node.
func (c *diffResult) warnUnmatchedNodes(to io.Writer) {
	current, base := c.current.result, c.base.result

	// An excluded node may well have values on one side only.
	excludesFromBase := func(m window.NodeMatch) bool {
		return m.Exclude && !slices.ContainsFunc(base.Unmatched, func(b window.NodeMatch) bool { return b.Exclude && b.Text == m.Text })
	}
	querycmd.WarnUnmatched(to, slices.DeleteFunc(slices.Clone(current.Unmatched), excludesFromBase))

	if !slices.Equal(c.base.query.Nodes, c.current.query.Nodes) || base.Metric != current.Metric {
		isExclusion := func(m window.NodeMatch) bool { return m.Exclude }
		querycmd.NoteMatches(to, "--base-node", slices.DeleteFunc(slices.Clone(base.Unmatched), isExclusion))
	}
}

// warnUnequalClusters reports that the sides lack different clusters, as when one fails between the two requests.
func (c *diffResult) warnUnequalClusters(to io.Writer) {
	current := strings.Join(c.current.result.MissingClusters, ", ")
	base := strings.Join(c.base.result.MissingClusters, ", ")
	if current != base {
		cli.Notef(to, "warning: the sides lack different clusters, which alone can explain a difference (current: %s; base: %s)",
			cmp.Or(current, "none"), cmp.Or(base, "none"))
	}
}

// queries builds and validates the two queries that "dmt diff" compares. Both use the same current
// time for relative flags such as --last.
func (a *diffArgs) queries(now time.Time) (current, base window.Query, err error) {
	if current, err = a.parseComparedQuery(&a.current, now); err != nil {
		return current, base, err
	}
	ownWindow := a.base.From != "" || a.base.To != ""
	hasBase := a.hasBase()
	switch {
	case a.offset != "" && ownWindow:
		return current, base, cli.Usagef("--base-offset cannot be combined with --base-from or --base-to")
	case !hasBase && current.Period == "":
		return current, base, cli.Usagef("nothing to compare with: pass a second metric, --base-offset, --base-from and --base-to, --base-node, or --period")
	case len(a.base.Nodes) == 0:
		a.base.Nodes = a.current.Nodes
	}
	a.base.Vote, a.base.MaxShare, a.base.NodeSyntax = a.current.Vote, a.current.MaxShare, a.current.NodeSyntax
	if base, err = a.parseComparedQuery(&a.base, now); err != nil {
		if in, ok := errors.AsType[*window.InputError](err); ok {
			err = window.InField(err, "base-"+in.Field)
		}
		return current, base, err
	}

	// With a BaseMetric, Base never defaults to the preceding window.
	comparison := window.ExplainQuery{Query: current, BaseMetric: base.Metric, BaseNodes: base.Nodes}
	switch {
	case ownWindow:
		comparison.Period = ""
		comparison.BaseSpan = base.Span
	case a.offset != "":
		comparison.Period = ""
		comparison.BaseOffset, err = parseBaseOffset(a.offset, current.Span)
	case !hasBase:
		var previous cli.Period
		previous, err = cli.Period{Name: current.Period, Zone: current.Zone}.Previous()
		comparison.Period, comparison.BaseSpan = previous.Name, previous.Span
	}
	return current, comparison.Base(current.Span), err
}

// hasBase reports whether the arguments or a flag choose the base.
func (a *comparisonArgs) hasBase() bool {
	return a.offset+a.base.From+a.base.To != "" || len(a.base.Nodes) > 0 || a.base.Metric != a.current.Metric
}

func (a *diffArgs) parseComparedQuery(r *dmtv1.QueryRequest, now time.Time) (q window.Query, err error) {
	if r.Quantiles, err = a.quantiles.Parse(); err != nil {
		return q, err
	}
	if len(r.Quantiles) == 0 {
		return q, cli.Usagef("--quantile is empty; pass one such as p99, or omit the flag for the median")
	}
	r.Read, r.MaxStaleness = a.readLevel, a.maxStaleness

	q, err = a.ReadQuery(r, now)
	if err == nil {
		q.Span, err = q.Span.At(now)
	}
	return q, err
}

// parseBaseOffset parses --base-offset, and checks that it can move s into the past.
func parseBaseOffset(offset string, s window.Span) (time.Duration, error) {
	d, err := window.ParseDuration(offset)
	if err != nil {
		return 0, window.InField(err, "base_offset")
	}

	switch {
	case d == 0 || d%time.Second != 0:
		return 0, cli.BadFlagf("base-offset", "%s is not a positive number of whole seconds", offset)
	case s.IsAll() || s.From == window.MinTime:
		return 0, cli.BadFlagf("base-offset", "the window has no start to shift; pass --last or --from")
	case s.From-window.MinTime < int64(d/time.Second):
		return 0, cli.BadFlagf("base-offset", "%s before %v is before the year 1", offset, s)
	}
	return d, nil
}
