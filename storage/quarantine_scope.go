package storage

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// ruleScopeResolver compares quarantine rules by the metrics that they select. It is valid for one
// log entry. It is nil before ClusterFormat2, where a rule selects exactly one metric.
//
// The comparison needs the catalogue, because a rule's labels are ambiguous. In lat{job="cart"},
// job may be an ordinary label or a resource label. A rule for plain lat includes that metric only
// if job is a resource label. So the resolver looks up how the stored metrics use the label. If
// there are none, it allows for both uses. The catalogue depends only on the log, so all members
// agree.
type ruleScopeResolver struct {
	catalogue    *catalogue
	scopesByText map[string]*ruleScope
}

// ruleScope describes the metrics that a quarantine rule selects. It holds the rule's labels, and
// records whether each is stored as an ordinary label or as a resource label.
type ruleScope struct {
	labels []window.Label
	// These two sets classify the rule's label names. A name is in ordinaryLabels if any selected
	// metric has it as an ordinary label, and likewise for resourceLabels. A name can be in both.
	ordinaryLabels, resourceLabels map[string]bool
}

func (s *ruleScopeResolver) resolve(text string) *ruleScope {
	if sc := s.scopesByText[text]; sc != nil {
		return sc
	}
	sc := &ruleScope{labels: window.Metric(text).Labels(), ordinaryLabels: make(map[string]bool), resourceLabels: make(map[string]bool)}
	for _, m := range s.catalogue.metricsAndShadows(window.Metric(text)) {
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

// canShareMetrics is a quick test of whether the selectors of two different quarantine rules may
// select the same metric. That requires ClusterFormat2 and the same metric name.
func (s *ruleScopeResolver) canShareMetrics(a, b string) bool {
	return s != nil && window.Metric(a).Name() == window.Metric(b).Name()
}

// covers reports whether every metric that can match selector b also matches selector a.
func (s *ruleScopeResolver) covers(a, b string) bool {
	if a == b || !s.canShareMetrics(a, b) {
		return a == b
	}
	// An empty label value, such as job="", means that the label must be absent. If selector a has
	// such a label, selector b must have it too.
	inner := window.Metric(b).Labels()
	unstated := func(l window.Label) bool { return l.Value == "" && !slices.Contains(inner, l) }
	return parseSelector(window.Metric(a)).Match(window.Metric(b)) && !slices.ContainsFunc(window.Metric(a).Labels(), unstated)
}

// selectsAllStoredMetricsOf reports whether every stored metric that matches selector b also
// matches selector a. A label that is so far stored only as a resource label is assumed to stay
// one.
func (s *ruleScopeResolver) selectsAllStoredMetricsOf(a, b string) bool {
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

// mayIntersect reports whether some metric may match both of the selectors a and b.
func (s *ruleScopeResolver) mayIntersect(a, b string) bool {
	if a == b || !s.canShareMetrics(a, b) {
		return a == b
	}
	both := make(map[string]string) // labels that a metric needs to match both a and b
	agrees := func(sc, other *ruleScope) bool {
		for _, l := range sc.labels {
			if !l.IsResource() && !hasLabel(other.labels, l.Name) {
				// Only one of the selectors names this label. Both can match a metric only if the
				// label is a resource label.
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

// quarantineRuleIndex finds the active quarantine rules for the metric of an arriving value.
// Lookups update a cache, so they need DB.mu held for writing.
type quarantineRuleIndex struct {
	rulesByMetricName map[string][]compiledRule // keyed by metric name without labels; each list is in log order

	// cachedRulesByMetric caches the results of rulesFor for metrics whose name has rules. The
	// cache is valid only for the cluster format in clusterFormatOfCache.
	cachedRulesByMetric  map[string]*metricQuarantineRules
	clusterFormatOfCache ClusterFormat
}

// metricQuarantineRules holds the active quarantine rules of one metric. Quarantined values are
// stored in a hidden metric, whose name is kept here too.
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
func (l quarantineRuleList) compile() *quarantineRuleIndex {
	s := &quarantineRuleIndex{rulesByMetricName: make(map[string][]compiledRule), cachedRulesByMetric: make(map[string]*metricQuarantineRules)}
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
func (s *quarantineRuleIndex) rulesFor(metric string, format ClusterFormat) *metricQuarantineRules {
	if len(s.rulesByMetricName) == 0 {
		return nil
	}
	rules := s.rulesByMetricName[window.Metric(metric).Name()]
	if rules == nil {
		return nil
	}
	if format != s.clusterFormatOfCache {
		clear(s.cachedRulesByMetric)
		s.clusterFormatOfCache = format
	}
	w, ok := s.cachedRulesByMetric[metric]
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
	s.cachedRulesByMetric[strings.Clone(metric)] = w // copy the metric string, which may point into a log entry
	return w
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
