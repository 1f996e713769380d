package raftfsm

import (
	"context"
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
	kind    removalKind
	written window.Selector
	stored  string // the text of the log entry
	isOwn   bool   // written is the text of the quarantine that a release ends, and so needs no check
}

// resolveSelector chooses the reading of a bare selector for the log entry. The check ensures that both readings take the
// same stored values, so the choice matters only for label sets that arrive later. isWhole reports that the command has
// neither nodes nor a span.
func resolveSelector(sel window.Selector, kind removalKind, isWhole bool, rules []storage.Ruling) removalSelector {
	isQuarantined := func(stored string) bool {
		return slices.ContainsFunc(rules, func(r storage.Ruling) bool { return r.Metric == stored && !r.Release && r.Ended == 0 })
	}

	// The text of a metric is the stored form of that one label set.
	s := removalSelector{kind: kind, written: sel, stored: match.Stored(sel)}
	switch {
	case !match.IsBare(sel), kind == hideValues:
	case isQuarantined(s.stored) && (kind == releaseValues || isWhole): // no narrower command would end that quarantine
		s.isOwn = kind == releaseValues
	case kind == removeValues: // a label set that arrives after the check must not be lost
		s.stored = sel.String()
	case isQuarantined(sel.String()):
		s.stored, s.isOwn = sel.String(), true
	}
	return s
}

// check rejects a command whose selector may not mean what its author intends.
func (s *removalSelector) check(ctx context.Context, db *storage.DB, d *storage.Deletion) error {
	if !s.isOwn {
		count := func(sel window.Selector) (window.LabelSetMatch, error) { return db.MatchLabelSets(ctx, sel) }
		if err := match.CheckRemoval(s.written, s.kind == releaseValues, count); err != nil {
			return err
		}
	}
	return checkExceptions(ctx, db, d)
}
