package promql

import (
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/window"
)

// This file decides the names of labels in PromQL.
//
// A label that the metric has itself always wins, as in Prometheus. Otherwise instance and node
// both mean the node, and exported_node means the metric's label node. So one label may have
// two names. The engine must see only one, or without (instance) would aggregate nothing. A
// result therefore has the name that Prometheus uses, unless the expression uses the other.

// Labels with a special meaning.
const (
	NameLabel     = "__name__"
	InstanceLabel = "instance"  // the node, unless the metric has such a label
	NodeLabel     = "node"      // likewise
	NodeIDLabel   = "dmt_node"  // the node, for a metric that has both
	LeLabel       = "le"        // the upper edge of a bucket of x_bucket
	boundLabel    = "dmt_bound" // selects an end of the certain interval instead of the estimate
	unitLabel     = "unit"      // the short name of window.UnitLabel
)

// nodeID stands for the node where the name of a stored label is expected.
const nodeID = ""

const exported = "exported_"

var (
	labelForm  = regexp.MustCompile(`^[a-zA-Z_][a-zA-Z0-9_]*$`)
	nodeLabels = []string{InstanceLabel, NodeLabel, NodeIDLabel} // by preference
)

// shortName returns the name of a stored label without the prefix of resource labels.
func shortName(stored string) string {
	if short, ok := strings.CutPrefix(stored, window.ResourcePrefix); ok && labelForm.MatchString(short) {
		return short
	}
	return stored
}

// exportedName returns the second name of a label such as node or le, and others unchanged.
func exportedName(label string) string {
	switch strings.ReplaceAll(label, exported, "") {
	case NodeLabel, LeLabel, boundLabel:
		return exported + label
	}
	return label
}

// otherMeaning returns the stored label, or nodeID, that a name stands for in a metric without
// a label of that name.
func otherMeaning(name string) string {
	if slices.Contains(nodeLabels, name) {
		return nodeID
	}
	if label, ok := strings.CutPrefix(name, exported); ok && exportedName(label) == name {
		return label
	}
	return name
}

// ShownNames returns the names of a stored label in PromQL, the preferred one first.
func ShownNames(stored string) []string {
	label := shortName(stored)
	switch second := exportedName(label); {
	case second == label:
		return []string{label}
	case label == LeLabel || label == boundLabel:
		return []string{second}
	default:
		return []string{label, second}
	}
}

// storedName returns the stored label that a name in an expression stands for, or nodeID.
func (s *selection) storedName(name string) string {
	if s.has(name) {
		return name
	}
	return otherMeaning(name)
}

// mentions holds the label names that an expression uses.
type mentions struct {
	listed    map[string]bool // in by, without, on and ignoring, or as the source of a new label
	matched   map[string]bool // in matchers, as a name that the metric does not have itself
	makesNode bool            // label_replace or label_join sets the label node
	// byUnit has the selectors within by (unit) or on (unit).
	byUnit map[*parser.VectorSelector]bool
}

// mentionsOf collects the lists of an expression. Matchers are added as selectors are resolved.
func mentionsOf(e parser.Expr) mentions {
	m := mentions{listed: make(map[string]bool), matched: make(map[string]bool), byUnit: make(map[*parser.VectorSelector]bool)}
	parser.Inspect(e, func(node parser.Node, path []parser.Node) error {
		names, _ := labelList(node)
		for _, name := range names {
			m.listed[name] = true
		}
		if c, ok := node.(*parser.Call); ok && len(names) > 0 && stringOf(c.Args[1]) == NodeLabel && !slices.Contains(names, NodeLabel) {
			m.makesNode = true
		}
		if of, ok := node.(*parser.VectorSelector); ok {
			m.byUnit[of] = slices.ContainsFunc(path, func(outer parser.Node) bool {
				names, kept := labelList(outer)
				return kept && slices.Contains(names, unitLabel)
			})
		}
		return nil
	})
	return m
}

// labelList returns the labels that a node names, and whether it uses rather than drops them.
func labelList(node parser.Node) (names []string, kept bool) {
	switch n := node.(type) {
	case *parser.AggregateExpr:
		return n.Grouping, !n.Without
	case *parser.BinaryExpr:
		if n.VectorMatching != nil {
			return n.VectorMatching.MatchingLabels, n.VectorMatching.On
		}
	case *parser.Call:
		return sourceLabels(n), true
	}
	return nil, false
}

