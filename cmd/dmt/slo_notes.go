package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/query/slo"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// sloCheckTimeDivisor gives each check of a report this part of the time that --timeout has left. With a smaller
	// divisor, a slow check delays the verdict for longer. With a larger one, more checks end in a warning.
	sloCheckTimeDivisor = 3

	// maxExplainedVerdicts limits the undecided verdicts whose bins are named. Each takes a few queries.
	maxExplainedVerdicts = 3
)

// sloCluster is the part of clienthook.Client that the checks of a report use.
type sloCluster interface {
	slo.Cluster
	LabelNames(ctx context.Context, name string, read window.Read) ([]string, error)
}

// examine runs the checks that qualify the verdicts. The verdicts hold without them, so a check that fails or
// takes too long only leaves a warning. The error is that of an interruption.
func (a *sloArgs) examine(ctx context.Context, cluster sloCluster, r *sloReport) error {
	// A cluster that becomes unavailable now does not make the verdicts partial.
	missing := slices.Clone(a.MissingClusters)
	defer func() { a.MissingClusters = missing }()
	c := slo.Without(cluster, r.answer.MissingClusters)
	r.labels = r.listLabels(ctx, cluster)

	checks := []struct {
		subject string
		run     func(context.Context, slo.Cluster) error
	}{
		{"whether failed requests count as good", r.findUncountedFailures},
		{"whether values have lost their labels", r.findOverflow},
		{"whether the window has time without values", r.findCoverage},
		{"which threshold would decide", func(ctx context.Context, c slo.Cluster) error { return r.explainUndecided(ctx, c, &a.Output) }},
	}
	for _, check := range checks {
		deadline, _ := ctx.Deadline() // that of --timeout
		checkCtx, cancel := context.WithTimeout(ctx, time.Until(deadline)/sloCheckTimeDivisor)
		err := check.run(checkCtx, c)
		isLate := checkCtx.Err() != nil
		cancel()

		switch {
		case err == nil:
		case errors.Is(ctx.Err(), context.Canceled):
			return ctx.Err()
		case isLate:
			r.notef("warning: it is unknown %s: the check took too long; raise --timeout", check.subject)
		default:
			r.notef("warning: it is unknown %s: %v", check.subject, err)
		}
	}
	return nil
}

func (r *sloReport) notef(format string, args ...any) {
	r.notes = append(r.notes, fmt.Sprintf(format, args...))
}

func (a *sloArgs) printNotes(w io.Writer, r *sloReport) {
	querycmd.NoteCounts(w, &a.Output, r.answer)
	if a.Format == "csv" && !a.isSpreadsheet {
		warnOfGaps(w, &a.Output, r)
	}
	for _, note := range r.notes {
		cli.Notef(w, "%s", note)
	}
}

func (r *sloReport) findCoverage(ctx context.Context, c slo.Cluster) error {
	coverage, err := slo.FindCoverage(ctx, c, r.query, r.answer, r.now)
	if err != nil {
		return err
	}

	r.coverage = &coverage
	if coverage.IsUpperBound {
		r.notef("warning: some days without values may be hidden, because the buckets retained for their time are wider than a day")
	}
	return nil
}

func (r *sloReport) warnOfAbsentLabels(labels []string) {
	for _, label := range labels {
		r.notef("warning: --failed: no selected metric has the label %q in this window, so it counts as empty; %s lists the labels",
			label, shell.Join("dmt", "metrics", r.answer.Metric.Name()+"{*}"))
	}
}

// listLabels returns the label names of the metric's name, or all that the checks look for if those are unknown.
func (r *sloReport) listLabels(ctx context.Context, c sloCluster) []string {
	if len(r.answer.MissingClusters) > 0 { // the listing would wait for them again
		return slo.CheckedLabels()
	}

	deadline, _ := ctx.Deadline() // that of --timeout
	ctx, cancel := context.WithTimeout(ctx, time.Until(deadline)/sloCheckTimeDivisor)
	defer cancel()

	labels, err := c.LabelNames(ctx, r.answer.Metric.Name(), r.query.Read)
	if err != nil { // the listing only saves queries
		return slo.CheckedLabels()
	}
	return labels
}

