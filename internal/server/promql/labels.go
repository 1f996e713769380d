package promql

import (
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file maps between stored labels and label names in PromQL.
//
// A name first refers to the metric's own label of that name, as in Prometheus. If there is no such
// label, the name may be an alias:
//
//	instance, node   dmt's node
//	pod              dmt's node, if that is Evaluator.SenderNodeLabel
//	exported_node    a stored label called "node"
//
// One label can therefore have two names. The engine must see only one of them, or sum without
// (instance) would aggregate nothing. Results use Prometheus' name, unless the expression uses the
// other name.

// Labels with a special meaning.
const (
	NameLabel     = "__name__"
	InstanceLabel = "instance"  // means dmt's node, unless the metric has a label "instance"
	NodeLabel     = "node"      // means dmt's node, unless the metric has a label "node"
	NodeIDLabel   = "dmt_node"  // refers to the node even if the metric has instance and node labels
	LeLabel       = "le"        // the upper edge of a bucket in an x_bucket series
	boundLabel    = "dmt_bound" // selects a bound of the certified interval instead of the estimate
	unitLabel     = "unit"      // name of the resource label window.UnitLabel in PromQL
)

// nodePseudoLabel is a placeholder label name for dmt's node, which is not stored as a label.
const nodePseudoLabel = ""

const exportedPrefix = "exported_"

var (
	labelNamePattern = lazy.Regexp(`^[a-zA-Z_][a-zA-Z0-9_]*$`)
	// nodeLabels are the PromQL label names that can refer to dmt's node, in order of preference.
	nodeLabels = []string{InstanceLabel, NodeLabel, NodeIDLabel}
)

// trimResourcePrefix returns a stored label name without the resource label prefix.
func trimResourcePrefix(stored string) string {
	if short, ok := strings.CutPrefix(stored, window.ResourcePrefix); ok && labelNamePattern().MatchString(short) {
		return short
	}
	return stored
}

// prefixIfReservedLabel adds the prefix exported_ to a label name that has a special meaning in
// dmt's PromQL, such as node or le. It returns other names unchanged.
func prefixIfReservedLabel(label string) string {
	switch strings.ReplaceAll(label, exportedPrefix, "") {
	case NodeLabel, LeLabel, boundLabel:
		return exportedPrefix + label
	}
	return label
}

// resolveLabelAlias returns the stored label that an alias stands for. For example, "exported_node"
// gives "node", and "instance" gives nodePseudoLabel. A name that is not an alias is returned
// unchanged.
func resolveLabelAlias(name string) string {
	if slices.Contains(nodeLabels, name) {
		return nodePseudoLabel
	}
	if label, ok := strings.CutPrefix(name, exportedPrefix); ok && prefixIfReservedLabel(label) == name {
		return label
	}
	return name
}

// ShownNames returns the PromQL names of a stored label, with the preferred name first.
func ShownNames(stored string) []string {
	label := trimResourcePrefix(stored)
	switch second := prefixIfReservedLabel(label); {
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
	if name == s.senderNodeLabel {
		return nodePseudoLabel
	}
	return resolveLabelAlias(name)
}

// labelUsage records which label names an expression uses, and where.
type labelUsage struct {
	// groupingLabelNames holds the names listed in the clauses by, without, on and ignoring, and
	// the source labels of label_replace and label_join.
	groupingLabelNames map[string]bool
	// aliasesUsedInSelectors holds the label aliases that appear in the expression's selectors,
	// such as "instance" for dmt's node.
	aliasesUsedInSelectors map[string]bool
	// relabelingCreatesNodeLabel is true if label_replace or label_join creates a label called
	// "node".
	relabelingCreatesNodeLabel bool
	// isGroupedByUnit is true for each selector that is inside an expression with the clause "by
	// (unit)" or "on (unit)".
	isGroupedByUnit map[*parser.VectorSelector]bool
	// aggregations lists those around each selector that combine numbers.
	aggregations map[*parser.VectorSelector][]*parser.AggregateExpr
}

// collectLabelUsage finds the label names that an expression groups by, joins on or relabels. The
// aliases in matchers depend on the metric, so resolveSelector records those later.
func collectLabelUsage(e parser.Expr) labelUsage {
	usage := labelUsage{
		groupingLabelNames:     make(map[string]bool),
		aliasesUsedInSelectors: make(map[string]bool), isGroupedByUnit: make(map[*parser.VectorSelector]bool),
		aggregations: make(map[*parser.VectorSelector][]*parser.AggregateExpr),
	}
	parser.Inspect(e, func(node parser.Node, path []parser.Node) error {
		names, _ := groupingOrSourceLabels(node)
		for _, name := range names {
			usage.groupingLabelNames[name] = true
		}
		if c, ok := node.(*parser.Call); ok && len(names) > 0 && stringLiteralValue(c.Args[1]) == NodeLabel && !slices.Contains(names, NodeLabel) {
			usage.relabelingCreatesNodeLabel = true
		}
		if selector, ok := node.(*parser.VectorSelector); ok {
			usage.isGroupedByUnit[selector] = slices.ContainsFunc(path, func(outer parser.Node) bool {
				names, kept := groupingOrSourceLabels(outer)
				return kept && slices.Contains(names, unitLabel)
			})
			for _, outer := range path {
				if n, ok := outer.(*parser.AggregateExpr); ok && n.Op != parser.COUNT && n.Op != parser.GROUP {
					usage.aggregations[selector] = append(usage.aggregations[selector], n)
				}
			}
		}
		return nil
	})
	return usage
}

var unitLabels = []string{unitLabel, window.PrometheusUnitLabel}

// unitLabelsMergedByEngine returns the unitLabels by which an aggregation outside r does not group.
func (v *evaluation) unitLabelsMergedByEngine(r *sketchQuery) []string {
	return slices.DeleteFunc(slices.Clone(unitLabels), func(label string) bool {
		merges := 0
		for _, n := range v.labelUsage.aggregations[r.selector] {
			if n.Without || !slices.Contains(n.Grouping, label) {
				merges++
			}
		}
		for _, o := range r.labelOperations {
			if o.relabeling == nil && (o.isWithoutClause || !slices.Contains(o.labelNames, label)) {
				merges--
			}
		}
		return merges <= 0
	})
}

// groupingOrSourceLabels returns the label names that an aggregation, a binary operator or a
// relabelling call lists. The second result is false for the clauses "without" and "ignoring".
func groupingOrSourceLabels(node parser.Node) (names []string, kept bool) {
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

// chooseLabelAliases chooses among the aliases of one label, such as "instance" and "node". It
// returns the aliases that the expression mentions, or the first alias if the expression mentions
// none.
func (u labelUsage) chooseLabelAliases(names []string) []string {
	for _, used := range []map[string]bool{u.groupingLabelNames, u.aliasesUsedInSelectors} {
		if some := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !used[name] }); len(some) > 0 {
			return some
		}
	}
	return names[:1]
}

// resultLabelPlan describes how to build the PromQL labels of a sketch query's results.
type resultLabelPlan struct {
	groupBy         []string   // stored names of the labels to group by
	groupLabelNames [][]string // groupLabelNames[i] lists the PromQL names of the label groupBy[i]
	nodeLabelNames  []string   // PromQL names of the node; empty unless results are grouped by node
	metricName      string     // value of __name__, or "" if results have no metric name
	// labelOperationsAfterQuery turn the labels of a storage result into its final labels. They are
	// needed only if the expression calls label_replace or label_join.
	labelOperationsAfterQuery []labelOperation
}

// planResultLabels determines the labels that remain after the aggregations of r.
func (v *evaluation) planResultLabels(r *sketchQuery) resultLabelPlan {
	var plan resultLabelPlan
	for _, label := range r.labelNames {
		// Hide the unit label unless the expression groups by it. Dividing two metrics with
		// different units would otherwise find no matching series.
		if label == unitLabel && r.unitIsResourceLabel && !v.labelUsage.isGroupedByUnit[r.selector] {
			continue
		}
		names := slices.DeleteFunc(ShownNames(label), func(name string) bool { return name != label && r.hasLabel(name) })
		if names = v.labelNamesInResult(r, names); len(names) > 0 {
			plan.groupBy, plan.groupLabelNames = append(plan.groupBy, label), append(plan.groupLabelNames, names)
		}
	}
	plan.nodeLabelNames = v.labelNamesInResult(r, v.nodeLabelNames(r))
	if r.keepsMetricName {
		plan.metricName = r.nameAsWritten
	}
	if r.hasRelabeling() {
		plan.labelOperationsAfterQuery = r.labelOperations
	}
	return plan
}

// nodeLabelNames returns the label names that can stand for dmt's node in the results of r.
func (v *evaluation) nodeLabelNames(r *sketchQuery) []string {
	groupsByNode := slices.ContainsFunc(r.labelOperations, func(s labelOperation) bool { return !s.isWithoutClause && slices.Contains(s.labelNames, NodeLabel) })
	names := slices.Clone(nodeLabels)
	if v.PreferNodeLabel {
		names[0], names[1] = NodeLabel, InstanceLabel
	}
	if v.SenderNodeLabel != "" {
		names = lists.AppendMissing(names, v.SenderNodeLabel)
	}
	if v.SenderNodeLabel == NodeLabel {
		return slices.DeleteFunc(names, r.hasLabel)
	}
	// If another series has a real label "node", that name would be ambiguous. Use it then only if r
	// explicitly groups by it.
	names = slices.DeleteFunc(names, func(name string) bool {
		return r.hasLabel(name) || name == NodeLabel && (v.hasLabelNamedNode || v.labelUsage.relabelingCreatesNodeLabel) && !groupsByNode
	})
	if v.Upstream != nil && slices.Contains(names, NodeLabel) && (v.labelUsage.groupingLabelNames[NodeLabel] || v.labelUsage.aliasesUsedInSelectors[NodeLabel]) {
		v.addInfo("%s has no label node of its own, so node means the instance, unlike in Prometheus", r.nameAsWritten)
	}
	return names
}

// labelNamesInResult takes all names of one label, such as "instance" and "node", and returns the
// names to use in the results of r. It may also record a second name in v.aliasByLabel, for
// addLabelAliases.
func (v *evaluation) labelNamesInResult(r *sketchQuery, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	chosen := v.labelUsage.chooseLabelAliases(slices.Clone(names))
	switch {
	case v.labelUsage.groupingLabelNames[chosen[0]]:
	case v.PreferNodeLabel && chosen[0] == InstanceLabel:
		chosen[0] = names[0]
	case chosen[0] == r.senderNodeLabel && !slices.Contains(nodeLabels, chosen[0]):
		// A matcher on the sender's label does not displace the default name.
		chosen = lists.AppendMissing(chosen, names[0])
	}
	kept := slices.DeleteFunc(chosen, func(name string) bool { return !r.keepsLabel(name, names...) })
	// With an upstream Prometheus, or with a name such as x_bucket, users expect exactly Prometheus'
	// labels. Such results get no alias.
	hasAlias := len(names) > 1 && (names[1] == NodeLabel || names[1] == exportedPrefix+names[0])
	hasDefaultName := slices.Contains(kept, names[0]) && !slices.Contains(kept, NodeIDLabel)
	if hasAlias && hasDefaultName && !v.labelUsage.groupingLabelNames[names[0]] && r.classicSuffix == "" && v.Upstream == nil {
		v.aliasByLabel[names[0]] = names[1]
	}
	return kept
}

// labelsOf builds the PromQL labels of one storage result, from its group-by labels and its node
// name.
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
	return applyLabelOperations(b.Labels(), p.labelOperationsAfterQuery)
}

// addLabelAliases repeats some labels of a result under a second name, such as "node" for
// "instance". Legends and alert texts written for dmt use these names.
func (v *evaluation) addLabelAliases(result *Result) {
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
