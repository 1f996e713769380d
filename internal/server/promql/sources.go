package promql

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file chooses the source of each step of an expression. The choice holds for the whole
// expression, so that both sides of a ratio agree:
//
//	                            dmt has all of the upstream's data    dmt lacks some
//	the upstream has all data   dmt                                   the upstream
//	only dmt has some           dmt                                   dmt, with a warning
//
// The two sources place a window on different scrapes. An expression that combines counts with the
// upstream's other metrics therefore goes to the upstream in the first column too.

// stepSources is the choice of sources for an expression.
type stepSources struct {
	isForwarded []bool // by step; nil if dmt answers all steps
	reason      string // why steps are forwarded
	lacking     string // a selector for which dmt lacks data at a step that it must answer
}

// upstreamRelation relates a selector to the upstream's series. chooseSources sets it.
type upstreamRelation struct {
	coverage               *coverage.Report
	dataSpan               window.Span // the time that all steps together read
	upstreamEdges          []string    // the listed values of le, as the upstream writes them
	selectsDroppedInstance bool        // a matcher means the label instance, which is not the node
}

// sketchQueries returns the planned queries of dmt's own data.
func (v *evaluation) sketchQueries() (queries []*sketchQuery) {
	for _, p := range v.subexprs {
		if p.sketchQuery != nil {
			queries = append(queries, p.sketchQuery)
		}
	}
	return queries
}

// readsOtherMetrics reports whether a part of the planned expression always comes from the upstream.
func (v *evaluation) readsOtherMetrics() bool {
	return slices.ContainsFunc(v.subexprs, func(p subexpr) bool { return p.sketchQuery == nil })
}

// chooseSources chooses the sources of a planned expression, and sets the coverage of its selectors.
func (v *evaluation) chooseSources(root parser.Expr, at Instants) (s stepSources, err error) {
	if v.Coverage == nil {
		return s, nil
	}
	// An outdated comparison could make new data vanish, so it only serves to keep a query local.
	queries := v.sketchQueries()
	s, err = v.compareSources(root, at, false)
	hasNoTargets := func(r *sketchQuery) bool { return r.coverage.HasNoTargets }
	if err == nil && (s.isForwarded != nil || s.lacking != "" || slices.ContainsFunc(queries, hasNoTargets)) {
		s, err = v.compareSources(root, at, true)
	}
	if err != nil {
		return s, err
	}
	for _, r := range queries {
		if v.readsOtherMetrics() {
			v.findExternalLabelsInOtherForms(r)
		}
		if r.coverage.IsPresumed && r.coverage.Err != nil {
			v.addInfo("%s was not compared with the upstream's series: %v", r.nameAsWritten, r.coverage.Err)
		}
		if err := r.coverage.PartialErr; err != nil {
			v.addInfo("a loss of %s in dmt can go unnoticed: %v", r.nameAsWritten, err)
		}
		if err := r.coverage.QuestionErr; err != nil && len(r.coverage.Missing)+len(r.coverage.Behind) > 0 {
			v.addInfo("gaps of %s count as missing data, because they could not be checked: %v", r.nameAsWritten, err)
		}
		if len(r.coverage.Excluded) > 0 {
			v.addInfo("values of %s are deleted or quarantined in dmt, and are not taken from the upstream", r.name)
		}
	}
	if s.lacking != "" {
		v.Warn("the result is incomplete: dmt lacks data of %s that the upstream Prometheus may have, "+
			"but the same steps need data, labels or deletions that only dmt has", s.lacking)
	}
	return s, nil
}

func (v *evaluation) compareSources(root parser.Expr, at Instants, fresh bool) (s stepSources, err error) {
	type step struct {
		missing, behind *sketchQuery
		needsDMT        bool
	}
	queries, steps := v.sketchQueries(), make([]step, at.Len())
	combinesCounts := v.readsOtherMetrics() && slices.ContainsFunc(queries, (*sketchQuery).yieldsCounts)
	for _, r := range queries {
		spanAt := v.dataSpanFunc(root, r)
		r.dataSpan = window.Span{From: spanAt(at.From).From, To: spanAt(at.At(at.Len() - 1)).To}
		missing, err := v.compareSelector(r, fresh)
		if err != nil {
			return s, err
		}
		needsDMT := v.usesFeatureOfDMT(r)
		for i := range steps {
			span := spanAt(at.At(i))
			if spanset.Overlaps(missing, span) {
				steps[i].missing = r
			} else if spanset.Overlaps(r.coverage.Behind, span) {
				steps[i].behind = r
			}
			steps[i].needsDMT = steps[i].needsDMT || needsDMT || spanset.Overlaps(r.coverage.Own, span)
		}
	}
	prefersUpstream := func(s step) bool { return !s.needsDMT && (s.missing != nil || s.behind != nil || combinesCounts) }
	keepsAll := !slices.ContainsFunc(steps, prefersUpstream)
	for i := 0; fresh && !keepsAll && i < len(queries); i++ {
		keepsAll = !v.fetchUpstreamEdges(queries[i])
	}
	if !keepsAll {
		s.isForwarded = make([]bool, len(steps))
	}
	for i, step := range steps {
		if !keepsAll && prefersUpstream(step) {
			s.isForwarded[i] = true
			switch {
			case s.reason != "":
			case combinesCounts:
				s.reason = "the expression combines counts with its other metrics"
			case step.missing != nil:
				s.reason = "dmt lacks data of " + abbreviateExpr(step.missing.selector)
			default:
				s.reason = "remote write is behind for " + abbreviateExpr(step.behind.selector)
			}
		} else if r := cmp.Or(step.missing, step.behind); r != nil && s.lacking == "" {
			s.lacking = abbreviateExpr(r.selector)
		}
	}
	return s, nil
}

