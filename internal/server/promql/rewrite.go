package promql

import (
	"cmp"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
)

// A series has other labels in dmt than in the upstream, above all the external labels. A result must
// keep its labels when its source changes, or a graph would split and an alert would start anew.
// So an expression of histograms alone always has dmt's labels. An expression that also reads other
// metrics always has the upstream's, so that its joins work.

// upstreamName returns the upstream's name for a label name in the expression.
func (v *evaluation) upstreamName(r *sketchQuery, name string) string {
	if r.coverage != nil && r.coverage.Dropped[name] || name == InstanceLabel && r.selectsDroppedInstance {
		return name
	}
	return cmp.Or(r.storedName(name), v.SenderNodeLabel, InstanceLabel)
}

// upstreamMatchers returns matchers that select the series of r in the upstream.
func (v *evaluation) upstreamMatchers(r *sketchQuery) (matchers []*labels.Matcher) {
	for _, m := range r.selector.LabelMatchers {
		external := r.coverage.External[m.Name]
		switch {
		case m.Name == boundLabel:
		case m.Name == LeLabel && slices.ContainsFunc(r.upstreamEdges, func(edge string) bool { return !m.Matches(edge) }):
			matchers = append(matchers, coverage.MatchOneOf(m.Name, r.upstreamEdges...))
		case m.Name == LeLabel && m.Type == labels.MatchNotEqual && m.Value != infLabel: // as in bucketFilter.accepts
			other := coverage.MatchOneOf(m.Name, m.Value, spellEdge(m.Value), spellEdge(m.Value)+".0")
			other.Type = labels.MatchNotRegexp
			matchers = append(matchers, other)
		case m.Name == NameLabel || m.Name == LeLabel:
			matchers = append(matchers, m)
		case !r.hasLabel(m.Name) || m.Matches("") || !m.Matches(external):
			matchers = append(matchers, renameMatcher(m, v.upstreamName(r, m.Name)))
		// m selects the external label, which the upstream's series lack unless they have their own.
		case m.Type == labels.MatchEqual:
			matchers = append(matchers, coverage.MatchOneOf(m.Name, m.Value, ""))
		case m.Type == labels.MatchRegexp:
			matchers = append(matchers, &labels.Matcher{Type: m.Type, Name: m.Name, Value: "|" + m.Value})
		}
	}
	return matchers
}

// upstreamExpression returns the text with which the upstream evaluates a planned expression. It
// changes the syntax tree only until it returns.
func (v *evaluation) upstreamExpression(root *parser.Expr) string {
	for _, p := range v.subexprs {
		r := p.sketchQuery
		if r == nil {
			continue
		}
		leaf := innermostVector(p.expr, r.selector)
		original, matchers := *leaf, r.selector.LabelMatchers
		defer func() { *leaf, r.selector.LabelMatchers = original, matchers }()
		if !v.readsOtherMetrics() {
			*leaf = v.withLabelsOfDMT(r, original)
		}
		r.selector.LabelMatchers = v.upstreamMatchers(r)
	}
	return (*root).String()
}

// innermostVector returns the function call around a selector, or else the selector. It returns nil if
// e does not contain the selector.
func innermostVector(e *parser.Expr, selector *parser.VectorSelector) *parser.Expr {
	inner := *e
	if c, ok := inner.(*parser.Call); ok && len(c.Args) == 1 {
		inner = unwrapParens(c.Args[0])
	}
	if m, ok := inner.(*parser.MatrixSelector); ok && m.VectorSelector == selector || inner == selector {
		return e
	}
	for _, operand := range operands(*e) {
		if found := innermostVector(operand, selector); found != nil {
			return found
		}
	}
	return nil
}

// withLabelsOfDMT wraps the innermost vector of r in calls of label_replace that give it dmt's labels.
func (v *evaluation) withLabelsOfDMT(r *sketchQuery, e parser.Expr) parser.Expr {
	replace := func(target, replacement, source, pattern string) {
		args := parser.Expressions{e}
		for _, text := range []string{target, replacement, source, pattern} {
			args = append(args, &parser.StringLiteral{Val: text})
		}
		e = &parser.Call{Func: parser.Functions["label_replace"], Args: args}
	}
	setIfAbsent := func(name, value string) { replace(name, strings.ReplaceAll(value, "$", "$$"), name, "") }
	rename := func(source string, names []string) {
		for _, name := range names {
			if v.upstreamName(r, name) != name {
				replace(name, "$1", source, "(.+)")
			}
		}
		if len(names) > 0 && !slices.Contains(names, source) {
			replace(source, "", source, ".*")
		}
	}
	if c, ok := e.(*parser.Call); ok && strings.HasPrefix(c.Func.Name, "absent") {
		for _, m := range r.equalityMatchers() {
			if r.coverage.External[m.Name] != "" {
				setIfAbsent(m.Name, m.Value)
			}
			rename(v.upstreamName(r, m.Name), []string{m.Name})
		}
	}
	plan := v.planResultLabels(r)
	for i, name := range plan.groupBy {
		if value := r.coverage.External[name]; value != "" {
			setIfAbsent(name, value)
		}
		rename(name, plan.groupLabelNames[i])
	}
	rename(cmp.Or(v.SenderNodeLabel, InstanceLabel), plan.nodeLabelNames)
	return e
}

// edgeRespeller returns a function that rewrites the label le of the upstream's results as dmt writes
// it. It returns nil if dmt's results have no such label.
func (v *evaluation) edgeRespeller() func(labels.Labels) labels.Labels {
	hasEdges, listed := false, make(map[string]string)
	for _, r := range v.sketchQueries() {
		hasEdges = hasEdges || r.resultKind == kindDistribution && r.classicSuffix == "_bucket" && r.keepsLabel(LeLabel)
		for _, b := range r.leFilter.listedBuckets {
			listed[spellEdge(b.leValue)] = b.leValue
		}
	}
	if !hasEdges {
		return nil
	}
	return func(l labels.Labels) labels.Labels {
		le := spellEdge(l.Get(LeLabel))
		return labels.NewBuilder(l).Set(LeLabel, cmp.Or(listed[le], le)).Labels()
	}
}

// removeExternalLabels gives the series that came from the upstream the labels that they have there.
// A series keeps its labels if they are another sender's, or tell it from another series.
func removeExternalLabels(series []prom.Series, external map[string]string) {
	isTaken := make(map[string]bool, len(series))
	for _, s := range series {
		isTaken[string(s.Metric.Bytes(nil))] = true
	}
	for i, s := range series {
		b, isOtherSender := labels.NewBuilder(s.Metric), false
		for name, value := range external {
			isOtherSender = isOtherSender || s.Metric.Has(name) && s.Metric.Get(name) != value
			b.Del(name)
		}
		if key := string(b.Labels().Bytes(nil)); !isOtherSender && !isTaken[key] {
			series[i].Metric, isTaken[key] = b.Labels(), true
		}
	}
}
