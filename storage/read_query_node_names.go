package storage

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A request selects nodes with strings that may be names or glob patterns (see window.NodeSyntax).
// This file decides which each string is, and finds the nodes that it matches.
//
// A string can be a name only if the catalogue has, or has erased, a node with that ID. The catalogue
// depends only on the log. So all members agree, and a name stays a name. In particular, a
// repeated delete cannot turn into a pattern after the node's values are gone. A caller who may see only
// some metrics is an exception; see nodeExists.
//
// Log entries hold only patterns. Apply never calls this code.

// nodeExists reports whether a node exists. If the caller may see only some metrics, the node must
// have had values in one of them. Otherwise results would reveal the nodes of other metrics.
func (v *view) nodeExists(ctx context.Context, id string) (bool, error) {
	visibility := metricVisibilityOf(ctx)
	numbers, err := v.lookUpNodes(id)
	if len(numbers) == 0 && err == nil && visibility.isVisible == nil {
		return v.wasNodeErased(id)
	}
	if len(numbers) == 0 || visibility.isVisible == nil {
		return len(numbers) > 0, err
	}

	names, err := v.allFamilyNames(anyTime)
	if err != nil {
		return false, err
	}

	known := &nodesOfMetrics{view: v, ctx: ctx}
	for _, name := range names {
		r, err := v.readFamily(ctx, name, visibility)
		if err != nil {
			return false, err
		}
		known.readers = append(known.readers, r)
	}
	return wasFound(known.eachNode(newNodeSet(numbers), func(uint32) error { return errFound }))
}

// nodesOfMetrics finds the nodes that have had values of some metrics, including quarantined values.
type nodesOfMetrics struct {
	view    *view // nil before the cluster is initialised
	ctx     context.Context
	readers []*familyReader
	named   map[string]bool // the IDs that findNamedNodes has found
}

// findUnmatched implements DB.UnmatchedNodes. resolved is q with its nodes in pattern syntax.
func (k *nodesOfMetrics) findUnmatched(ctx context.Context, name string, q, resolved window.Query) (unmatched []window.NodeMatch, _ error) {
	if err := k.addName(name, metricVisibilityOf(ctx)); err != nil {
		return unmatched, err
	}

	texts := slices.Concat(q.Nodes, q.Exclude)
	patterns := slices.Concat(resolved.Nodes, resolved.Exclude)
	if err := k.findNamedNodes(texts, patterns); err != nil {
		return unmatched, err
	}

	for i, pattern := range patterns {
		m, err := k.matchPattern(q.NodeSyntax, texts[i], pattern, true)
		if err != nil {
			return unmatched, err
		}

		m.Exclude = i >= len(q.Nodes)
		if m.Count == 0 {
			unmatched = append(unmatched, m)
		}
	}
	return unmatched, nil
}

// matchInSelector implements DB.matchNodesOfSelector.
func (k *nodesOfMetrics) matchInSelector(sel window.Selector, syntax window.NodeSyntax, texts, patterns []string) (_ []window.NodeMatch, err error) {
	if err := k.addSelector(sel); err != nil {
		return nil, err
	}
	if err := k.findNamedNodes(texts, patterns); err != nil {
		return nil, err
	}

	matches := make([]window.NodeMatch, len(texts))
	for i, text := range texts {
		if matches[i], err = k.matchPattern(syntax, text, patterns[i], false); err != nil {
			return nil, err
		}
	}
	return matches, nil
}

// addName adds the visible metrics of a name.
func (k *nodesOfMetrics) addName(name string, visibility metricVisibility) error {
	return k.addReaders(func(prefix string) (*familyReader, error) { return k.view.readFamily(k.ctx, prefix+name, visibility) })
}

// addSelector adds the metrics that a delete or quarantine applies to.
func (k *nodesOfMetrics) addSelector(sel window.Selector) error {
	visibility := seesAllMetrics
	if text, closed := sel.Metric(); closed && k.view != nil && k.view.cluster.Format < ClusterFormat2 {
		visibility = metricVisibility{isVisible: func(m window.Metric) bool { return m == text }}
	}
	return k.addReaders(func(prefix string) (*familyReader, error) { return k.view.readSelector(k.ctx, prefix, sel, visibility) })
}

func (k *nodesOfMetrics) addReaders(open func(prefix string) (*familyReader, error)) error {
	if k.view == nil {
		return nil
	}

	for _, prefix := range []string{"", rows.ShadowMark} {
		r, err := open(prefix)
		if err != nil {
			return err
		}
		k.readers = append(k.readers, r)
	}
	return nil
}

