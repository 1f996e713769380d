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

// This file maps between stored labels and label names in PromQL.
//
// A label that the metric really has always takes precedence, as in Prometheus. Otherwise, instance
// and node both refer to dmt's node, and exported_node refers to a stored label called node. One
// label can therefore have two names. The engine must see only one of them, or without (instance)
// would aggregate nothing. So a result uses Prometheus' name, unless the expression uses the other
// name.

// Labels with a special meaning.
const (
	NameLabel     = "__name__"
	InstanceLabel = "instance"  // refers to the node, unless the metric has its own instance label
	NodeLabel     = "node"      // refers to the node, unless the metric has its own node label
	NodeIDLabel   = "dmt_node"  // refers to the node even if the metric has instance and node labels
	LeLabel       = "le"        // the upper edge of a bucket in an x_bucket series
	boundLabel    = "dmt_bound" // selects a bound of the certified interval instead of the estimate
	unitLabel     = "unit"      // window.UnitLabel without the resource label prefix
)

// nodePseudoLabel represents the node wherever a stored label name is expected.
const nodePseudoLabel = ""

const exportedPrefix = "exported_"

var (
	labelNamePattern = regexp.MustCompile(`^[a-zA-Z_][a-zA-Z0-9_]*$`)
	nodeLabels       = []string{InstanceLabel, NodeLabel, NodeIDLabel} // in order of preference
)

// trimResourcePrefix returns a stored label name without the resource label prefix.
func trimResourcePrefix(stored string) string {
	if short, ok := strings.CutPrefix(stored, window.ResourcePrefix); ok && labelNamePattern.MatchString(short) {
		return short
	}
	return stored
}

// exportedName returns the exported_ alias of a label whose name has a special meaning, such as
// node or le. It returns other names unchanged.
func exportedName(label string) string {
	switch strings.ReplaceAll(label, exportedPrefix, "") {
	case NodeLabel, LeLabel, boundLabel:
		return exportedPrefix + label
	}
	return label
}

// aliasedLabel returns the stored label, or nodePseudoLabel, that name refers to in a metric
// that has no label called name.
func aliasedLabel(name string) string {
	if slices.Contains(nodeLabels, name) {
		return nodePseudoLabel
	}
	if label, ok := strings.CutPrefix(name, exportedPrefix); ok && exportedName(label) == name {
		return label
	}
	return name
}

// ShownNames returns the PromQL names of a stored label, with the preferred name first.
func ShownNames(stored string) []string {
	label := trimResourcePrefix(stored)
	switch second := exportedName(label); {
	case second == label:
		return []string{label}
	case label == LeLabel || label == boundLabel:
		return []string{second}
	default:
		return []string{label, second}
	}
}

// storedName returns the stored label that a PromQL label name refers to, or nodePseudoLabel for
// the node.
func (s *resolvedSelector) storedName(name string) string {
	if s.hasLabel(name) {
		return name
	}
	return aliasedLabel(name)
}

// labelUsage records which label names an expression uses, and where.
type labelUsage struct {
	groupingLabelNames map[string]bool // names in by, without, on or ignoring, and sources of label_replace or label_join
	aliasesInMatchers  map[string]bool // names used in matchers as an alias, for the node or an exported_ label
	createsNodeLabel   bool            // label_replace or label_join creates a label called node
	// isGroupedByUnit marks the selectors that are inside by (unit) or on (unit).
	isGroupedByUnit map[*parser.VectorSelector]bool
}

// collectLabelUsage collects the label lists of an expression. The names in matchers are added
// later, as selectors are resolved.
func collectLabelUsage(e parser.Expr) labelUsage {
	m := labelUsage{groupingLabelNames: make(map[string]bool), aliasesInMatchers: make(map[string]bool), isGroupedByUnit: make(map[*parser.VectorSelector]bool)}
	parser.Inspect(e, func(node parser.Node, path []parser.Node) error {
		names, _ := listedLabels(node)
		for _, name := range names {
			m.groupingLabelNames[name] = true
		}
		if c, ok := node.(*parser.Call); ok && len(names) > 0 && stringLiteralValue(c.Args[1]) == NodeLabel && !slices.Contains(names, NodeLabel) {
			m.createsNodeLabel = true
		}
		if of, ok := node.(*parser.VectorSelector); ok {
			m.isGroupedByUnit[of] = slices.ContainsFunc(path, func(outer parser.Node) bool {
				names, kept := listedLabels(outer)
				return kept && slices.Contains(names, unitLabel)
			})
		}
		return nil
	})
	return m
}

