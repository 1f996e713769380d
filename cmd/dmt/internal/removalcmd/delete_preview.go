package removalcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// removalPreview describes the effect of a delete, quarantine or release before it is sent.
type removalPreview struct {
	removal

	// aligned is the span that the command will affect. It is the requested span unless isAligned is set.
	aligned   window.Span
	isAligned bool

	rejection error // of the command, if the cluster would reject it; nothing is counted then
	planErr   error // the reason why that is unknown

	selected valueCount
	countErr error
	total    valueCount // of the selector, on all nodes and at all times
	totalErr error

	coarsened []*dmtv1.LostResolution // oldest first
}

// valueCount is a number of values, and the part of it that is quarantined.
type valueCount struct{ all, quarantined uint64 }

// previewRemoval keeps each failure in the result, because a delete may be the remedy for it.
func previewRemoval(ctx context.Context, c *client.Client, r removal) *removalPreview {
	p := &removalPreview{removal: r, aligned: r.Span}

	plan, err := clienthook.Of(c).PlanRemoval(ctx, r.toClientCommand())
	switch {
	case err == nil:
		p.aligned, p.isAligned = api.OpenSpanFromProto(plan.GetFrom(), plan.GetTo()), true
		p.coarsened = plan.GetLost()
	case errors.As(err, new(*client.RefusedError)):
		p.rejection = err
		return p
	default:
		p.planErr = err
	}

	// The least important part comes last, because it may run out of time.
	p.selected, p.countErr = p.countSelected(ctx, c, plan.GetReleased())
	p.total, _, p.totalErr = p.count(ctx, c, window.Query{Metric: p.Metric})
	return p
}

// countSelected counts the values that the command takes. If the cluster has not aligned the span, a query by
// node does, because it has the buckets of single nodes too. released may be nil.
func (p *removalPreview) countSelected(ctx context.Context, c *client.Client, released *dmtv1.ReleasedSeries) (valueCount, error) {
	q := window.Query{Metric: p.Metric, Nodes: p.Nodes, NodeSyntax: p.NodeSyntax, Span: p.aligned}
	q.ByNode = !p.isAligned && !q.Span.IsAll()
	if released != nil {
		q.Metric = window.Metric(released.GetMetric())
		q.Nodes, q.NodeSyntax = released.GetNodes(), window.PatternNodes
	}

	n, span, err := p.count(ctx, c, q)
	if q.ByNode && !span.Empty() {
		if p.aligned.To == window.MaxTime { // a query cannot express an open end
			span.To = window.MaxTime
		}
		p.aligned, p.isAligned = span, true
	}
	return n, err
}

// count runs q for each kind of values that the command takes. It also returns the span of the results.
func (p *removalPreview) count(ctx context.Context, c *client.Client, q window.Query) (n valueCount, span window.Span, _ error) {
	q.GroupBy = []string{window.UnitLabel, window.PrometheusUnitLabel} // no result may merge units
	for _, q.Quarantined = range []bool{false, true} {
		if !p.takes(q.Quarantined) {
			continue
		}
		answer, err := clienthook.Of(c).Query(ctx, q, clienthook.QueryOptions{})
		if err != nil && !errors.Is(err, client.ErrNoData) && !errors.Is(err, client.ErrUnknownMetric) {
			return valueCount{}, span, err
		}

		span = cmp.Or(span, answer.Span)
		for _, result := range answer.Results {
			n.all += result.Count
			if q.Quarantined {
				n.quarantined += result.Count
			}
		}
	}
	return n, span, nil
}

// print writes the preview, apart from a rejection.
func (p *removalPreview) print(s cli.Streams, o *cli.Output) {
	if p.planErr != nil {
		cli.Notef(s.Err, "warning: cannot check whether the cluster accepts the window: %v", p.planErr)
	}

	p.printCoarsened(s, o)

	if p.isAligned && !p.stopsShort(p.aligned.From) && (p.aligned.From < p.Span.From || p.aligned.To > p.Span.To) {
		cli.Notef(s.Err, "the window is widened to whole buckets; requested was %s", o.DescribeSpan(p.Span))
	}
	if p.countErr != nil {
		cli.Notef(s.Err, "warning: cannot count the values that this %ss %s: %v", p.kind, p.describeLength(), p.countErr)
	} else {
		cli.Notef(s.Err, "this %ss %s, %s", p.kind, p.describeCount(), p.describeLength())
	}
}

func (p *removalPreview) printCoarsened(s cli.Streams, o *cli.Output) {
	for _, l := range p.coarsened {
		cli.Notef(s.Err, "from %s to %s, the data of all nodes permanently keeps only a resolution of %s",
			o.Time(l.GetFrom().GetSeconds()), o.Time(l.GetTo().GetSeconds()), l.GetWidth())
	}
	if len(p.coarsened) == 0 {
		return
	}

	advice := "with --yes, the loss needs --allow-coarsening"
	if p.coarsened[len(p.coarsened)-1].GetTo().GetSeconds() < p.aligned.To {
		advice = "a window with a later --from keeps that resolution; " + advice
	}
	cli.Notef(s.Err, "%s", advice)
}

// describeCount returns a text such as "288 of 1,728 values".
func (p *removalPreview) describeCount() string {
	total := cli.WithThousands(p.total.all)
	if p.totalErr != nil {
		total = "an unknown number of"
	}
	counts := cli.WithThousands(p.selected.all) + " of " + total

	switch {
	case p.kind == clienthook.Release:
		return counts + " quarantined values"
	case p.selected.quarantined > 0:
		return fmt.Sprintf("%s values (%s of them quarantined)", counts, cli.WithThousands(p.selected.quarantined))
	}
	return counts + " values"
}

// describeLength returns a text such as "in a window of 1d".
func (p *removalPreview) describeLength() string {
	switch span := p.aligned; {
	case span.IsAll():
		return "at any time"
	case span.From == window.MinTime:
		return "in a window without a start"
	case span.To != window.MaxTime:
		return "in a window of " + formatSeconds(span.Seconds())
	case span.From < p.now.Unix():
		return "in a window of " + formatSeconds(p.now.Unix()-span.From) + " until now, and without an end"
	}
	return "in a window without an end"
}

// formatSeconds is window.FormatDuration for any length of a span.
func formatSeconds(seconds int64) string {
	const year = 365 * int64(window.Day)
	if seconds >= 100*year { // a time.Duration ends at 292 years
		return fmt.Sprintf("over %d years", seconds/(year+int64(window.Day)))
	}
	return window.FormatDuration(time.Duration(seconds) * time.Second)
}

// checkLimit returns an error unless the command is known to take at most limit values.
func (p *removalPreview) checkLimit(limit uint64) error {
	switch {
	case p.countErr != nil:
		return cli.Failuref("--max-values: cannot count the values: %v", p.countErr)
	case p.selected.all > limit:
		return cli.Failuref("--max-values is %d, but this %ss %s, %s", limit, p.kind, p.describeCount(), p.describeLength())
	}
	return nil
}
