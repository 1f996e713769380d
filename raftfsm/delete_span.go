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

// checkCoarsening returns the spans in which an aligned command lowers the resolution of other values. If it may not,
// the error's Limit is the earliest start that avoids the loss.
func (n *Node) checkCoarsening(ctx context.Context, o removalCommand) ([]storage.LostResolution, error) {
	lost, err := n.db.FindCoarsening(ctx, o.entry)
	if err != nil || len(lost) == 0 || o.allowCoarsening {
		return lost, err
	}

	oldest, end := lost[0], window.FormatTime(lost[len(lost)-1].Span.To)
	return nil, &window.InputError{
		Field: "allow_coarsening", Reason: window.ReasonCoarsens, Limit: end,
		Message: fmt.Sprintf("is required, because from %s to %s the history of all nodes would permanently keep only buckets of up to %s. "+
			"Without it, only later values can be %s: start the window after that span", window.FormatTime(oldest.Span.From), end, oldest.Width, o.selector.kind),
	}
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
	e.Limit = window.FormatTime(aligned.From) + " to " + window.FormatTime(min(aligned.To, window.MaxTime-1))
	e.Message = "the span splits a bucket or exceeds the retention of per-node data: " + e.Limit + " can be " + string(o.selector.kind)
	return e
}
