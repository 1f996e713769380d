package storage

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Removal is what becomes of a KindDelete.
type Removal struct {
	// Refused says that nothing is deleted, since the span cuts buckets or reaches
	// beyond what is kept of single nodes.
	Refused bool
	// Aligned is the span that is deleted; of a refused one, the smallest span
	// around it that could be, empty when no tier of single nodes has any of it.
	Aligned window.Span
	// Full says that a quarantine is refused since too many are in force, Known that
	// it, or the release, was in force already.
	Full, Known bool

	db          *DB
	counted     removalResults // of the metrics, or of the shadows for a release
	quarantined removalResults // of the shadows, for a delete
}

// removalResults collects the results of an entry's removals, one for each metric. The
// flush that takes them up writes them.
type removalResults struct {
	list  []*removalResult
	nodes rows.NodeSet // that lost values in any of them
}

// removalResult is the result of one removal.
type removalResult struct {
	parent  *removalResults
	done    chan struct{} // closed once removed is set
	removed Removed
}

func (l *removalResults) add() *removalResult {
	r := &removalResult{parent: l, done: make(chan struct{})}
	l.list = append(l.list, r)
	return r
}

// sum adds the results up. The flush that follows the entry has ended.
func (l *removalResults) sum() (sum Removed, err error) {
	for _, r := range l.list {
		select {
		case <-r.done:
		default:
			return Removed{}, errStateReplaced
		}
		sum.Values += r.removed.Values
		sum.Rows += r.removed.Rows
		sum.Lost = append(sum.Lost, r.removed.Lost...)
	}
	sum.Nodes = l.nodes.Count
	if len(l.list) > 1 {
		sum.Lost = joinLost(sum.Lost)
	}
	return sum, nil
}

// joinLost joins the spans of one width that touch or overlap.
func joinLost(list []LostResolution) (joined []LostResolution) {
	slices.SortFunc(list, func(a, b LostResolution) int {
		return cmp.Or(cmp.Compare(b.Width, a.Width), cmp.Compare(a.Span.From, b.Span.From))
	})
	for _, l := range list {
		if n := len(joined) - 1; n >= 0 && joined[n].Width == l.Width && l.Span.From <= joined[n].Span.To {
			joined[n].Span.To = max(joined[n].Span.To, l.Span.To)
		} else {
			joined = append(joined, l)
		}
	}
	return joined
}

// Removed says what was deleted, or moved by a quarantine, in all variants of the metric.
type Removed struct {
	Values uint64 // that were counted and are not any more
	Aside  uint64 // that were quarantined, and are deleted with them
	Rows   uint64 // sketches of one node and one bucket, of the finest tier of each time
	Nodes  int    // that had some
	// Lost are the spans whose answers for all nodes together come from wider
	// buckets than before: what was finer could not be told apart by node.
	Lost []LostResolution
}

// LostResolution is a span and the finest buckets that are left of it.
type LostResolution struct {
	Span  window.Span
	Width window.Width
}

// errStateReplaced says that another state was installed before a delete was carried
// out in this one.
var errStateReplaced = errors.New("storage: another state was installed meanwhile")

// Wait returns what was deleted or moved, once that is in the file.
func (r *Removal) Wait(ctx context.Context) (Removed, error) {
	if len(r.counted.list)+len(r.quarantined.list) == 0 {
		return Removed{}, nil
	}
	if err := r.db.Flush(ctx); err != nil {
		return Removed{}, err
	}
	removed, err := r.counted.sum()
	if err != nil {
		return Removed{}, err
	}
	aside, err := r.quarantined.sum()
	removed.Aside = aside.Values
	return removed, err
}