// findUncountedFailures notes the flags that would count the failed requests of the window, unless a rule has matched any.
func (r *sloReport) findUncountedFailures(ctx context.Context, c slo.Cluster) error {
	if r.hasFailures || len(r.answer.Results) == 0 {
		return nil
	}
	conditions, err := slo.FindFailedConditions(ctx, c, r.query, r.answer, r.labels)
	if len(conditions) == 0 {
		return err
	}

	var flags []string
	for _, condition := range conditions {
		flags = append(flags, "--failed", failure.Shorten(condition))
	}

	var warning string
	if r.rule != nil {
		warning = "warning: --failed matches no request, but "
	}
	r.notef("%sthe window has failed requests, which count as good if they were fast; %s counts them as bad", warning, shell.Join(flags...))
	return nil
}

func (r *sloReport) findOverflow(ctx context.Context, c slo.Cluster) error {
	marker, err := slo.FindOverflow(ctx, c, r.query, r.answer, r.labels)
	if marker != "" {
		r.notef("warning: some values have %s in place of their labels, so the selector, --group-by and --failed may miss them; "+
			"send fewer label sets, or raise the sender's limit", marker)
	}
	return err
}

// explainUndecided notes the bins that leave the first few verdicts undecided. Those of the whole window come first.
func (r *sloReport) explainUndecided(ctx context.Context, c slo.Cluster, o *cli.Output) error {
	var undecided []window.Result
	for _, t := range r.totals {
		if t.budget.verdict() == sloUndecided {
			undecided = append(undecided, window.Result{Labels: t.labels, Node: t.node, Span: r.answer.Span})
		}
	}
	if len(undecided) == 0 {
		for i, result := range r.answer.Results {
			if r.budgets[i].verdict() == sloUndecided {
				undecided = append(undecided, result)
			}
		}
	}

	unit := plot.CommonUnit(r.answer.Metric.Name(), r.answer.AllUnits())
	for _, result := range undecided[:min(len(undecided), maxExplainedVerdicts)] {
		bins, err := slo.FindCutBins(ctx, c, r.query, result, r.rule)
		if err != nil {
			return err
		}

		subject := describeSeries(result.Labels, result.Node)
		if result.Span != r.answer.Span {
			subject += "from " + o.Time(result.Span.From) + ": "
		}
		for _, bin := range bins {
			r.notef("undecided: %s%s", subject, r.describeCutBin(bin, unit))
		}
	}

	if rest := len(undecided) - maxExplainedVerdicts; rest > 0 {
		r.notef("undecided: %s; select one to see its bin", cli.Count(uint64(rest), "more result"))
	}
	return nil
}

// describeCutBin names a bin, and the thresholds on its edges.
func (r *sloReport) describeCutBin(bin slo.CutBin, unit plot.Unit) string {
	edges := window.Range{From: bin.First.Lower.Real(), To: bin.Last.Upper.Real(), OpenFrom: bin.First.AboveLower}
	var flags []string
	switch {
	case bin.First.OpenBelow:
		edges.From = sketch.Inf(-1)
	case edges.OpenFrom:
		flags = append(flags, "--at-most "+edges.From.String())
	default:
		flags = append(flags, "--below "+edges.From.String())
	}
	if bin.Last.OpenAbove {
		edges.To = sketch.Inf(1)
	} else {
		flags = append(flags, "--at-most "+edges.To.String())
	}

	noun := "a bin"
	if bin.Overlaps() {
		noun = "overlapping bins"
	}
	text := fmt.Sprintf("%s cuts %s with %s, %s",
		unit.Format(bin.Threshold.String()), noun, cli.Count(bin.Count, "value"), querycmd.DescribeRange(edges, unit))

	switch {
	case len(flags) == 0:
		return text + "; no threshold can decide"
	case bin.Overlaps() && r.rule != nil: // the edges are those of all requests, and may cut a bin of the others
		return text + "; choose a threshold on an edge that all senders share"
	case r.query.Counts[0].From.Infinite() == 0:
		return text + "; move this end of --between to an edge"
	}
	return text + "; " + strings.Join(flags, " or ") + " would decide"
}

// describeSeries returns the prefix of a note on one group and node. It is empty if the report has only one.
func describeSeries(labels []window.Label, node string) string {
	var parts []string
	if len(labels) > 0 {
		parts = append(parts, display.Labels(labels))
	}
	if node != window.AllNodes {
		parts = append(parts, "node "+cli.Cell(node))
	}

	if len(parts) == 0 {
		return ""
	}
	return strings.Join(parts, ", ") + ": "
}
