package storage

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// scopes compares the sets of metrics that the texts of rulings select. It serves one
// entry. A nil *scopes has the rule before ClusterFormat2: a text is one metric.
//
// A label without the prefix is ambiguous. lat{job="cart"} selects the metric with this
// ordinary label, which lat does not select, and those with the resource label, which it
// does. So the catalogue decides: a label is of the kinds that it has in the stored
// metrics that the text selects, and of either kind if there are none. The catalogue is a
// function of the log, so all members decide alike.
type scopes struct {
	names *catalogue
	known map[string]*scope
}

// scope is a metric text with the kinds of its labels.
type scope struct {
	labels []window.Label
	// The labels without the prefix that some selected metric has as an ordinary label,
	// and as a resource label.
	ordinary, resource map[string]bool
}

// scopes returns the rule of the cluster format in force. DB.mu is held.
func (db *DB) scopes() *scopes {
	if db.cluster.Format < ClusterFormat2 {
		return nil
	}
	return &scopes{names: db.names, known: make(map[string]*scope)}
}

func (s *scopes) of(text string) *scope {
	if sc := s.known[text]; sc != nil {
		return sc
	}
	sc := &scope{labels: window.Metric(text).Labels(), ordinary: make(map[string]bool), resource: make(map[string]bool)}
	for _, m := range s.names.variantsAndShadows(window.Metric(text)) {
		stored := m.text().Labels()
		for _, l := range sc.labels {
			switch {
			case l.IsResource():
			case hasLabel(stored, l.Name):
				sc.ordinary[l.Name] = true
			default:
				sc.resource[l.Name] = true
			}
		}
	}
	s.known[text] = sc
	return sc
}

func hasLabel(labels []window.Label, name string) bool {
	return slices.ContainsFunc(labels, func(l window.Label) bool { return l.Name == name })
}

// mayOverlap reports whether two different texts can select the same metric at all.
func (s *scopes) mayOverlap(a, b string) bool {
	return s != nil && window.Metric(a).Name() == window.Metric(b).Name()
}

// covers reports whether a selects every metric that b can ever select.
func (s *scopes) covers(a, b string) bool {
	if a == b || !s.mayOverlap(a, b) {
		return a == b
	}
	// An empty value requires a label to be absent, which b guarantees only by saying so.
	inner := window.Metric(b).Labels()
	unstated := func(l window.Label) bool { return l.Value == "" && !slices.Contains(inner, l) }
	return selectorOf(window.Metric(a)).Match(window.Metric(b)) && !slices.ContainsFunc(window.Metric(a).Labels(), unstated)
}

// coversStored is covers, given that labels of b which are stored only as resource labels
// stay so.
func (s *scopes) coversStored(a, b string) bool {
	if covers := s.covers(a, b); covers || !s.mayOverlap(a, b) {
		return covers
	}
	sc := s.of(b)
	labels := slices.Clone(sc.labels)
	for i, l := range labels {
		if sc.resource[l.Name] && !sc.ordinary[l.Name] {
			labels[i].Name = window.ResourcePrefix + l.Name
		}
	}
	stored, err := window.NewMetric(window.Metric(b).Name(), labels...)
	return err == nil && s.covers(a, string(stored))
}

// meet reports whether a and b may select the same metric.
func (s *scopes) meet(a, b string) bool {
	if a == b || !s.mayOverlap(a, b) {
		return a == b
	}
	both := make(map[string]string) // the labels that such a metric must have
	agrees := func(sc, other *scope) bool {
		for _, l := range sc.labels {
			if !l.IsResource() && !hasLabel(other.labels, l.Name) {
				// The other text selects no metric with this ordinary label.
				if sc.ordinary[l.Name] && !sc.resource[l.Name] {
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
	return agrees(s.of(a), s.of(b)) && agrees(s.of(b), s.of(a))
}

// shadows finds the rulings in force about the metric of an arriving value. DB.mu guards
// it, and must be held for writing.
type shadows struct {
	rules map[string][]rule // by name without labels, in the order of the log

	// found caches lookups of metrics whose name has rules. It is valid for one format.
	found  map[string]*shadow
	format ClusterFormat
}

// shadow judges the values that arrive for one metric.
type shadow struct {
	name  string
	rules []rule
}

// rule is a ruling in force, compiled.
type rule struct {
	metrics window.Selector
	span    window.Span
	nodes   window.NodeMatcher
	release bool
}

// shadows compiles the rulings in force.
func (l rulings) shadows() *shadows {
	s := &shadows{rules: make(map[string][]rule), found: make(map[string]*shadow)}
	for i := range l {
		r := &l[i]
		nodes, err := window.CompileNodes(r.Nodes)
		if err != nil || !r.inForce() { // Check has refused the error
			continue
		}
		sel := selectorOf(window.Metric(r.Metric))
		s.rules[sel.Name()] = append(s.rules[sel.Name()], rule{sel, r.Span, nodes, r.Release})
	}
	return s
}

// of returns the shadow of a metric, or nil if no ruling in force is about it.
func (s *shadows) of(metric string, format ClusterFormat) *shadow {
	if len(s.rules) == 0 {
		return nil
	}
	rules := s.rules[window.Metric(metric).Name()]
	if rules == nil {
		return nil
	}
	if format != s.format {
		clear(s.found)
		s.format = format
	}
	w, ok := s.found[metric]
	if ok {
		return w
	}
	for _, r := range rules {
		if r.metrics.String() != metric && (format < ClusterFormat2 || !r.metrics.Match(window.Metric(metric))) {
			continue
		}
		if w == nil {
			w = &shadow{name: rows.ShadowMark + metric}
		}
		w.rules = append(w.rules, r)
	}
	s.found[strings.Clone(metric)] = w // the text may alias a log entry
	return w
}

// shadowOf returns the shadow of a metric, or nil if no ruling in force is about it.
// DB.mu is held for writing.
func (db *DB) shadowOf(metric string) *shadow { return db.shadows.of(metric, db.cluster.Format) }

// matches reports whether a value of a node goes to the shadow. There is none for nil.
func (w *shadow) matches(node string, start int64) bool {
	if w == nil {
		return false
	}
	for i := len(w.rules) - 1; i >= 0; i-- {
		if r := &w.rules[i]; r.span.Contains(start) && r.nodes.Match(node) {
			return !r.release
		}
	}
	return false
}
