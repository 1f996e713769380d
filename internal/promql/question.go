package promql

import (
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// window reads a selector with a window.
func (v *evaluation) window(s selector, perSecond bool) (*merged, error) {
	if v.selectors++; v.selectors > maxSelectors {
		return nil, bad("more than %d selectors in one expression", maxSelectors)
	}
	if s.name == "" {
		return nil, bad("%s names no metric: write latency_us{..}", s)
	}
	base := int64(v.clock.Tiers.Base())
	m := &merged{node: NodeLabel, factor: 1, perSecond: perSecond, offset: s.offset.Milliseconds()}
	m.window = (int64(math.Ceil(s.window.Seconds())) + base - 1) / base * base
	t, err := v.resolve(s.name)
	if m.nothing = t.name == ""; err != nil || m.nothing {
		return m, err
	}
	scope := Scope{Name: t.name, Span: v.near(v.span(m))}
	if t.units != nil {
		scope.Labels = []Condition{UnitIn(t.units...)}
	}
	if m.labels, err = v.resultLabels(scope); err != nil {
		return nil, err
	}
	m.part = partOfSuffix[t.suffix]
	if t.suffix == "_bucket" {
		m.labels = append(m.labels, LeLabel)
	}
	var text strings.Builder
	text.WriteString(t.name + "{")
	for _, c := range scope.Labels {
		text.WriteString(c.label + c.op + `"` + escaper.Replace(c.value) + `",`)
	}
	for _, c := range s.matchers {
		label := c.label
		if label == InstanceLabel && !slices.Contains(m.labels, InstanceLabel) {
			label = NodeLabel
		}
		switch label {
		case LeLabel:
			err = m.upTo(c)
		case boundLabel:
			err = m.bounded(c)
		case NodeLabel:
			err = v.nodes(m, c, scope)
		case NameLabel:
			err = bad("a question is about one metric: write %s without %s", s.name, NameLabel)
		default:
			if !labelForm.MatchString(c.label) { // no metric has it, so that its value is empty
				m.nothing = m.nothing || !c.match("")
				continue
			}
			text.WriteString(own(c.label) + c.op + `"` + escaper.Replace(c.value) + `",`)
		}
		if err != nil {
			return nil, err
		}
	}
	m.query.Metric = window.Metric(text.String() + "*}")
	return m, nil
}

var escaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// span returns the time that the windows of m cover before they are widened.
func (v *evaluation) span(m *merged) window.Span {
	ends := v.ends(m)
	if len(ends) == 0 {
		return window.Span{}
	}
	return window.Span{From: ends[0] - m.window, To: ends[len(ends)-1]}
}

// near returns a span with a margin for windows that are widened to whole buckets.
func (v *evaluation) near(span window.Span) window.Span {
	margin := int64(max(window.Day, v.clock.Tiers[len(v.clock.Tiers)-1].Width))
	return window.Span{From: span.From - margin, To: span.To + margin}
}

// resultLabels returns the names of the labels that results of a scope have before any
// aggregation. The unit is among them only if the expression groups by it: otherwise
// the rates of two metrics with different units could not be divided.
func (v *evaluation) resultLabels(scope Scope) ([]string, error) {
	stored, err := v.source.LabelNames(v.ctx, scope)
	if err != nil {
		return nil, err
	}
	names := []string{NodeLabel}
	for _, name := range stored {
		if name != window.UnitLabel || v.byUnit {
			names = append(names, ShownLabel(name))
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// groupBy notes a grouping that encloses the selectors evaluated until restore is called.
func (v *evaluation) groupBy(g *grouping) (restore func()) {
	before := v.byUnit
	v.byUnit = before || g != nil && !g.without && g.keeps(unitLabel)
	return func() { v.byUnit = before }
}

// upTo reads le="0.5".
func (m *merged) upTo(c matcher) error {
	x, err := window.ParseThreshold(strings.ToLower(strings.TrimPrefix(c.value, "+")))
	switch {
	case !slices.Contains(m.labels, LeLabel):
		return bad("%s is a label of .._bucket only; histogram_fraction counts between any two values", LeLabel)
	case c.op != "=" || err != nil:
		return bad("%s%s%q is not supported: write %s=\"0.5\" with any number", LeLabel, c.op, c.value, LeLabel)
	}
	m.labels = slices.DeleteFunc(m.labels, func(l string) bool { return l == LeLabel })
	if m.part, m.most = atMost, x; x.Infinite() > 0 {
		m.part = count
	}
	return nil
}

// bounded reads dmt_bound="lower".
func (m *merged) bounded(c matcher) error {
	at := slices.Index([]string{"lower", "value", "upper"}, c.value)
	if at < 0 || c.op != "=" {
		return bad("%s%s%q: write %s=\"lower\" or \"upper\"", boundLabel, c.op, c.value, boundLabel)
	}
	m.bound = at - 1
	return nil
}