// findNamedNodes sets k.named to the texts of a request, and its patterns without wildcards, that are IDs of
// nodes among them. One search serves all, because it may visit every metric.
func (k *nodesOfMetrics) findNamedNodes(texts, patterns []string) error {
	if k.view == nil {
		return nil
	}

	ids := slices.Clone(texts)
	for _, pattern := range patterns {
		matcher, err := window.CompileNodes([]string{pattern})
		if err != nil {
			return err
		}
		if exact, ok := matcher.Exact(); ok {
			ids = append(ids, exact...)
		}
	}

	slices.Sort(ids)
	numbers, err := k.view.lookUpNodes(slices.Compact(ids)...)
	if len(numbers) == 0 {
		return err
	}

	k.named = make(map[string]bool)
	_, err = wasFound(k.eachNode(newNodeSet(numbers), func(node uint32) error {
		k.named[k.view.nodes.ID(node)] = true
		if len(k.named) == len(numbers) {
			return errFound
		}
		return nil
	}))
	return err
}

// eachNode calls fn once for each node, or for each node in only if that is not nil. It begins with the
// newest metrics in memory, so a search for a live node ends early.
func (k *nodesOfMetrics) eachNode(only *rows.NodeSet, fn func(node uint32) error) error {
	var seen, found rows.NodeSet
	var unlisted []*metric
	report := func() error {
		defer found.Reset()
		for node := range found.All {
			if (only == nil || only.Has(node)) && seen.Add(node) {
				if err := fn(node); err != nil {
					return err
				}
			}
		}
		return nil
	}
	readStored := func(m *metric) error {
		return cmp.Or(k.view.eachSeries(k.ctx, m, only, func(node uint32, _ rows.Counters) { found.Add(node) }), report())
	}

	for _, r := range k.readers {
		err := r.visitResident(anyTime, func(sets labelSets, positions *rows.NodeSet) error {
			metrics, err := metricsAt(sets, positions)
			if err != nil {
				return err
			}

			slices.Reverse(metrics)
			for part := range slices.Chunk(metrics, metricsPerNodeSearchStep) {
				unlisted = k.view.catalogue.addListedNodes(&found, unlisted, part, only)
				if err := report(); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}

	for _, m := range unlisted {
		if err := readStored(m); err != nil {
			return err
		}
	}

	for _, r := range k.readers {
		err := r.eachChunk(anyTime, nil, func(sets labelSets, positions *rows.NodeSet) error {
			for position := range positions.All {
				count, newest := sets.nodesAt(position)
				if count == 1 {
					found.Add(newest)
				}
				if count <= 1 {
					positions.Remove(position)
				}
			}
			if err := report(); err != nil {
				return err
			}
			return forEachMetric(readStored)(sets, positions)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// metricsPerNodeSearchStep is the number of metrics whose nodes eachNode collects under one lock. With
// more, a search ends later.
const metricsPerNodeSearchStep = 256

// matchPattern returns the nodes that match pattern. text is the name or pattern as the request
// gave it. If firstOnly is set, the search stops at the first match. findNamedNodes must have seen both.
func (k *nodesOfMetrics) matchPattern(syntax window.NodeSyntax, text, pattern string, firstOnly bool) (window.NodeMatch, error) {
	matcher, err := window.CompileNodes([]string{pattern})
	if err != nil {
		return window.NodeMatch{}, err
	}

	m := window.NodeMatch{Text: text, Pattern: true}
	m.AlsoName = syntax == window.AutoNodes && strings.ContainsAny(text, "*?") && k.named[text]

	if ids, exact := matcher.Exact(); exact {
		// Report a pattern without wildcards as a name, because clients send names as escaped
		// patterns.
		if ids[0] == text || syntax == window.PatternNodes {
			m.Text, m.Pattern = ids[0], false
		}

		if k.named[ids[0]] {
			m.Count, m.Names = 1, ids
		}
		return m, nil
	}

	// the literal prefix rules out most IDs faster than Match does
	prefix := pattern[:strings.IndexAny(pattern, `*?[\`)]
	_, err = wasFound(k.eachNode(nil, func(n uint32) error {
		if n >= k.view.nodes.Len() { // the node is newer than the view
			return nil
		}
		id := k.view.nodes.ID(n)
		if !strings.HasPrefix(id, prefix) || !matcher.Match(id) {
			return nil
		}

		m.Count++
		at, _ := slices.BinarySearch(m.Names, id)
		m.Names = slices.Insert(m.Names, at, id)[:min(m.Count, window.MaxMatchedNames)]
		if firstOnly {
			return errFound
		}
		return nil
	}))
	return m, err
}
