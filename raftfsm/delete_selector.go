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
	kind    removalKind
	written window.Selector
	stored  string // the text of the log entry
	isOwn   bool   // written is the text of the quarantine that a release ends, and so needs no check
}

// resolveSelector chooses the reading of a bare selector for the log entry. The check ensures that both readings take the
// same stored values, so the choice matters only for label sets that arrive later. quarantines are those that may share
// a node and a time with the command.
func resolveSelector(sel window.Selector, kind removalKind, quarantines []storage.Ruling) removalSelector {
	isQuarantined := func(stored string) bool {
		return slices.ContainsFunc(quarantines, func(r storage.Ruling) bool { return r.Metric == stored })
	}

	// The text of a metric is the stored form of that one label set.
	s := removalSelector{kind: kind, written: sel, stored: match.Stored(sel)}
	switch {
	case !match.IsBare(sel), kind == hideValues:
	case kind == removeValues: // a label set that arrives after the check must not be lost
		s.stored = sel.String()
	case isQuarantined(s.stored):
		s.isOwn = true
	case isQuarantined(sel.String()):
		s.stored, s.isOwn = sel.String(), true
	}
	return s
}

// quarantinesOf returns the active quarantines that may share a node and a time with d.
func (n *Node) quarantinesOf(d *storage.Deletion) []storage.Ruling {
	rules, _ := n.db.Rulings()
	return slices.DeleteFunc(rules, func(r storage.Ruling) bool { return r.Release || !r.MayOverlap(&storage.Quarantine{Deletion: *d}) })
}

// endOwnQuarantines follows the delete of a whole metric. If its selector is bare, the quarantines with the same text
// have the wider reading, so the delete's entry has not ended them.
func (n *Node) endOwnQuarantines(ctx context.Context, d *storage.Deletion, sel window.Selector) error {
	for _, r := range n.quarantinesOf(d) {
		if r.Metric != match.Stored(sel) || !match.IsBare(sel) {
			continue
		}

		own := Delete{Metric: window.Metric(r.Metric), Nodes: r.Nodes, NodeSyntax: window.PatternNodes}
		if _, err := n.Quarantine(ctx, Quarantine{Delete: own, Release: true, Reason: "the metric was deleted"}); err != nil {
			return fmt.Errorf("end the quarantine of the deleted metric: %w", err)
		}
	}
	return nil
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
