package storage

import (
	"context"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The state record repeats names in ended quarantines, coarse spans and past deletes. The last two must keep their
// effect: without its record, a deleted label set would return with an import, or from the upstream Prometheus. So
// their erased texts become tokens, which select the same series.
//
// A regular expression or wildcard cannot match a token. If it may spell out an erased text, it is first replaced by
// the values that it matches now.

// maxExpandedValues limits the values that replace the patterns of a delete. A pattern that matches more is taken to hold
// only their common part, and stays. With a larger limit, one delete would displace much of the history.
const maxExpandedValues = 128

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

	// Members may differ in their history, so no other record may depend on the texts that it adds.
	var history deleteHistory
	for _, d := range s.pastDeletes {
		unknown, err := x.view.findUnknownNodes(d.Nodes)
		if err != nil {
			return err
		}
		for _, id := range unknown {
			x.texts[id] = true
		}

		selectors, err := x.expandSelector(d.Metric)
		if err != nil {
			return err
		}
		nodes, err := x.expandNodes(d.Nodes)
		if err != nil {
			return err
		}

		for _, selector := range selectors {
			expanded := Deletion{Metric: selector, Nodes: nodes, Span: d.Span}
			history = append(history, expanded.ReplaceTexts(x.hide))
		}
	}
	s.pastDeletes = history.trimmed()
	return nil
}

// hide returns the token of an erased text, and any other text unchanged.
func (x *eraser) hide(text string) string {
	if x.texts[text] {
		return erasure.Token(text)
	}
	return text
}

// concerns reports whether a quarantine or release selects or names an erased label set or node. Its reason may then
// name them too.
func (x *eraser) concerns(d *Deletion) bool {
	if hidden := d.ReplaceTexts(x.hide); hidden.Metric != d.Metric || !slices.Equal(hidden.Nodes, d.Nodes) {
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
	return slices.ContainsFunc(sel.Conditions(), func(c window.Condition) bool { return len(f.valuesSpelledBy(c)) > 0 })
}

// maySpellText reports whether a pattern has any letter or digit. One such as .*@.* gives nothing away.
func maySpellText(pattern string) bool {
	return strings.ContainsFunc(pattern, func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) })
}

// valuesSpelledBy returns the erased label values that the regular expression of a condition matches and may spell out.
func (f *erasedFamily) valuesSpelledBy(c window.Condition) (values []string) {
	parts := match.FromSelector(c)
	if !maySpellText(parts.Pattern) {
		return nil
	}

	for text := range f.labelSets {
		value := valueOrEmpty(selectableLabels(text), c.Label())
		if value != "" && c.Match(value) != parts.Negated {
			values = append(values, value)
		}
	}
	return values
}

// expandSelector returns selectors that together select the same stored metrics as the given one, but have no regular
// expression for an erased value.
func (x *eraser) expandSelector(text string) ([]string, error) {
	sel := parseSelector(window.Metric(text))
	var f *erasedFamily
	for name, candidate := range x.families {
		if isOpen(sel) && erasure.StandsFor(sel.Name(), name) { // an erased name may have returned
			f = candidate
		}
	}
	if f == nil {
		return []string{text}, nil
	}

	alternatives := [][]string{nil} // the conditions of each selector
	for _, c := range sel.Conditions() {
		replacements, err := x.expandCondition(f, c, maxExpandedValues/len(alternatives))
		if err != nil {
			return nil, err
		}
		if len(replacements) == 0 { // no stored metric meets it
			return nil, nil
		}

		var next [][]string
		for _, conditions := range alternatives {
			for _, r := range replacements {
				next = append(next, append(slices.Clip(conditions), r))
			}
		}
		alternatives = next
	}

	selectors := make([]string, len(alternatives))
	for i, conditions := range alternatives {
		conditions = slices.DeleteFunc(conditions, func(c string) bool { return c == "" })
		selectors[i] = erasure.JoinSelector(sel.Name(), append(conditions, "*"))
	}
	return selectors, nil
}

// expandCondition returns at most limit alternatives for a condition. The empty one accepts any metric.
func (x *eraser) expandCondition(f *erasedFamily, c window.Condition, limit int) ([]string, error) {
	spelled := f.valuesSpelledBy(c)
	if len(spelled) == 0 {
		return []string{c.String()}, nil
	}

	values := make(map[string]bool)
	if c.Match("") {
		values[""] = true
	}
	for _, prefix := range []string{"", rows.ShadowMark} {
		err := x.eachMetricOf(prefix+f.name, func(sets labelSets, _ *rows.NodeSet) error {
			postings, err := sets.valuePostings(c.Label(), 0)
			for _, p := range postings {
				if c.Match(p.key) {
					values[p.key] = true
				}
			}

			if err == nil && len(values) > limit {
				return errFound
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}

	if len(values) <= limit {
		var equalities []string
		for _, value := range slices.Sorted(maps.Keys(values)) {
			equalities = append(equalities, erasure.Equality(c.Label(), value))
		}
		return equalities, nil
	}

	// A list of alternatives can match many values, and still spell out some. The record then widens instead.
	unescaped := strings.ReplaceAll(match.FromSelector(c).Pattern, `\`, "")
	if slices.ContainsFunc(spelled, func(value string) bool { return len(value) > maxCommonValueBytes && strings.Contains(unescaped, value) }) {
		return []string{""}, nil
	}
	return []string{c.String()}, nil
}

// maxCommonValueBytes is the length up to which a value may occur in a pattern by chance, as 9 does in [0-9]+.
const maxCommonValueBytes = 3

// expandNodes replaces each wildcard pattern that may spell out an erased node by the nodes that it matches, as far
// as a list has room for them.
func (x *eraser) expandNodes(patterns []string) (expanded []string, _ error) {
	for i, pattern := range patterns {
		matcher, err := window.CompileNodes([]string{pattern})
		if err != nil {
			return nil, err
		}
		_, isLiteral := matcher.Exact()
		if isLiteral || !maySpellText(pattern) || !slices.ContainsFunc(x.nodeIDs, matcher.Match) {
			expanded = append(expanded, pattern)
			continue
		}

		nodes, err := x.view.matchAllNodes(matcher)
		if err != nil {
			return nil, err
		}
		if room := window.MaxGlobs - len(expanded) - len(patterns[i+1:]); nodes.Count > room {
			expanded = append(expanded, pattern)
			continue
		}
		for node := range nodes.All {
			expanded = append(expanded, window.EscapeNode(x.view.nodes.ID(node)))
		}
	}
	return expanded, nil
}
