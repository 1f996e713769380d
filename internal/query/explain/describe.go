package explain

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// partition holds the merged values of the series that the same causes select. If the query weights nodes,
// it keeps them apart too.
type partition struct {
	*table
	parts [2]map[partKey]*sketch.Sketch
}

type partKey struct {
	causes uint // bit i is set if cause i selects the series
	node   int32
}

func (t *table) mergeByCauses(causes []candidate) (*partition, error) {
	p := &partition{table: t}
	var acc *sketch.Accumulator
	for w := range p.parts {
		sketches := make(map[partKey][][]byte)
		for _, s := range t.series {
			var key partKey
			for i := range causes {
				if causes[i].selects(s) {
					key.causes |= 1 << i
				}
			}
			if t.query.Weighs() {
				key.node = s.values[nodeColumn]
			}
			if s.in[w].sketch != nil {
				sketches[key] = append(sketches[key], s.in[w].sketch)
			}
		}
		p.parts[w] = make(map[partKey]*sketch.Sketch)
		for key, list := range sketches {
			h, err := sketch.ReadHeader(list[0])
			if err == nil && acc == nil {
				acc = sketch.NewAccumulator(h.Precision)
			}
			for i := 0; i < len(list) && err == nil; i++ {
				err = acc.MergeBinary(list[i])
			}
			if err != nil {
				return nil, fmt.Errorf("merge the sketches of a window: %w", err)
			}
			p.parts[w][key] = acc.Sketch()
			acc.Reset(h.Precision)
		}
	}
	return p, nil
}

// describe merges the parts whose causes meet a condition. The results equal those of a query of their series.
func (p *partition) describe(includes func(causes uint) bool) (_ window.Comparison, pooled [2]*sketch.Sketch) {
	var portions [2]window.Portion
	for w, parts := range p.parts {
		byNode, total := make(map[int32]*sketch.Sketch), uint64(0)
		pooled[w] = new(sketch.Sketch)
		for key, part := range parts {
			total += part.Count()
			if includes(key.causes) {
				if byNode[key.node] == nil {
					byNode[key.node] = new(sketch.Sketch)
				}
				byNode[key.node].Merge(part)
				pooled[w].Merge(part)
			}
		}
		r := window.Result{Estimates: []window.QuantileEstimate{{Estimate: sketch.Estimate{Empty: true}}}}
		if len(byNode) > 0 && p.query.Weighs() {
			p.query.Weigh(&r, pooled[w].Precision(), make([]string, len(byNode)), slices.Collect(maps.Values(byNode)))
		} else if len(byNode) > 0 {
			p.query.Describe(&r, pooled[w])
		}
		portions[w] = window.Portion{Count: r.Count, Share: float64(r.Count) / float64(max(1, total)), Quantile: r.Estimates[0].Estimate}
	}
	return window.Comparison{Base: portions[base], Current: portions[current]}, pooled
}

// describeCauses sets the causes and the remainder of e.
func (t *table) describeCauses(e *window.Explanation, causes []candidate) error {
	p, err := t.mergeByCauses(causes)
	if err != nil {
		return err
	}
	e.Remainder, _ = p.describe(func(causes uint) bool { return causes == 0 })
	for i, c := range causes {
		cause := window.Cause{Change: c.change, Aliases: t.aliasesOf(c)}
		for _, condition := range c.conditions {
			l := t.labelOf(condition)
			if condition.column == nodeColumn {
				cause.Node = l.Value
			} else {
				cause.Labels = append(cause.Labels, l)
			}
		}
		slices.SortFunc(cause.Labels, func(a, b window.Label) int { return strings.Compare(a.Name, b.Name) })
		cause.BaseMetric, cause.Metric = narrow(e.Base.Metric, cause.Labels), narrow(e.Current.Metric, cause.Labels)
		cause.Selected, _ = p.describe(func(causes uint) bool { return causes&(1<<i) != 0 })
		cause.Others, _ = p.describe(func(causes uint) bool { return causes&(1<<i) == 0 })
		e.Causes = append(e.Causes, cause)
	}
	return nil
}

func (t *table) labelOf(c condition) window.Label {
	return window.Label{Name: t.columns[c.column].name, Value: t.columns[c.column].values[c.value]}
}

// aliasesOf returns the other labels that select the same series as c.
func (t *table) aliasesOf(c candidate) (aliases []window.Label) {
	member := t.series[slices.IndexFunc(t.series, c.selects)]
	for column := nodeColumn + 1; column < len(t.columns); column++ {
		alias := condition{column, member.values[column]}
		differs := func(s *series) bool { return (s.values[column] == alias.value) != c.selects(s) }
		if !slices.Contains(c.conditions, alias) && !slices.ContainsFunc(t.series, differs) {
			aliases = append(aliases, t.labelOf(alias))
		}
	}
	return aliases
}

// narrow adds conditions to a selector.
func narrow(selector window.Metric, labels []window.Label) window.Metric {
	sel, err := window.ParseSelector(string(selector))
	if err != nil || len(labels) == 0 {
		return selector
	}
	conditions := lists.Map(sel.Conditions(), window.Condition.String)
	metric, isExact := sel.Metric()
	if isExact {
		for _, l := range metric.Labels() {
			conditions = append(conditions, fmt.Sprintf("%s=%q", l.Name, l.Value))
		}
	}
	for _, l := range labels {
		// The metrics of an exact selector differ only in resource labels. It needs their prefix to require absence.
		if isExact && l.Value == "" && !l.IsResource() {
			l.Name = window.ResourcePrefix + l.Name
		}
		conditions = append(conditions, fmt.Sprintf("%s=%q", l.Name, l.Value))
	}
	if !isExact {
		conditions = append(conditions, "*")
	}
	text := sel.Name() + "{" + strings.Join(conditions, ",") + "}"
	if narrowed, err := window.ParseSelector(text); err == nil {
		text = narrowed.String()
	}
	return window.Metric(text)
}
