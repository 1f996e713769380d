package storage

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// ruleScopeResolver compares the sets of metrics that quarantine rules select. It is valid for one
// log entry. A nil *ruleScopeResolver applies the semantics before ClusterFormat2, where a text
// selects exactly one metric.
//
// A label without the resource prefix is ambiguous. lat{job="cart"} selects the metric with that
// ordinary label, which lat does not select, and also metrics with that resource label, which lat
// does select. The catalogue resolves this: a label has the kinds that it has in the selected
// stored metrics, or either kind if there are none. The catalogue is a function of the log, so all
// members agree.
type ruleScopeResolver struct {
	catalogue    *catalogue
	scopesByText map[string]*ruleScope
}

// ruleScope holds the labels of a rule's metric text, and whether each is an ordinary or a resource
// label.
type ruleScope struct {
	labels []window.Label
	// ordinaryLabels holds the names of the unprefixed labels that some selected metric has as an
	// ordinary label. resourceLabels holds the names that some selected metric has as a resource
	// label.
	ordinaryLabels, resourceLabels map[string]bool
}

// newScopeResolver returns a resolver for the current cluster format. DB.mu is held.
func (db *DB) newScopeResolver() *ruleScopeResolver {
	if db.cluster.Format < ClusterFormat2 {
		return nil
	}
	return &ruleScopeResolver{catalogue: db.catalogue, scopesByText: make(map[string]*ruleScope)}
}

func (s *ruleScopeResolver) resolve(text string) *ruleScope {
	if sc := s.scopesByText[text]; sc != nil {
		return sc
	}
	sc := &ruleScope{labels: window.Metric(text).Labels(), ordinaryLabels: make(map[string]bool), resourceLabels: make(map[string]bool)}
	for _, m := range s.catalogue.resourceVariantsAndQuarantined(window.Metric(text)) {
		stored := m.nameWithLabels().Labels()
		for _, l := range sc.labels {
			switch {
			case l.IsResource():
			case hasLabel(stored, l.Name):
				sc.ordinaryLabels[l.Name] = true
			default:
				sc.resourceLabels[l.Name] = true
			}
		}
	}
	s.scopesByText[text] = sc
	return sc
}

func hasLabel(labels []window.Label, name string) bool {
	return slices.ContainsFunc(labels, func(l window.Label) bool { return l.Name == name })
}

// canShareMetrics reports whether two different metric texts can select the same metric at all.
// They can from ClusterFormat2 on, if their names are equal.
func (s *ruleScopeResolver) canShareMetrics(a, b string) bool {
	return s != nil && window.Metric(a).Name() == window.Metric(b).Name()
}

// covers reports whether a selects every metric that b can ever select.
func (s *ruleScopeResolver) covers(a, b string) bool {
	if a == b || !s.canShareMetrics(a, b) {
		return a == b
	}
	// An empty value requires the label to be absent, which b guarantees only if it has the same
	// empty value.
	inner := window.Metric(b).Labels()
	unstated := func(l window.Label) bool { return l.Value == "" && !slices.Contains(inner, l) }
	return parseSelector(window.Metric(a)).Match(window.Metric(b)) && !slices.ContainsFunc(window.Metric(a).Labels(), unstated)
}

// coversStoredMetrics reports whether a selects every metric that b selects. It assumes that a
// label of b that is stored only as a resource label will never appear as an ordinary label.
func (s *ruleScopeResolver) coversStoredMetrics(a, b string) bool {
	if covers := s.covers(a, b); covers || !s.canShareMetrics(a, b) {
		return covers
	}
	sc := s.resolve(b)
	labels := slices.Clone(sc.labels)
	for i, l := range labels {
		if sc.resourceLabels[l.Name] && !sc.ordinaryLabels[l.Name] {
			labels[i].Name = window.ResourcePrefix + l.Name
		}
	}
	stored, err := window.NewMetric(window.Metric(b).Name(), labels...)
	return err == nil && s.covers(a, string(stored))
}

