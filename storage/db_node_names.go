package storage

import (
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// NodePatterns converts a list of node names and patterns into the syntax of window.CompileNodes,
// by escaping the names.
func (db *DB) NodePatterns(ctx context.Context, syntax window.NodeSyntax, texts []string) []string {
	return syntax.Patterns(texts, func(id string) (exists bool) {
		err := db.readCatalogue(ctx, func(v *view) (err error) {
			exists, err = v.nodeExists(ctx, id)
			return err
		})
		// If the catalogue is unreadable, a name selects less than a pattern. The request then fails for the same cause.
		return exists || err != nil && !errors.Is(err, ErrNotInitialised)
	})
}

// resolveNodePatterns returns q with the node names in Nodes and Exclude replaced by escaped
// patterns.
func (db *DB) resolveNodePatterns(ctx context.Context, q window.Query) window.Query {
	q.Nodes, q.Exclude = db.NodePatterns(ctx, q.NodeSyntax, q.Nodes), db.NodePatterns(ctx, q.NodeSyntax, q.Exclude)
	q.NodeSyntax = window.PatternNodes
	return q
}

// UnmatchedNodes returns the node names and patterns in q.Nodes and q.Exclude that match nothing.
// They are matched against the nodes of all label sets of the queried metric name. It reads only
// the catalogue. A node whose values were all deleted may still match until the file is opened again.
func (db *DB) UnmatchedNodes(ctx context.Context, q window.Query) ([]window.NodeMatch, error) {
	if len(q.Nodes)+len(q.Exclude) == 0 {
		return nil, nil
	}
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		return nil, err
	}

	resolved := db.resolveNodePatterns(ctx, q)
	var unmatched []window.NodeMatch
	err = db.withNodesOfMetrics(ctx, func(known *nodesOfMetrics) (err error) {
		unmatched, err = known.findUnmatched(ctx, sel.Name(), q, resolved)
		return err
	})
	return unmatched, err
}

// ResolveDeletion replaces the node names in d.Nodes with escaped patterns. It returns a NodeMatch
// for each wildcard pattern, and for each name that the metric does not have. Nodes with only
// quarantined values count as nodes of the metric. Errors are *window.InputErrors.
func (db *DB) ResolveDeletion(ctx context.Context, d *Deletion, syntax window.NodeSyntax) ([]window.NodeMatch, error) {
	texts := d.Nodes
	if _, err := syntax.Check(texts); err != nil || len(texts) == 0 {
		return nil, err
	}
	d.Nodes = db.NodePatterns(ctx, syntax, texts)
	if err := d.Check(); err != nil {
		return nil, err
	}
	matches, err := db.matchNodesOfSelector(ctx, parseSelector(window.Metric(d.Metric)), syntax, texts, d.Nodes)
	if matches = slices.DeleteFunc(matches, window.NodeMatch.IsFoundName); len(matches) == 0 {
		return nil, err
	}
	return matches, nil
}

// MatchNodes previews a delete or quarantine of the metrics of sel: for each node name or pattern,
// it returns the nodes that would be selected. It reads only the catalogue. Errors are
// *window.InputErrors.
func (db *DB) MatchNodes(ctx context.Context, sel window.Selector, syntax window.NodeSyntax, texts []string) ([]window.NodeMatch, error) {
	if _, err := syntax.Check(texts); err != nil {
		return nil, err
	}
	patterns := db.NodePatterns(ctx, syntax, texts)
	if _, err := window.CompileNodes(patterns); err != nil {
		return nil, err
	}
	return db.matchNodesOfSelector(ctx, sel, syntax, texts, patterns)
}

// matchNodesOfSelector returns the matching nodes for each requested name or pattern in texts, among those
// of the metrics that a delete or quarantine applies to. patterns[i] is texts[i] in pattern syntax.
func (db *DB) matchNodesOfSelector(ctx context.Context, sel window.Selector, syntax window.NodeSyntax, texts, patterns []string) ([]window.NodeMatch, error) {
	var matches []window.NodeMatch
	err := db.withNodesOfMetrics(ctx, func(known *nodesOfMetrics) (err error) {
		matches, err = known.matchInSelector(sel, syntax, texts, patterns)
		return err
	})
	return matches, err
}

func (db *DB) withNodesOfMetrics(ctx context.Context, fn func(*nodesOfMetrics) error) error {
	err := db.readCatalogue(ctx, func(v *view) error { return fn(&nodesOfMetrics{view: v, ctx: ctx}) })
	if errors.Is(err, ErrNotInitialised) {
		return fn(new(nodesOfMetrics))
	}
	return err
}
