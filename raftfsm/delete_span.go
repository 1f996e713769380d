package raftfsm

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// alignDeleteSpan sets d.Span to the requested span, aligned to whole buckets. It returns an error
// if the values in that span cannot be deleted or quarantined.
func (n *Node) alignDeleteSpan(ctx context.Context, d *storage.Deletion, requested window.Span, o removalCommand) error {
	d.Span = requested
	// Wait until earlier deletes and quarantines of this metric are finished. A flush must not
	// execute two such commands for one metric.
	if err := n.db.Settled(ctx, window.Metric(d.Metric)); err != nil || o.deletesWholeMetric {
		return err
	}
	aligned, err := n.db.DeletableOf(d.Metric, requested)
	if err != nil {
		return err
	}
	if aligned.Empty() {
		return o.notAlignedError(requested, aligned)
	}
	if o.align == window.Strict {
		if requested.From != window.MinTime && aligned.From != requested.From || requested.To != window.MaxTime && aligned.To != requested.To {
			return o.notAlignedError(requested, aligned)
		}
	}

	// A command that stops short would leave the older values of its window.
	if aligned.From > requested.From && !o.allowExpiredNodeRows {
		older, err := n.db.Older(ctx, d, window.Span{From: requested.From, To: aligned.From})
		if err != nil {
			return err
		}
		if older {
			return &window.InputError{
				Field: "from", Reason: window.ReasonNotAligned, Limit: window.FormatTime(aligned.From),
				Message: fmt.Sprintf("there are values from before %s, for which per-node data has expired: set from to that time or later", window.FormatTime(aligned.From)),
			}
		}
	}

	if requested.From != window.MinTime {
		d.Span.From = aligned.From
	}
	if requested.To != window.MaxTime {
		d.Span.To = aligned.To
	}
	return nil
}

// checkCoarsening returns the spans in which an aligned command lowers the resolution of values that remain. If it may not,
// the error's Limit is the earliest start that avoids the loss, or empty if the window ends by then.
func (n *Node) checkCoarsening(ctx context.Context, o removalCommand) ([]storage.LostResolution, error) {
	lost, err := n.db.FindCoarsening(ctx, o.entry)
	if err != nil || len(lost) == 0 || o.allowCoarsening {
		return lost, err
	}

	oldest, end := lost[0], lost[len(lost)-1].Span.To
	e := &window.InputError{
		Field: "allow_coarsening", Reason: window.ReasonCoarsens,
		Message: fmt.Sprintf("is required, because from %s to %s the history of all nodes would permanently keep only buckets of up to %s",
			window.FormatTime(oldest.Span.From), window.FormatTime(end), oldest.Width),
	}

	d := o.entry.Deletion
	if o.entry.Kind == storage.KindQuarantine {
		d = &o.entry.Quarantine.Deletion
	}

	// A start must not split a bucket of coarse values either.
	last, err := n.db.DeletableOf(d.Metric, window.Span{From: end - 1, To: end})
	if err != nil {
		return nil, err
	}
	if start := max(end, last.To); start < d.Span.To {
		e.Limit = window.FormatTime(start)
		e.Message += fmt.Sprintf(". Without it, only later values can be %s: start the window at %s or later", o.kind, e.Limit)
	}
	return nil, e
}

// notAlignedError returns the error for an unaligned span. It names the aligned span that would be
// accepted.
func (o *removalCommand) notAlignedError(requested, aligned window.Span) error {
	e := &window.InputError{Field: "from", Reason: window.ReasonNotAligned}
	switch {
	case aligned.Empty():
		e.Message = "per-node data for that span has expired in all tiers"
		return e
	case requested.From == aligned.From || requested.From == window.MinTime:
		e.Field = "to"
	}

	// An open end has no time that would be accepted in its place.
	from, to := window.FormatTime(aligned.From), window.FormatTime(aligned.To)
	switch {
	case aligned.To == window.MaxTime:
		e.Limit = "from " + from + " on"
	case aligned.From == window.MinTime:
		e.Limit = "up to " + to
	default:
		e.Limit = from + " to " + to
	}
	e.Message = "the span splits a bucket or exceeds the retention of per-node data: " + e.Limit + " can be " + string(o.kind)
	return e
}
