package raftfsm

import (
	"context"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// removalKind tells a delete, a quarantine and a release apart, by the word that errors use.
type removalKind string

const (
	removeValues  removalKind = "deleted"
	hideValues    removalKind = "quarantined"
	releaseValues removalKind = "released"
)

// checkSelector rejects a delete that cannot be recorded, and a bare selector whose two readings take different label
// sets. It completes the entry of a bare release. DESIGN.md has the rules under "Selectors in a delete".
func (n *Node) checkSelector(ctx context.Context, o *removalCommand) error {
	if o.kind == removeValues {
		if err := n.db.CheckRecordable(o.entry.Deletion); err != nil {
			return err
		}
	}
	if !match.IsBare(o.selector) {
		return nil
	}

	differs, err := match.HasFurtherLabels(o.selector, o.kind == releaseValues, func(sel window.Selector) (window.LabelSetMatch, error) {
		return n.db.MatchLabelSets(ctx, sel)
	})
	switch {
	case err != nil:
		return err
	case o.kind == releaseValues:
		return n.resolveRelease(ctx, o, differs)
	case differs:
		return match.FurtherLabelsError(o.selector)
	}
	return nil
}

// resolveRelease adds a * to the selector of a bare release, if the label sets that a quarantine covers need it.
// differs tells whether label sets with further labels have quarantined values.
func (n *Node) resolveRelease(ctx context.Context, o *removalCommand, differs bool) error {
	release := o.entry.Quarantine
	wide := *release
	wide.Metric = match.Stored(o.selector)

	related, further, hasOthers, err := n.db.FindQuarantines(ctx, &wide)
	if err != nil {
		return err
	}
	isWide := func(r storage.Ruling) bool { return strings.HasSuffix(r.Metric, "*}") }
	isOwn := func(r storage.Ruling) bool { return r.Metric == wide.Metric }

	// A quarantine that has ended counts too, so that the command can be repeated.
	rules, _ := n.db.Rulings()
	isListed := slices.ContainsFunc(rules, func(r storage.Ruling) bool {
		r.Ended = 0
		return !r.Release && (r.Metric == release.Metric || o.isBare && isOwn(r)) && r.MayOverlap(release)
	})

	switch {
	case !differs:
		// If the release is partial, it should exempt later label sets too.
		if o.isBare && !hasOthers && slices.ContainsFunc(related, isWide) {
			release.Metric = wide.Metric
		}

	case o.isBare && slices.ContainsFunc(related, isOwn):
		release.Metric = wide.Metric
		if hasOthers {
			if err := n.narrowRelease(o, related); err != nil {
				return err
			}
			return n.checkFurtherQuarantines(o, related, further)
		}

	case isListed:
		// The values with further labels stay hidden, so their quarantines must stay active.
		o.entry.IsBare = false

	default:
		return match.FurtherLabelsError(o.selector)
	}
	return nil
}

// narrowRelease gives a release without nodes those of some quarantines, and likewise one without a window.
func (n *Node) narrowRelease(o *removalCommand, quarantines []storage.Ruling) error {
	release := o.entry.Quarantine
	var nodes []string
	var span window.Span
	for _, r := range quarantines {
		nodes = lists.AppendMissing(nodes, r.Nodes...)
		span = spanset.Enclosing(span, r.Span)
	}

	hasAllNodes := slices.ContainsFunc(quarantines, func(r storage.Ruling) bool { return len(r.Nodes) == 0 })
	if len(release.Nodes) == 0 && !hasAllNodes {
		release.Nodes = nodes
	}

	aligned, err := n.db.DeletableOf(release.Metric, span)
	if err != nil {
		return err
	}
	if release.Span.IsAll() && !aligned.Empty() {
		// The buckets have grown since the quarantine began. If its start has expired, only an open one still covers it.
		o.align = window.Outward
		release.Span.To = span.To
		if aligned.From <= span.From {
			release.Span.From = span.From
		}
	}
	return release.Check()
}

// checkFurtherQuarantines rejects a release that reaches the quarantine of a further label, unless it ends a quarantine
// with its own selector that overlaps that one.
func (n *Node) checkFurtherQuarantines(o *removalCommand, related, further []storage.Ruling) error {
	release := *o.entry.Quarantine
	aligned, err := n.db.DeletableOf(release.Metric, release.Span)
	if err != nil {
		return err
	}
	release.Span = spanset.Enclosing(aligned, release.Span)

	for _, other := range further {
		endsOverlapping := func(r storage.Ruling) bool {
			return r.Metric == release.Metric && release.Covers(&r.Quarantine) && other.MayOverlap(&r.Quarantine)
		}
		if other.MayOverlap(&release) && !slices.ContainsFunc(related, endsOverlapping) {
			return match.FurtherLabelsError(o.selector)
		}
	}
	return nil
}
