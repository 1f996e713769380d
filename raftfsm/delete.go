package raftfsm

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Delete asks for what was counted so far for some nodes of a metric in a span to
// be counted no more.
type Delete struct {
	Metric window.Metric
	// Nodes are names or patterns, as NodeSyntax says. None means every node.
	Nodes      []string
	NodeSyntax window.NodeSyntax
	// Span is resolved or not. All time of every node is the whole metric.
	Span window.Span
	// Align says what happens when the span cuts buckets of the finest tier that
	// keeps single nodes: it is refused, or widened.
	Align window.Align
}

// Deleted is what was deleted.
type Deleted struct {
	storage.Removed
	// Span is what the delete was for.
	Span window.Span
	// Index is that of the log entry.
	Index uint64
	// Uncounted says that what was removed was not known within countWithin, or was
	// forgotten with an answer that was lost: the delete is done nevertheless.
	Uncounted bool
	// Known says that a quarantine, or a release, was in force already.
	Known bool
	// Matches has an entry for each of Nodes that was read as a pattern or matches no node.
	Matches []window.NodeMatch
}

// countWithin is how long the answer to a delete waits for the flush that counts
// what goes: some millions of rows. The delete itself is done before.
const countWithin = 3 * time.Second

// Delete takes values out of every member, for good and as if they had never been
// counted; the batches they came in stay known, so that none is counted again.
// Fleet rows that are finer than what is kept of single nodes are lost over the
// span, which the result says. What is not there is not an error.
//
// An *window.InputError says what cannot be deleted, and names the span that could
// in its limit. Only the leader accepts; others return a NotLeaderError.
// ErrIndeterminate means that the delete may or may not happen. It may be asked for
// again: then it takes away what was counted meanwhile, too.
func (n *Node) Delete(ctx context.Context, d Delete) (Deleted, error) {
	deletion := &storage.Deletion{Metric: string(d.Metric), Nodes: d.Nodes}
	var err error
	if deletion.Span, err = d.Span.At(n.o.Now()); err != nil {
		return Deleted{}, err
	}
	matches, err := n.resolveNodes(ctx, deletion, d.NodeSyntax)
	if err != nil {
		return Deleted{}, err
	}
	if err := deletion.Check(); err != nil {
		return Deleted{}, err
	}
	order := takeOut{
		kind: codec.KindDelete, done: "deleted", align: d.Align, whole: deletion.Whole(), what: deleteOrder(deletion), matches: matches,
		encode: func(clockMs int64) []byte { return codec.EncodeDelete(clockMs, deletion) },
	}
	return n.takeOut(ctx, deletion, order)
}

// resolveNodes replaces the names in d.Nodes with patterns, which is all that the log holds.
func (n *Node) resolveNodes(ctx context.Context, d *storage.Deletion, syntax window.NodeSyntax) ([]window.NodeMatch, error) {
	if syntax == window.AutoNodes && slices.ContainsFunc(d.Nodes, window.AmbiguousNode) {
		// A new leader may not have applied the entry that first named the node, and
		// would read the name as a pattern.
		if !n.IsLeader() {
			return nil, n.notLeader()
		}
		if err := n.gate(ctx, window.Linearizable, 0); err != nil {
			return nil, err
		}
	}
	return n.db.ResolveDeletion(ctx, d, syntax)
}

// MatchNodes returns, for each text, the nodes that it would select in a delete or quarantine
// of the metrics of sel. Any member answers, after a linearizable read.
func (n *Node) MatchNodes(ctx context.Context, sel window.Selector, syntax window.NodeSyntax, texts []string) ([]window.NodeMatch, error) {
	if err := n.gate(ctx, window.Linearizable, 0); err != nil {
		return nil, err
	}
	return n.db.MatchNodes(ctx, sel, syntax, texts)
}

// takeOut is an entry that takes values out of a metric.
type takeOut struct {
	kind   byte
	done   string // what it does, in errors
	align  window.Align
	whole  bool   // the metric as if it had never been: nothing has to be aligned
	older  bool   // values from before single nodes are kept may stay
	what   string // for doneBefore
	encode func(clockMs int64) []byte

	matches []window.NodeMatch // for the result
}

