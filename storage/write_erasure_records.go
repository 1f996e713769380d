package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/window"
)

// The state record repeats names in ended quarantines, coarse spans and old deletes. The last two must keep their
// effect, so their texts become hashes, which select the same series.

func (x *eraser) eraseInRecords() error {
	s := &x.newState
	s.quarantineRules = nil
	for _, r := range x.fileState.quarantineRules {
		isStale, err := x.view.isStaleRule(context.Background(), &r)
		if err != nil {
			return err
		}
		if r.isActive() || !isStale && !x.concerns(&r.Deletion) {
			s.quarantineRules = append(s.quarantineRules, r)
		}
	}

	// The values of a span may still be on their way, so it cannot be dropped.
	s.coarseSpans = slices.Clone(s.coarseSpans)
	for i, c := range s.coarseSpans {
		if f := x.families[c.Name]; f != nil && f.isGone {
			s.coarseSpans[i].Name = erasure.Token(c.Name)
		}
	}
	s.coarseSpans = s.coarseSpans.coalesce(0)

	s.oldDeletes = s.oldDeletes.hide()
	return nil
}

// concerns reports whether a quarantine or release selects or names an erased label set or node. Its reason may then
// name them too.
func (x *eraser) concerns(d *Deletion) bool {
	if !d.Equal(d.replaceTexts(x.hide)) {
		return true
	}

	nodes, _ := window.CompileNodes(d.Nodes) // Check has validated the patterns
	if !nodes.All() && slices.ContainsFunc(x.nodeIDs, nodes.Match) {
		return true
	}

	sel := parseSelector(window.Metric(d.Metric))
	f := x.families[sel.Name()]
	if f == nil {
		return false
	}
	for text := range f.labelSets {
		if sel.Match(text) {
			return true
		}
	}
	return slices.ContainsFunc(sel.Conditions(), f.matchesErasedValue)
}
