package storage

import (
	"context"
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A request selects nodes with strings that may be names or glob patterns (see window.NodeSyntax).
// This file decides which each string is, and finds the nodes that it matches.
//
// A string can be a name only if the catalogue has a node with that ID. The catalogue depends only
// on the log and never drops an ID. So all members agree, and a name stays a name. In particular, a
// repeated delete cannot turn into a pattern after the node's values are gone.
//
// Log entries hold only patterns. Apply never calls this code.

// NodePatterns converts a list of node names and patterns into the syntax of window.CompileNodes,
// by escaping the names.
func (db *DB) NodePatterns(ctx context.Context, syntax window.NodeSyntax, texts []string) []string {
	return syntax.Patterns(texts, func(id string) bool { return db.currentCatalogue().nodeExists(metricVisibilityOf(ctx), id) })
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
// the catalogue. A node whose values were all deleted still matches until the file is opened again.
func (db *DB) UnmatchedNodes(ctx context.Context, q window.Query) ([]window.NodeMatch, error) {
	if len(q.Nodes)+len(q.Exclude) == 0 {
		return nil, nil
	}
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		return nil, err
	}
	c := db.currentCatalogue()
	known, resolved := nodesOfMetrics{c, c.nodesOfName(metricVisibilityOf(ctx), sel.Name())}, db.resolveNodePatterns(ctx, q)
	texts := slices.Concat(q.Nodes, q.Exclude)
	var unmatched []window.NodeMatch
	for i, pattern := range slices.Concat(resolved.Nodes, resolved.Exclude) {
		m, err := known.matchPattern(q.NodeSyntax, texts[i], pattern, true)
		if err != nil {
			return nil, err
		}
		m.Exclude = i >= len(q.Nodes)
		if m.Count == 0 {
			unmatched = append(unmatched, m)
		}
	}
	return unmatched, nil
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
	matches, err := db.nodesOfSelector(parseSelector(window.Metric(d.Metric))).matchPatterns(syntax, texts, d.Nodes)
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
	return db.nodesOfSelector(sel).matchPatterns(syntax, texts, patterns)
}

// nodesOfMetrics is a copy of the node sets of some metrics.
type nodesOfMetrics struct {
	catalogue *catalogue
	nodeSets  []index.RunSet // the sets may overlap
}

func (db *DB) nodesOfSelector(sel window.Selector) *nodesOfMetrics {
	cluster, _ := db.Cluster()
	c := db.currentCatalogue()
	return &nodesOfMetrics{c, c.nodesOfSelector(sel, cluster.Format)}
}

// has reports whether the snapshot contains a node.
func (k *nodesOfMetrics) has(id string) bool {
	found := k.catalogue.lookUpNodes(math.MaxUint32, id)
	return len(found) > 0 && slices.ContainsFunc(k.nodeSets, func(s index.RunSet) bool { return s.Has(found[0]) })
}

// nodeNumbers yields the node numbers of each metric in turn, highest first. A node may repeat.
func (k *nodesOfMetrics) nodeNumbers(yield func(uint32) bool) {
	for i := range k.nodeSets {
		for first, last := range k.nodeSets[i].Runs {
			for n := int64(last); n >= int64(first); n-- {
				if !yield(uint32(n)) {
					return
				}
			}
		}
	}
}

// matchPatterns returns the matching nodes for each requested name or pattern in texts. patterns[i]
// is texts[i] in pattern syntax.
func (k *nodesOfMetrics) matchPatterns(syntax window.NodeSyntax, texts, patterns []string) ([]window.NodeMatch, error) {
	matches := make([]window.NodeMatch, len(texts))
	for i, text := range texts {
		var err error
		if matches[i], err = k.matchPattern(syntax, text, patterns[i], false); err != nil {
			return nil, err
		}
	}
	return matches, nil
}

// matchPattern returns the nodes that match pattern. text is the name or pattern as the request
// gave it. If firstOnly is set, the search stops at the first match.
func (k *nodesOfMetrics) matchPattern(syntax window.NodeSyntax, text, pattern string, firstOnly bool) (window.NodeMatch, error) {
	matcher, err := window.CompileNodes([]string{pattern})
	if err != nil {
		return window.NodeMatch{}, err
	}
	m := window.NodeMatch{Text: text, Pattern: true}
	m.AlsoName = syntax == window.AutoNodes && strings.ContainsAny(text, "*?") && k.has(text)
	if ids, exact := matcher.Exact(); exact {
		// Report a pattern without wildcards as a name, because clients send names as escaped
		// patterns.
		if ids[0] == text || syntax == window.PatternNodes {
			m.Text, m.Pattern = ids[0], false
		}
		if k.has(ids[0]) {
			m.Count, m.Names = 1, ids
		}
		return m, nil
	}
	// the literal prefix rules out most IDs faster than Match does
	prefix := pattern[:strings.IndexAny(pattern, `*?[\`)]
	_, ids := k.catalogue.names()
	var counted rows.NodeSet
	for n := range k.nodeNumbers {
		id := ids.ID(n)
		if !strings.HasPrefix(id, prefix) || !matcher.Match(id) || !counted.Add(n) {
			continue
		}
		m.Count++
		at, _ := slices.BinarySearch(m.Names, id)
		m.Names = slices.Insert(m.Names, at, id)[:min(m.Count, window.MaxMatchedNames)]
		if firstOnly {
			break
		}
	}
	return m, nil
}