// dataSpanFunc returns a function that gives the time that either source reads for r at an evaluation
// time of the whole expression.
func (v *evaluation) dataSpanFunc(root parser.Expr, r *sketchQuery) func(instant int64) window.Span {
	var subqueries []*parser.SubqueryExpr
	parser.Inspect(root, func(node parser.Node, path []parser.Node) error {
		for i := 0; node == r.selector && i < len(path); i++ {
			if n, ok := path[i].(*parser.SubqueryExpr); ok {
				subqueries = append(subqueries, n)
			}
		}
		return nil
	})
	base, now := v.Tiers.Base(), v.Now.Unix()
	return func(instant int64) window.Span {
		at := Instants{From: instant, To: instant}
		for _, n := range subqueries {
			at = subqueryInstants(n, at)
		}
		firstEnd := base.Floor(min(r.applyTimeModifiers(at.From), now-deliveryDelaySeconds))
		return window.Span{From: firstEnd - max(int64(base), ceilSeconds(r.rangeDuration)), To: r.applyTimeModifiers(at.To)}
	}
}

// compareSelector sets r.coverage. It returns the time in which dmt lacks data or labels that r needs.
func (v *evaluation) compareSelector(r *sketchQuery, fresh bool) (missing spanset.Set, err error) {
	req := coverage.Request{
		Name: coverage.Name{Stored: r.name, Upstream: r.nameAsWritten}, Filter: r.storageFilter(r.dataSpan), Now: v.Now, Fresh: fresh,
	}
	for _, m := range r.seriesMatchers() {
		req.Matchers = append(req.Matchers, conditionOf(cmp.Or(r.storedName(m.Name), coverage.NodeLabel), m))
		// If another label names the node, instance may mean either the node or the upstream's label.
		if m.Name == InstanceLabel && v.upstreamName(r, m.Name) != InstanceLabel && !matchesAnyValue(m) {
			onNode := []storage.LabelCondition{conditionOf(nodePseudoLabel, m)}
			nodes, err := v.Source.SomeNodeIDs(v.ctx, storage.Filter{Names: []string{r.name}, Labels: onNode}, 1)
			if err != nil {
				return nil, err
			}
			r.selectsDroppedInstance = len(nodes) == 0
		}
	}
	if r.coverage, err = v.Coverage.Compare(v.ctx, req); err != nil {
		return nil, err
	}
	if r.needsLabelsOfUpstream() {
		return r.coverage.Upstream, nil
	}
	return r.coverage.Missing, nil
}

// findExternalLabelsInOtherForms completes r.coverage.External. dmt serves a histogram in every form, so
// series that seem to be its own may have come from an upstream that stores another form than r names.
func (v *evaluation) findExternalLabelsInOtherForms(r *sketchQuery) {
	report := r.coverage
	if len(report.Own) == 0 || report.Err != nil {
		return
	}

	native := strings.TrimSuffix(r.nameAsWritten, r.classicSuffix)
	for _, name := range []string{native, native + "_bucket"} {
		if name == r.nameAsWritten || len(report.External) > 0 {
			continue
		}

		req := coverage.Request{
			Name:   coverage.Name{Stored: r.name, Upstream: name},
			Filter: r.storageFilter(r.dataSpan),
			Now:    v.Now,
		}
		external, err := v.Coverage.ExternalLabels(v.ctx, req)
		report.External = external
		if err != nil && len(external) == 0 {
			v.addInfo("%s may keep external labels that the upstream's other metrics lack: %v", r.nameAsWritten, err)
			return
		}
	}
}

