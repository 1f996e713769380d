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
// A label that the metric really has always takes precedence, as in Prometheus. Otherwise,
// "instance" and "node" both refer to dmt's node, and "exported_node" refers to a stored label
// called "node". One label can therefore have two names. The engine must see only one of them, or
// sum without (instance) would aggregate nothing. So a result uses Prometheus' name, unless the
// expression uses the other name.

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

// aliasedLabel resolves a PromQL label name for a metric that has no label of that name. It returns
// nodePseudoLabel for an alias of the node, the original label for an exported_ alias, and
// otherwise name itself.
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
	// groupingLabelNames holds the names listed in the clauses by, without, on and ignoring, and
	// the source labels of label_replace and label_join.
	groupingLabelNames map[string]bool
	// aliasesInMatchers holds the names that matchers use as an alias, either for the node or with
	// the prefix exported_.
	aliasesInMatchers map[string]bool
	// createsNodeLabel is true if label_replace or label_join creates a label called "node".
	createsNodeLabel bool
	// isGroupedByUnit marks the selectors that are inside by (unit) or on (unit).
	isGroupedByUnit map[*parser.VectorSelector]bool
}

// collectLabelUsage collects the label lists of an expression. The names in matchers are added
// later, as selectors are resolved.
func collectLabelUsage(e parser.Expr) labelUsage {
	usage := labelUsage{groupingLabelNames: make(map[string]bool), aliasesInMatchers: make(map[string]bool), isGroupedByUnit: make(map[*parser.VectorSelector]bool)}
	parser.Inspect(e, func(node parser.Node, path []parser.Node) error {
		names, _ := listedLabels(node)
		for _, name := range names {
			usage.groupingLabelNames[name] = true
		}
		if c, ok := node.(*parser.Call); ok && len(names) > 0 && stringLiteralValue(c.Args[1]) == NodeLabel && !slices.Contains(names, NodeLabel) {
			usage.createsNodeLabel = true
		}
		if selector, ok := node.(*parser.VectorSelector); ok {
			usage.isGroupedByUnit[selector] = slices.ContainsFunc(path, func(outer parser.Node) bool {
				names, kept := listedLabels(outer)
				return kept && slices.Contains(names, unitLabel)
			})
		}
		return nil
	})
	return usage
}

// listedLabels returns the labels listed in a syntax tree node. kept is false if the list excludes
// labels, as the clauses "without" and "ignoring" do.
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

// chooseLabelAliases takes the alternative names of one label. It returns the names that the
// expression uses, or the first name if the expression uses none.
func (u labelUsage) chooseLabelAliases(names []string) []string {
	for _, used := range []map[string]bool{u.groupingLabelNames, u.aliasesInMatchers} {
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
	remainingSteps  []labelStep // operations to apply to each result's labels; nil if groupBy is sufficient
}

// planResultLabels determines the labels that remain after the aggregations of r.
func (v *evaluation) planResultLabels(r *sketchQuery) resultLabelPlan {
	var plan resultLabelPlan
	for _, label := range r.labelNames {
		// Hide the unit label by default. Otherwise the rates of two metrics with different units
		// could not be divided.
		if label == unitLabel && r.unitIsResourceLabel && !v.labelUsage.isGroupedByUnit[r.selector] {
			continue
		}
		names := slices.DeleteFunc(ShownNames(label), func(name string) bool { return name != label && r.hasLabel(name) })
		if names = v.namesKeptInResult(r, names); len(names) > 0 {
			plan.groupBy, plan.groupLabelNames = append(plan.groupBy, label), append(plan.groupLabelNames, names)
		}
	}
	plan.nodeLabelNames = v.namesKeptInResult(r, v.nodeLabelNames(r))
	if r.keepsMetricName {
		plan.metricName = r.nameAsWritten
	}
	if r.hasRelabeling() {
		plan.remainingSteps = r.labelSteps
	}
	return plan
}

// nodeLabelNames returns the label names that may refer to dmt's node in the results of r. The name
// "node" is left out if other series in the expression have a real label of that name, unless r
// itself groups by "node".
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

// namesKeptInResult takes the alternative names of one label, and returns the names that appear in
// the results of r. If only the preferred name appears, it may record the second name for
// addAliases.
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
func (p resultLabelPlan) labelsOf(group []window.Label, node string) labels.Labels {
	b := labels.NewScratchBuilder(len(group) + len(p.nodeLabelNames))
	for i, l := range group {
		for _, name := range p.groupLabelNames[i] {
			if l.Value != "" {
				b.Add(name, l.Value)
			}
		}
	}
	for _, name := range p.nodeLabelNames {
		b.Add(name, node)
	}
	if p.metricName != "" {
		b.Add(NameLabel, p.metricName)
	}
	b.Sort()
	return applyLabelSteps(b.Labels(), p.remainingSteps)
}

// addAliases adds the alternative names of labels to a result, such as "node" for "instance",
// because legends and alert texts written for dmt use them. It adds none where Prometheus' exact
// labels are expected: with an upstream Prometheus, or for a metric name with a suffix such as
// _bucket.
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