// takeOut commits an entry with a deletion, whose span it aligns.
func (n *Node) takeOut(ctx context.Context, deletion *storage.Deletion, o takeOut) (Deleted, error) {
	if err := n.mayCommand(o.kind); err != nil {
		return Deleted{}, err
	}
	if err := n.CheckMetric(deletion.Metric); err != nil {
		return Deleted{}, err
	}
	asked := deletion.Span
	for tries := 0; ; tries++ {
		if err := n.alignDelete(ctx, deletion, asked, o); err != nil {
			return Deleted{}, err
		}
		out, err := n.decide(ctx, o.kind, o.encode)
		if err != nil {
			return Deleted{}, err
		}
		res := out.Removal
		switch {
		case res == nil:
			return Deleted{}, fmt.Errorf("%w: the entry has no outcome", ErrIndeterminate)
		case res.Full:
			return Deleted{}, tooManyQuarantines()
		case res.Refused && tries < 3:
			continue // the clock of the entry has moved the horizons: align again
		case res.Refused:
			return Deleted{}, o.notAligned(asked, res.Aligned)
		}
		done := Deleted{Span: res.Aligned, Index: out.Index, Known: res.Known, Matches: o.matches}
		removals := []*storage.Removal{res}
		earlier, forgotten := n.doneBefore(ctx, o.what, out.Index)
		for _, before := range earlier {
			removals = append(removals, before.removal)
		}
		wait, cancel := context.WithTimeout(ctx, countWithin)
		defer cancel()
		for _, r := range removals {
			removed, err := r.Wait(wait)
			if err != nil {
				n.log.Warn("what an entry takes out of a metric is not known yet", "index", out.Index, "error", err)
				done.Removed, done.Uncounted = storage.Removed{}, true
				break
			}
			done.add(&removed)
			done.Known = done.Known && r.Known
		}
		if forgotten && done.Values == 0 { // an earlier try may have taken it all
			done.Known, done.Uncounted = false, true
		}
		return done, nil
	}
}

// add adds what an earlier try has removed. It is of the same nodes.
func (d *Deleted) add(r *storage.Removed) {
	d.Values, d.Aside, d.Rows, d.Nodes = d.Values+r.Values, d.Aside+r.Aside, d.Rows+r.Rows, max(d.Nodes, r.Nodes)
	d.Lost = append(d.Lost, r.Lost...)
}

// alignDelete sets the span to what can be deleted, or refuses it.
func (n *Node) alignDelete(ctx context.Context, d *storage.Deletion, asked window.Span, o takeOut) error {
	d.Span = asked
	// One at a time per metric, so that no flush has to carry out two at once.
	if err := n.db.Settled(ctx, window.Metric(d.Metric)); err != nil || o.whole {
		return err
	}
	aligned, err := n.db.DeletableOf(d.Metric, asked)
	if err != nil {
		return err
	}
	if aligned.Empty() {
		return o.notAligned(asked, aligned)
	}
	if o.align == window.Strict {
		if asked.From != window.MinTime && aligned.From != asked.From || asked.To != window.MaxTime && aligned.To != asked.To {
			return o.notAligned(asked, aligned)
		}
	}
	if asked.From == window.MinTime {
		older, err := n.db.Older(ctx, d, aligned.From)
		if err != nil {
			return err
		}
		if older && !o.older {
			return &window.InputError{
				Field: "from", Reason: window.ReasonNotAligned, Limit: window.FormatTime(aligned.From),
				Message: fmt.Sprintf("there are values from before %s, when single nodes are not kept any more: say from, that or later", window.FormatTime(aligned.From)),
			}
		}
	} else {
		d.Span.From = aligned.From
	}
	if asked.To != window.MaxTime {
		d.Span.To = aligned.To
	}
	return nil
}

// notAligned refuses a span and names the one that could be taken.
func (o *takeOut) notAligned(asked, aligned window.Span) error {
	e := &window.InputError{Field: "from", Reason: window.ReasonNotAligned}
	switch {
	case aligned.Empty():
		e.Message = "no tier keeps single nodes of that time any more"
		return e
	case asked.From == aligned.From || asked.From == window.MinTime:
		e.Field = "to"
	}
	e.Limit = window.FormatTime(aligned.From) + " to " + window.FormatTime(min(aligned.To, window.MaxTime-1))
	e.Message = "the span cuts a bucket, or reaches beyond what is kept of single nodes: " + e.Limit + " can be " + o.done
	return e
}