// choose returns those of the names of one label that results have.
func (m mentions) choose(names []string) []string {
	for _, used := range []map[string]bool{m.listed, m.matched} {
		if some := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !used[name] }); len(some) > 0 {
			return some
		}
	}
	return names[:1]
}

// columns are the labels of the results of a read.
type columns struct {
	groupBy []string    // stored names
	names   [][]string  // in PromQL, for each of groupBy
	node    []string    // names of the node in PromQL; none unless results are by node
	name    string      // the metric name, if results have it
	steps   []labelStep // that remain to be applied; nil if choosing the columns has done that
}

// columnsOf returns the labels that remain after the groupings of r.
func (v *evaluation) columnsOf(r *read) columns {
	var c columns
	for _, label := range r.labelNames {
		// Without this, the rates of two metrics with different units could not be divided.
		if label == unitLabel && r.onlyResourceUnit && !v.mentions.byUnit[r.selector] {
			continue
		}
		names := slices.DeleteFunc(ShownNames(label), func(name string) bool { return name != label && r.has(name) })
		if names = v.keptNames(r, names); len(names) > 0 {
			c.groupBy, c.names = append(c.groupBy, label), append(c.names, names)
		}
	}
	c.node = v.keptNames(r, v.nodeNames(r))
	if r.withName {
		c.name = r.written
	}
	if r.relabels() {
		c.steps = r.steps
	}
	return c
}

// nodeNames returns the names by which an expression may refer to the node in the results of r.
// Beside series that have a label node of their own, that name means theirs, as in
// ignoring (node), unless r itself groups by it.
func (v *evaluation) nodeNames(r *read) []string {
	groupsByNode := slices.ContainsFunc(r.steps, func(s labelStep) bool { return !s.without && slices.Contains(s.names, NodeLabel) })
	names := slices.DeleteFunc(slices.Clone(nodeLabels), func(name string) bool {
		return r.has(name) || name == NodeLabel && (v.hasOwnNode || v.mentions.makesNode) && !groupsByNode
	})
	if v.Upstream != nil && slices.Contains(names, NodeLabel) && (v.mentions.listed[NodeLabel] || v.mentions.matched[NodeLabel]) {
		v.inform("%s has no label node of its own, so node means the instance, unlike in Prometheus", r.written)
	}
	return names
}

// keptNames returns the names under which the results of r have a label.
func (v *evaluation) keptNames(r *read, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	kept := slices.DeleteFunc(v.mentions.choose(slices.Clone(names)), func(name string) bool { return !r.keeps(name, names...) })
	if len(names) > 1 && names[1] != NodeIDLabel && slices.Equal(kept, names[:1]) && !v.mentions.listed[names[0]] && r.suffix == "" && v.Upstream == nil {
		v.aliases[names[0]] = names[1]
	}
	return kept
}

// labelsOf returns the labels of a result.
func (c columns) labelsOf(group []window.Label, node string) labels.Labels {
	b := labels.NewScratchBuilder(len(group) + len(c.node))
	for i, l := range group {
		for _, name := range c.names[i] {
			if l.Value != "" {
				b.Add(name, l.Value)
			}
		}
	}
	for _, name := range c.node {
		b.Add(name, node)
	}
	if c.name != "" {
		b.Add(NameLabel, c.name)
	}
	b.Sort()
	return relabel(b.Labels(), c.steps)
}

// addAliases gives the labels of a result their second names too, which the legends and alert
// texts that were written for dmt use. This is left out where Prometheus' labels are expected:
// with an upstream, and for names with the suffix of a classic histogram.
func (v *evaluation) addAliases(result *Result) {
	if len(v.aliases) == 0 {
		return
	}
	add := func(l *labels.Labels) {
		b := labels.NewBuilder(*l)
		for name, alias := range v.aliases {
			if !l.Has(alias) {
				b.Set(alias, l.Get(name))
			}
		}
		*l = b.Labels()
	}
	switch value := result.Value.(type) {
	case prom.Vector:
		for i := range value {
			add(&value[i].Metric)
		}
	case prom.Matrix:
		for i := range value {
			add(&value[i].Metric)
		}
	}
	for i := range result.HeatMaps {
		add(&result.HeatMaps[i].Labels)
	}
}