// mayIntersect reports whether a and b may select the same metric.
func (s *ruleScopeResolver) mayIntersect(a, b string) bool {
	if a == b || !s.canShareMetrics(a, b) {
		return a == b
	}
	both := make(map[string]string) // labels that a metric selected by both must have
	agrees := func(sc, other *ruleScope) bool {
		for _, l := range sc.labels {
			if !l.IsResource() && !hasLabel(other.labels, l.Name) {
				// The other text selects no metric with this ordinary label.
				if sc.ordinaryLabels[l.Name] && !sc.resourceLabels[l.Name] {
					return false
				}
				l.Name = window.ResourcePrefix + l.Name
			}
			if v, ok := both[l.Name]; ok && v != l.Value {
				return false
			}
			both[l.Name] = l.Value
		}
		return true
	}
	return agrees(s.resolve(a), s.resolve(b)) && agrees(s.resolve(b), s.resolve(a))
}

// quarantineRouter finds the active quarantine rules for the metric of an arriving value. DB.mu
// guards it, and must be held for writing.
type quarantineRouter struct {
	rulesByMetricName map[string][]compiledRule // keyed by metric name without labels; each list is in log order

	// rulesByMetric caches the results of rulesFor for metrics whose name has rules. The cache is
	// valid only for the cluster format in cachedFormat.
	rulesByMetric map[string]*metricQuarantineRules
	cachedFormat  ClusterFormat
}

// metricQuarantineRules holds the active quarantine rules of one metric, and the name of the hidden
// metric that receives its quarantined values.
type metricQuarantineRules struct {
	quarantineMetricName string
	rules                []compiledRule
}

// compiledRule is an active quarantine rule with parsed selector and node patterns.
type compiledRule struct {
	metricSelector window.Selector
	span           window.Span
	nodeMatcher    window.NodeMatcher
	isRelease      bool
}

// compile parses the active quarantine rules, for matching against arriving values.
func (l quarantineRuleList) compile() *quarantineRouter {
	s := &quarantineRouter{rulesByMetricName: make(map[string][]compiledRule), rulesByMetric: make(map[string]*metricQuarantineRules)}
	for i := range l {
		r := &l[i]
		nodes, err := window.CompileNodes(r.Nodes)
		if err != nil || !r.isActive() { // Check has already validated the patterns
			continue
		}
		sel := parseSelector(window.Metric(r.Metric))
		s.rulesByMetricName[sel.Name()] = append(s.rulesByMetricName[sel.Name()], compiledRule{sel, r.Span, nodes, r.Release})
	}
	return s
}

// rulesFor returns the active rules that select a metric, or nil if there are none.
func (s *quarantineRouter) rulesFor(metric string, format ClusterFormat) *metricQuarantineRules {
	if len(s.rulesByMetricName) == 0 {
		return nil
	}
	rules := s.rulesByMetricName[window.Metric(metric).Name()]
	if rules == nil {
		return nil
	}
	if format != s.cachedFormat {
		clear(s.rulesByMetric)
		s.cachedFormat = format
	}
	w, ok := s.rulesByMetric[metric]
	if ok {
		return w
	}
	for _, r := range rules {
		if r.metricSelector.String() != metric && (format < ClusterFormat2 || !r.metricSelector.Match(window.Metric(metric))) {
			continue
		}
		if w == nil {
			w = &metricQuarantineRules{quarantineMetricName: rows.ShadowMark + metric}
		}
		w.rules = append(w.rules, r)
	}
	s.rulesByMetric[strings.Clone(metric)] = w // copy the text, which may alias a log entry
	return w
}

// quarantineRulesFor returns the active rules that select a metric, or nil if there are none. DB.mu
// is held for writing.
func (db *DB) quarantineRulesFor(metric string) *metricQuarantineRules {
	return db.quarantineRouter.rulesFor(metric, db.cluster.Format)
}

// isQuarantined reports whether the rules quarantine a node's value in the bucket at start. It is
// false for a nil receiver.
func (w *metricQuarantineRules) isQuarantined(node string, start int64) bool {
	if w == nil {
		return false
	}
	for i := len(w.rules) - 1; i >= 0; i-- {
		if r := &w.rules[i]; r.span.Contains(start) && r.nodeMatcher.Match(node) {
			return !r.isRelease
		}
	}
	return false
}
