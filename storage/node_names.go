package storage

import (
	"context"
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
	return syntax.Patterns(texts, func(id string) bool { return db.nodeExists(metricVisibilityOf(ctx), id) })
}

// nodeExists reports whether a node exists. If the caller may see only some metrics, the node must
// have had values in one of them. Otherwise results would reveal the nodes of other metrics.
func (db *DB) nodeExists(visible metricVisibility, id string) bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	n, ok := db.catalogue.nodeNumber(id)
	if !ok || visible.isVisible == nil {
		return ok
	}
	for _, f := range db.catalogue.familiesByName {
		if f.nodes.Has(n) && slices.ContainsFunc(f.metrics, func(m *metric) bool {
			return visible.includes(m) && (visible.dependsOnlyOnMetricName || m.nodesWithValues.Has(n))
		}) {
			return true
		}
	}
	return false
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
	known, resolved := db.nodesOfName(metricVisibilityOf(ctx), sel.Name()), db.resolveNodePatterns(ctx, q)
	texts := slices.Concat(q.Nodes, q.Exclude)
	var unmatched []window.NodeMatch
	for i, pattern := range slices.Concat(resolved.Nodes, resolved.Exclude) {
		m, err := known.matchPattern(q.NodeSyntax, texts[i], pattern, true)
		if err != nil {
			return nil, err
		}
		if m.Exclude = i >= len(q.Nodes); m.Count == 0 {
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

// nodesOfMetrics is a copy of the node sets of some metrics. It is read without DB.mu.
type nodesOfMetrics struct {
	db        *DB
	catalogue *catalogue
	ids       index.NodeIDs
	nodeSets  []index.RunSet // the sets may overlap
}

func (k *nodesOfMetrics) add(s *index.RunSet) {
	k.nodeSets = append(k.nodeSets, s.Clone())
}

// nodesOfName returns the nodes of the visible metrics of a name, including nodes with only
// quarantined values.
func (db *DB) nodesOfName(visible metricVisibility, name string) *nodesOfMetrics {
	db.mu.RLock()
	defer db.mu.RUnlock()
	k := &nodesOfMetrics{db: db, catalogue: db.catalogue, ids: db.catalogue.nodes}
	for _, mark := range []string{"", rows.ShadowMark} {
		switch f := db.catalogue.familiesByName[mark+name]; {
		case f == nil:
		case !visible.dependsOnlyOnMetricName:
			for _, m := range f.metrics {
				if visible.includes(m) {
					k.add(&m.nodesWithValues)
				}
			}
		case visible.includes(f.metrics[0]):
			k.add(&f.nodes)
		}
	}
	return k
}

// nodesOfSelector returns the nodes of the metrics that a delete or quarantine applies to,
// including nodes with only quarantined values.
func (db *DB) nodesOfSelector(sel window.Selector) *nodesOfMetrics {
	db.mu.RLock()
	defer db.mu.RUnlock()
	k := &nodesOfMetrics{db: db, catalogue: db.catalogue, ids: db.catalogue.nodes}
	for _, mark := range []string{"", rows.ShadowMark} {
		if text, closed := sel.Metric(); closed {
			for _, m := range db.metricsAffectedByRemoval(mark, string(text)) {
				k.add(&m.nodesWithValues)
			}
			continue
		}
		for _, m := range db.catalogue.metricsNamed(mark + sel.Name()) {
			if sel.Match(window.Metric(strings.TrimPrefix(m.name, mark))) {
				k.add(&m.nodesWithValues)
			}
		}
	}
	return k
}

// has reports whether the snapshot contains a node.
func (k *nodesOfMetrics) has(id string) bool {
	k.db.mu.RLock()
	n, ok := k.catalogue.nodeNumber(id)
	k.db.mu.RUnlock()
	return ok && slices.ContainsFunc(k.nodeSets, func(s index.RunSet) bool { return s.Has(n) })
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
	var counted rows.NodeSet
	for n := range k.nodeNumbers {
		id := k.ids.ID(n)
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
