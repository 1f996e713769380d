package storage

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxExpandedValues limits the values that replace the patterns of a delete. With a larger limit, one delete would
// displace much of the history. With a smaller one, more patterns are masked, and then also block the import of series
// that they did not select.
const maxExpandedValues = 128

// historyRewriter takes the names that an entry erases out of the past deletes, and also those that are not stored,
// for example because the delete was repeated after their erasure. Its view has the catalogue before the entry.
//
// A regular expression or wildcard cannot match a token. If it may spell out such a name, it is first replaced by the
// values that it matches now. If those are too many, its letters and digits are masked.
type historyRewriter struct {
	view *view
	*eraseScope
}

// rewrite adds the unknown nodes of the history to the erased texts.
func (w *historyRewriter) rewrite(history deleteHistory) (rewritten deleteHistory, _ error) {
	for _, d := range history {
		unknown, err := w.view.findUnknownNodes(d.Nodes)
		if err != nil {
			return nil, err
		}
		for _, id := range unknown {
			w.texts[id] = true
		}

		selectors, err := w.expandSelector(d.Metric)
		if err != nil {
			return nil, err
		}
		nodes, err := w.expandNodes(d.Nodes)
		if err != nil {
			return nil, err
		}
		if len(nodes) == 0 && len(d.Nodes) > 0 { // an empty list would select all nodes
			continue
		}

		for _, selector := range selectors {
			expanded := Deletion{Metric: selector, Nodes: nodes, Span: d.Span}
			rewritten = append(rewritten, expanded.ReplaceTexts(w.hide))
		}
	}
	return rewritten.trimmed(), nil
}

// expandSelector returns selectors that together select at least the same stored metrics as the given one, but have no
// regular expression that spells out a missing value.
func (w *historyRewriter) expandSelector(text string) ([]string, error) {
	sel := parseSelector(window.Metric(text))
	isExpanded := false
	alternatives := [][]string{nil} // the conditions of each selector
	for _, c := range sel.Conditions() {
		isStale, err := w.spellsMissingValue(sel.Name(), c)
		replacements := []string{c.String()}
		if isStale {
			isExpanded = true
			replacements, err = w.expandCondition(sel.Name(), c, maxExpandedValues/len(alternatives))
		}
		if err != nil || len(replacements) == 0 { // no stored metric meets it
			return nil, err
		}

		var next [][]string
		for _, conditions := range alternatives {
			for _, r := range replacements {
				next = append(next, append(slices.Clip(conditions), r))
			}
		}
		alternatives = next
	}
	if !isExpanded {
		return []string{text}, nil
	}

	selectors := make([]string, len(alternatives))
	for i, conditions := range alternatives {
		conditions = slices.DeleteFunc(conditions, func(c string) bool { return c == "" })
		selectors[i] = erasure.JoinSelector(sel.Name(), append(conditions, "*"))
	}
	return selectors, nil
}

// spellsMissingValue reports whether the regular expression of a condition may spell out a value that no metric of
// the name has after the entry.
func (w *historyRewriter) spellsMissingValue(name string, c window.Condition) (bool, error) {
	// Only now can a pattern be replaced by the erased values that it selects. An exception selects the others.
	parts := match.FromSelector(c)
	if f := w.families[name]; f != nil && !parts.Negated && f.matchesErasedValue(c) {
		return true, nil
	}

	missing := erasure.SpelledFragments(parts.Pattern)
	if len(missing) == 0 {
		return false, nil
	}
	err := w.eachValue(name, c.Label(), &w.metricNumbers, func(value string) bool {
		missing = slices.DeleteFunc(missing, func(fragment *regexp.Regexp) bool { return fragment.MatchString(value) })
		return len(missing) > 0
	})
	return err == nil && len(missing) > 0, err
}

// expandCondition returns at most limit alternatives for a condition with a regular expression. The empty one accepts
// any metric.
func (w *historyRewriter) expandCondition(name string, c window.Condition, limit int) ([]string, error) {
	parts := match.FromSelector(c)
	values := make(map[string]bool) // those that the expression matches
	add := func(value string) bool {
		if c.Match(value) != parts.Negated {
			values[value] = true
		}
		return len(values) <= limit
	}
	add("")
	if err := w.eachValue(name, c.Label(), new(rows.NodeSet), add); err != nil {
		return nil, err
	}

	switch {
	case len(values) > limit && parts.Negated: // a masked exception would spare deleted values
		return []string{""}, nil
	case len(values) > limit:
		return []string{erasure.Condition(c.Label(), "=~", erasure.MaskRegexp(parts.Pattern))}, nil
	}

	list := func(operator string) []string {
		return lists.Map(slices.Sorted(maps.Keys(values)), func(value string) string { return erasure.Condition(c.Label(), operator, value) })
	}
	if parts.Negated {
		return []string{strings.Join(list("!="), ",")}, nil
	}
	return list("="), nil
}

// eachValue visits the values of a label in the metrics and shadows of a name, apart from the skipped ones, while
// visit returns true. It may repeat values.
func (w *historyRewriter) eachValue(name, label string, skipped *rows.NodeSet, visit func(string) bool) error {
	visitSets := func(sets labelSets, positions *rows.NodeSet) error {
		postings, err := sets.valuePostings(label, 0)
		for _, p := range postings {
			if slices.ContainsFunc(p.positions, positions.Has) && !visit(p.key) {
				return errFound
			}
		}
		return err
	}
	return cmp.Or(w.view.eachMetricExcept(name, skipped, visitSets), w.view.eachMetricExcept(rows.ShadowMark+name, skipped, visitSets))
}

// expandNodes replaces each wildcard pattern that may spell out an erased or unknown node by the nodes that it matches.
// It masks the pattern if the list has no room for them.
func (w *historyRewriter) expandNodes(patterns []string) (expanded []string, _ error) {
	for i, pattern := range patterns {
		matcher, err := window.CompileNodes([]string{pattern})
		if err != nil {
			return nil, err
		}
		masked := erasure.MaskGlob(pattern)
		if _, isLiteral := matcher.Exact(); isLiteral || masked == pattern {
			expanded = append(expanded, pattern)
			continue
		}

		nodes, err := w.view.matchAllNodes(matcher)
		switch room := window.MaxGlobs - len(expanded) - len(patterns[i+1:]); {
		case err != nil:
			return nil, err
		case nodes.Count > 0 && !slices.ContainsFunc(w.nodeIDs, matcher.Match):
			expanded = append(expanded, pattern)
		case nodes.Count > room:
			expanded = append(expanded, masked)
		default:
			for node := range nodes.All {
				expanded = append(expanded, window.EscapeNode(w.view.nodes.ID(node)))
			}
		}
	}
	return expanded, nil
}