// listedLabels returns the labels listed in a syntax tree node. kept is false if the list excludes
// labels, as without and ignoring do.
func listedLabels(node parser.Node) (names []string, kept bool) {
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

// chooseLabelAliases takes the alternative names of one label, and returns the names that the expression
// uses, or else the preferred name.
func (m labelUsage) chooseLabelAliases(names []string) []string {
	for _, used := range []map[string]bool{m.groupingLabelNames, m.aliasesInMatchers} {
		if some := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !used[name] }); len(some) > 0 {
			return some
		}
	}
	return names[:1]
}

// resultLabelPlan describes how to build the PromQL labels of a sketch query's results.
type resultLabelPlan struct {
	groupBy         []string    // stored names of the labels to group by
	groupLabelNames [][]string  // PromQL names for each entry of groupBy
	nodeLabelNames  []string    // PromQL names of the node; empty unless results are grouped by node
	metricName      string      // value of __name__, or "" if results have no metric name
	remainingSteps  []labelStep // steps still to apply to each result; nil if groupBy already covers them
}

// planResultLabels determines the labels that remain after the aggregations of r.
func (v *evaluation) planResultLabels(r *sketchQuery) resultLabelPlan {
	var c resultLabelPlan
	for _, label := range r.labelNames {
		// Hide the unit label by default. Otherwise the rates of two metrics with different units
		// could not be divided.
		if label == unitLabel && r.unitIsResourceLabel && !v.labelUsage.isGroupedByUnit[r.selector] {
			continue
		}
		names := slices.DeleteFunc(ShownNames(label), func(name string) bool { return name != label && r.hasLabel(name) })
		if names = v.namesKeptInResult(r, names); len(names) > 0 {
			c.groupBy, c.groupLabelNames = append(c.groupBy, label), append(c.groupLabelNames, names)
		}
	}
	c.nodeLabelNames = v.namesKeptInResult(r, v.nodeLabelNames(r))
	if r.keepsMetricName {
		c.metricName = r.nameAsWritten
	}
	if r.hasRelabeling() {
		c.remainingSteps = r.labelSteps
	}
	return c
}

// nodeLabelNames returns the label names that may refer to the node in the results of r. If other
// series in the expression have a real label called node, that name refers to their label, as in
// ignoring (node), unless r itself groups by it.
func (v *evaluation) nodeLabelNames(r *sketchQuery) []string {
	groupsByNode := slices.ContainsFunc(r.labelSteps, func(s labelStep) bool { return !s.isWithout && slices.Contains(s.labelNames, NodeLabel) })
	names := slices.DeleteFunc(slices.Clone(nodeLabels), func(name string) bool {
		return r.hasLabel(name) || name == NodeLabel && (v.hasRealNodeLabel || v.labelUsage.createsNodeLabel) && !groupsByNode
	})
	if v.Upstream != nil && slices.Contains(names, NodeLabel) && (v.labelUsage.groupingLabelNames[NodeLabel] || v.labelUsage.aliasesInMatchers[NodeLabel]) {
		v.addInfo("%s has no label node of its own, so node means the instance, unlike in Prometheus", r.nameAsWritten)
	}
	return names
}

// namesKeptInResult takes the alternative names of one label, and returns the names that appear in the
// results of r.
func (v *evaluation) namesKeptInResult(r *sketchQuery, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	kept := slices.DeleteFunc(v.labelUsage.chooseLabelAliases(slices.Clone(names)), func(name string) bool { return !r.keepsLabel(name, names...) })
	if len(names) > 1 && names[1] != NodeIDLabel && slices.Equal(kept, names[:1]) && !v.labelUsage.groupingLabelNames[names[0]] && r.classicSuffix == "" && v.Upstream == nil {
		v.aliasByLabel[names[0]] = names[1]
	}
	return kept
}

// labelsOf returns the labels of a result.
func (c resultLabelPlan) labelsOf(group []window.Label, node string) labels.Labels {
	b := labels.NewScratchBuilder(len(group) + len(c.nodeLabelNames))
	for i, l := range group {
		for _, name := range c.groupLabelNames[i] {
			if l.Value != "" {
				b.Add(name, l.Value)
			}
		}
	}
	for _, name := range c.nodeLabelNames {
		b.Add(name, node)
	}
	if c.metricName != "" {
		b.Add(NameLabel, c.metricName)
	}
	b.Sort()
	return applyLabelSteps(b.Labels(), c.remainingSteps)
}

// addAliases adds the alternative names of labels to a result, such as node for instance, because
// legends and alert texts written for dmt use them. No aliases are recorded where Prometheus' exact
// labels are expected: with an upstream, or for a name with a classic histogram suffix.
func (v *evaluation) addAliases(result *Result) {
	if len(v.aliasByLabel) == 0 {
		return
	}
	add := func(l *labels.Labels) {
		b := labels.NewBuilder(*l)
		for name, alias := range v.aliasByLabel {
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
