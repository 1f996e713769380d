package raftfsm

import (
	"context"
	"fmt"
	"slices"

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
	kind         removalKind
	written      window.Selector
	isOwn        bool // written is the text of the quarantine that a release ends, and so needs no check
	needsRelease bool // the entry of a delete does not end the quarantines of its metric
}

// resolve sets d.Metric to the reading that the log entry needs. It rejects a bare selector whose readings differ for
// an active quarantine.
func (s *removalSelector) resolve(ctx context.Context, db *storage.DB, d *storage.Deletion) error {
	if !match.IsBare(s.written) || s.kind == hideValues {
		return nil
	}

	rules, _ := db.Rulings()
	rules = slices.DeleteFunc(rules, func(r storage.Ruling) bool {
		return r.Release || window.Metric(r.Metric).Name() != s.written.Name() || !r.MayOverlap(&storage.Quarantine{Deletion: *d})
	})
	d.Metric, s.isOwn = s.chooseReading(rules)
	if len(rules) == 0 || s.isOwn || s.kind == removeValues && !d.Whole() {
		return nil
	}

	found, err := db.MatchLabelSets(ctx, s.written)
	if err != nil {
		return err
	}

	var other string // a quarantine that a release with * would change beyond the metrics of the command
	for _, r := range rules {
		quarantined, err := match.ParseStored(r.Metric)
		if err != nil {
			return err
		}

		_, isSingle := quarantined.Metric()
		switch scope := compareScopes(s.written, quarantined, found.Labels); {
		case scope == furtherScope, scope == widerScope && s.kind == removeValues:
			other = match.FromStored(r.Metric)
		case scope == innerScope && s.kind == removeValues && !isSingle:
			s.needsRelease = true
		}
	}

	if other == "" || s.kind == removeValues && !s.needsRelease {
		return nil
	}
	return match.FurtherLabelsError(s.written, fmt.Sprintf("overlaps the quarantine of %s, which covers", other))
}

// chooseReading returns the stored form for the bare selector of a delete or release, given the quarantines that it
// overlaps. The check ensures that both readings take the same values, so the choice matters only for later label sets.
func (s *removalSelector) chooseReading(quarantines []storage.Ruling) (stored string, isOwn bool) {
	// The text of a metric is the stored form of that one label set.
	open, single := match.Stored(s.written), s.written.String()
	if s.kind == removeValues { // a label set that arrives after the check must not be lost
		return single, false
	}

	for _, stored := range []string{open, single} {
		if slices.ContainsFunc(quarantines, func(r storage.Ruling) bool { return r.Metric == stored }) {
			return stored, true
		}
	}
	return open, false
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

	switch {
	case slices.ContainsFunc(conditions, contradicts):
		return disjointScope
	case slices.ContainsFunc(conditions, isFurther):
		return furtherScope
	case slices.ContainsFunc(own, isMissing):
		return widerScope
	}
	return innerScope
}

// check rejects a bare selector that matches further labels, and an exception that spares nothing.
func (s *removalSelector) check(ctx context.Context, db *storage.DB, d *storage.Deletion) error {
	if !s.isOwn {
		count := func(sel window.Selector) (window.LabelSetMatch, error) { return db.MatchLabelSets(ctx, sel) }
		if err := match.CheckRemoval(s.written, s.kind == releaseValues, count); err != nil {
			return err
		}
	}
	return checkExceptions(ctx, db, d)
}
