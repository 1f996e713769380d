package promql

import (
	"regexp/syntax"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// nodes adds a condition on the label node to a question, which takes patterns. A regular
// expression that is no such pattern is compared with the names of the nodes.
func (v *evaluation) nodes(m *merged, c matcher, scope Scope) error {
	patterns := []string{escapeGlob(c.value)}
	if c.re != nil {
		tree, err := syntax.Parse(c.value, syntax.Perl)
		if err != nil {
			return bad("label %s: %v", NodeLabel, err)
		}
		var ok bool
		if patterns, ok = globs(tree.Simplify()); !ok {
			if patterns, err = v.matching(m, c, scope); err != nil {
				return err
			}
		}
	}
	for i, p := range patterns {
		if p == "?*" { // no name is empty
			patterns[i] = "*"
		}
	}
	patterns = slices.DeleteFunc(patterns, func(p string) bool { return p == "" })
	if len(patterns) > window.MaxGlobs {
		return bad("%s%s%.40q stands for %d patterns, at most %d are taken: for all nodes write %s=~\".*\"", c.label, c.op, c.value, len(patterns), window.MaxGlobs, NodeLabel)
	}
	switch {
	case c.op == "!=" || c.op == "!~":
		m.query.Exclude = append(m.query.Exclude, patterns...)
	case len(patterns) == 0:
		m.nothing = true
	case len(m.query.Nodes) > 0 && !slices.Contains(patterns, "*") && !slices.Contains(m.query.Nodes, "*"):
		return bad("two conditions that nodes have to meet are not supported: write one, and %s!~ for exceptions", NodeLabel)
	case len(m.query.Nodes) == 0 || !slices.Contains(patterns, "*"):
		m.query.Nodes = patterns
	}
	return nil
}

// matching returns the nodes of a scope that a regular expression matches, as patterns. If
// these are too many for a query, it returns only those with values in the windows.
func (v *evaluation) matching(m *merged, c matcher, scope Scope) ([]string, error) {
	scope.Span.From -= m.window // nodes of the window before may be reported as missing
	ids, err := v.source.Nodes(v.ctx, scope, c.re.MatchString)
	if err == nil && len(ids) > window.MaxGlobs {
		if scope.Span = v.span(m); scope.Span.Empty() {
			return nil, nil
		}
		ids, err = v.source.Nodes(v.ctx, scope, c.re.MatchString)
	}
	for i, id := range ids {
		ids[i] = escapeGlob(id)
	}
	return ids, err
}

var globEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, `]`, `\]`, `-`, `\-`, `!`, `\!`, `^`, `\^`)

var escapeGlob = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`).Replace

// globs returns patterns that match together what an expression does, if there are any.
func globs(re *syntax.Regexp) ([]string, bool) {
	switch re.Op {
	case syntax.OpEmptyMatch:
		return []string{""}, true
	case syntax.OpLiteral:
		return []string{escapeGlob(string(re.Rune))}, re.Flags&syntax.FoldCase == 0
	case syntax.OpCharClass:
		var b strings.Builder
		for i := 0; i < len(re.Rune); i += 2 {
			b.WriteString(globEscaper.Replace(string(re.Rune[i])) + "-" + globEscaper.Replace(string(re.Rune[i+1])))
		}
		return []string{"[" + b.String() + "]"}, len(re.Rune) > 0
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL: // no name has a new line
		return []string{"?"}, true
	case syntax.OpStar, syntax.OpPlus:
		if of := re.Sub[0].Op; of != syntax.OpAnyChar && of != syntax.OpAnyCharNotNL {
			return nil, false
		}
		if re.Op == syntax.OpPlus {
			return []string{"?*"}, true
		}
		return []string{"*"}, true
	case syntax.OpCapture:
		return globs(re.Sub[0])
	case syntax.OpQuest:
		list, ok := globs(re.Sub[0])
		return append(list, ""), ok
	case syntax.OpAlternate:
		var all []string
		for _, s := range re.Sub {
			list, ok := globs(s)
			if !ok {
				return nil, false
			}
			all = append(all, list...)
		}
		return all, true
	case syntax.OpConcat:
		all := []string{""}
		for _, s := range re.Sub {
			list, ok := globs(s)
			if !ok || len(all)*len(list) > 100*window.MaxGlobs {
				return nil, false
			}
			var longer []string
			for _, begin := range all {
				for _, end := range list {
					longer = append(longer, begin+end)
				}
			}
			all = longer
		}
		return all, true
	}
	return nil, false
}