// needsLabelsOfUpstream reports whether r depends on a difference between the labels in both sources.
func (r *sketchQuery) needsLabelsOfUpstream() bool {
	for name := range r.coverage.Dropped {
		if r.keepsLabel(name) {
			return true
		}
	}
	for _, m := range r.seriesMatchers() {
		if r.coverage.Dropped[m.Name] && m.Value != ".*" {
			return true
		}
		// An empty dashboard variable gives cluster="", which an external label no longer matches.
		isPositive := m.Type == labels.MatchEqual || m.Type == labels.MatchRegexp
		if isPositive && r.hasLabel(m.Name) && m.Matches("") && !m.Matches(r.coverage.External[m.Name]) {
			return true
		}
	}
	return r.selectsDroppedInstance || r.matchesNothing
}

// seriesMatchers returns the matchers that select among the histograms of a name.
func (s *resolvedSelector) seriesMatchers() []*labels.Matcher {
	return slices.DeleteFunc(slices.Clone(s.selector.LabelMatchers), func(m *labels.Matcher) bool {
		return m.Name == NameLabel || m.Name == LeLabel || m.Name == boundLabel
	})
}

func renameMatcher(m *labels.Matcher, name string) *labels.Matcher {
	renamed := *m
	renamed.Name = name
	return &renamed
}

// usesFeatureOfDMT reports whether the upstream cannot evaluate r, whichever data it has.
func (v *evaluation) usesFeatureOfDMT(r *sketchQuery) bool {
	for name := range r.coverage.Varying {
		selects := slices.ContainsFunc(r.selector.LabelMatchers, func(m *labels.Matcher) bool { return m.Name == name })
		if selects || v.labelUsage.groupingLabelNames[name] {
			return true
		}
	}
	for _, op := range r.labelOperations {
		isAlias := func(name string) bool { return name != InstanceLabel && v.upstreamName(r, name) != name }
		if v.readsOtherMetrics() && !op.isWithoutClause && slices.ContainsFunc(op.labelNames, isAlias) {
			return true
		}
	}
	// Of the histogram functions, only histogram_quantile reads classic buckets in every Prometheus.
	isClassicForm := r.resultKind == kindDistribution || r.resultKind == kindPresence || r.resultKind == kindQuantile && r.keepsLabel(LeLabel)
	return r.estimateOrBound != evaluate.Estimate || r.classicSuffix == "_bucket" && !isClassicForm
}

// fetchUpstreamEdges sets r.upstreamEdges, and reports whether the upstream has each le that r lists.
func (v *evaluation) fetchUpstreamEdges(r *sketchQuery) bool {
	if r.resultKind != kindDistribution || !r.leFilter.hasListedEdges {
		return true
	}
	selector := parser.VectorSelector{Name: r.selector.Name}
	selector.LabelMatchers = slices.DeleteFunc(v.upstreamMatchers(r), func(m *labels.Matcher) bool { return m.Name == LeLabel })
	var edges []string
	err := Optionally(v.ctx, func(ctx context.Context) (err error) {
		edges, err = v.Coverage.Edges(ctx, selector.String(), r.dataSpan)
		return err
	})

	hasAll := true
	for _, b := range r.leFilter.listedBuckets {
		n := len(r.upstreamEdges)
		for _, edge := range edges {
			if spellEdge(edge) == spellEdge(b.leValue) {
				r.upstreamEdges = append(r.upstreamEdges, edge)
			}
		}
		hasAll = hasAll && len(r.upstreamEdges) > n
	}

	// A partial list suffices if it has all edges.
	if err != nil && !hasAll {
		v.Warn("the buckets of %s in the upstream are unknown: %v", r.nameAsWritten, err)
		return false
	}
	return hasAll || len(edges) == 0
}

// spellEdge returns a value of le as dmt writes it, for example 1 for 1.0.
func spellEdge(le string) string {
	if f, err := strconv.ParseFloat(le, 64); err == nil {
		return strconv.FormatFloat(f, 'f', -1, 64)
	}
	return le
}

// sourceWithExclusions also lists the names whose values are all deleted or quarantined. They would
// otherwise be taken for the upstream's other metrics.
type sourceWithExclusions struct {
	Source
	coverage *coverage.Cache
}

// Names implements Source.
func (s sourceWithExclusions) Names(ctx context.Context, f storage.Filter) (map[string][]string, error) {
	names, err := s.Source.Names(ctx, f)
	for _, name := range f.Names {
		if err != nil || len(names) > 0 {
			break
		}

		var isExcluded bool
		if isExcluded, err = s.coverage.HasExclusions(ctx, name); isExcluded {
			names[name] = nil
		}
	}
	return names, err
}
