package raftfsm

import (
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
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

// removalSelector is the selector of a delete, quarantine or release.
type removalSelector struct {
	kind    removalKind
	written window.Selector

	isOwn   bool   // written is the text of the quarantine that a release ends, and so needs no check
	further string // a quarantine of a further label, which the entry would change
}

// resolveSelector sets d.Metric, which has the stored form with *, to the reading that the log entry needs. The check
// ensures that both readings of a bare selector take the same values, so the choice matters for later label sets, and
// for quarantines.
func (n *Node) resolveSelector(ctx context.Context, s *removalSelector, d *storage.Deletion) error {
	if !match.IsBare(s.written) || s.kind == hideValues {
		return nil
	}

	// The first attempt has ended the quarantines that decided its reading.
	if s.kind == removeValues && n.commandCache.isRetryOfAppliedCommand(ctx, deleteCacheKey(d)) {
		return nil
	}

	rules, _ := n.db.Rulings()
	rules = slices.DeleteFunc(rules, func(r storage.Ruling) bool {
		return r.Release || window.Metric(r.Metric).Name() != s.written.Name() || !r.MayOverlap(&storage.Quarantine{Deletion: *d})
	})

	var found window.LabelSetMatch
	if len(rules) > 0 {
		var err error
		if found, err = n.db.MatchLabelSets(ctx, s.written); err != nil {
			return err
		}
	}
	return s.chooseReading(d, rules, found.Labels)
}

// chooseReading does the work of resolveSelector, given the quarantines that d overlaps and the labels of its name.
func (s *removalSelector) chooseReading(d *storage.Deletion, rules []storage.Ruling, labels []string) error {
	var further string
	var hasInner, hasAllNodes bool
	var nodes []string // of the quarantines without a further label
	for _, r := range rules {
		quarantined, err := match.ParseStored(r.Metric)
		if err != nil {
			return err
		}

		switch scope := compareScopes(s.written, quarantined, labels); scope {
		case furtherScope:
			further = match.FromStored(r.Metric)
		case widerScope, innerScope:
			_, isSingle := quarantined.Metric()
			hasInner = hasInner || scope == innerScope && !isSingle
			hasAllNodes = hasAllNodes || len(r.Nodes) == 0
			nodes = lists.AppendMissing(nodes, r.Nodes...)
		}
	}

	isQuarantined := func(stored string) bool {
		return slices.ContainsFunc(rules, func(r storage.Ruling) bool { return r.Metric == stored })
	}
	single := s.written.String() // the text of a metric is the stored form of that one label set

	switch {
	case s.kind == removeValues && !(d.Whole() && hasInner): // a label set that arrives after the check must not be lost
		d.Metric = single

	case s.kind == releaseValues && isQuarantined(d.Metric):
		s.isOwn = true
		if further != "" && len(d.Nodes) == 0 && !hasAllNodes {
			d.Nodes = nodes
		}

	case s.kind == releaseValues && isQuarantined(single):
		s.isOwn = true
		d.Metric = single

	default:
		s.further = further
	}
	return nil
}

// quarantineScope is the relation of a quarantine's selector to a bare one.
type quarantineScope int

const (
	disjointScope quarantineScope = iota
	furtherScope                  // it has a condition on a further label
	widerScope                    // it lacks a condition
	innerScope                    // it has all conditions, and others only on resource labels
)

// compareScopes relates a quarantine's selector to a bare one. stored lists the labels of their name.
func compareScopes(bare, quarantined window.Selector, stored []string) quarantineScope {
	own, conditions := bare.Conditions(), quarantined.Open().Conditions()
	contradicts := func(c window.Condition) bool {
		return slices.ContainsFunc(own, func(o window.Condition) bool { return o.Label() == c.Label() && !c.Match(o.Value()) })
	}
	isFurther := func(c window.Condition) bool {
		isResource := window.Label{Name: c.Label()}.IsResource() || slices.Contains(stored, window.ResourcePrefix+c.Label())
		return !isResource && !mentions(own, c.Label())
	}
	isMissing := func(o window.Condition) bool {
		return !slices.ContainsFunc(conditions, func(c window.Condition) bool { return c.Compare(o) == 0 })
	}

	switch single, isSingle := quarantined.Metric(); {
	case slices.ContainsFunc(conditions, contradicts), isSingle && !bare.Match(single) && slices.ContainsFunc(conditions, isFurther):
		return disjointScope
	case slices.ContainsFunc(conditions, isFurther):
		return furtherScope
	case slices.ContainsFunc(own, isMissing):
		return widerScope
	}
	return innerScope
}

// check rejects a bare selector whose readings differ, and an exception that spares nothing.
func (s *removalSelector) check(ctx context.Context, db *storage.DB, d *storage.Deletion) error {
	if s.further != "" {
		return match.FurtherLabelsError(s.written, fmt.Sprintf("would change the quarantine of %s, which covers", s.further))
	}
	if !s.isOwn {
		count := func(sel window.Selector) (window.LabelSetMatch, error) { return db.MatchLabelSets(ctx, sel) }
		if err := match.CheckRemoval(s.written, s.kind == releaseValues, count); err != nil {
			return err
		}
	}
	return checkExceptions(ctx, db, d)
}
