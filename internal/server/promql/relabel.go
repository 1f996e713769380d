package promql

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file handles label_replace and label_join inside histogram_quantile and similar functions.
// The engine cannot apply them there, because the enclosing sum must merge sketches. So the storage
// query groups by the source labels, and merges the sketches that end up with the same labels.

// errNodesCollide reports that relabelling gave the same labels to results from different nodes.
// Storage cannot merge these results, because it merges either all nodes or none.
var errNodesCollide = errors.New("several series get the same labels; dmt cannot merge them by a label that is derived from the node, so group by instance")

// relabeling is a call of label_replace or label_join.
type relabeling struct {
	targetLabel            string
	sourceLabels           []string
	replacementOrSeparator string         // the replacement of label_replace, or the separator of label_join
	pattern                *regexp.Regexp // the regular expression of label_replace; nil for label_join
}

// parseRelabeling parses a label_replace or label_join call. It returns nil if the call is invalid,
// involves le, or sets the metric name.
func parseRelabeling(c *parser.Call) *relabeling {
	l := compileRelabeling(c)
	if l == nil || l.targetLabel == "" || l.targetLabel == LeLabel || l.targetLabel == NameLabel || slices.Contains(l.sourceLabels, LeLabel) {
		return nil
	}
	return l
}

// compileRelabeling is parseRelabeling for any labels. It returns nil only for an invalid pattern.
func compileRelabeling(c *parser.Call) *relabeling {
	argument := func(i int) string { return stringLiteralValue(c.Args[i]) }
	l := &relabeling{targetLabel: argument(1), replacementOrSeparator: argument(2), sourceLabels: sourceLabels(c)}
	if c.Func.Name == "label_replace" {
		var err error
		if l.pattern, err = regexp.Compile("^(?s:" + argument(4) + ")$"); err != nil {
			return nil
		}
	}
	return l
}

// stringLiteralValue returns the value of a string argument. In PromQL, strings are always literals.
func stringLiteralValue(e parser.Expr) string { return unwrapParens(e).(*parser.StringLiteral).Val }

// sourceLabels returns the labels that a call of label_replace or label_join reads.
func sourceLabels(c *parser.Call) (names []string) {
	var arguments parser.Expressions
	switch c.Func.Name {
	case "label_replace":
		arguments = c.Args[3:4]
	case "label_join":
		arguments = c.Args[3:]
	}
	for _, argument := range arguments {
		names = append(names, stringLiteralValue(argument))
	}
	return names
}

func (l *relabeling) apply(b *labels.Builder) {
	values := lists.Map(l.sourceLabels, b.Get)
	if l.pattern == nil {
		b.Set(l.targetLabel, strings.Join(values, l.replacementOrSeparator))
	} else if match := l.pattern.FindStringSubmatchIndex(values[0]); match != nil {
		b.Set(l.targetLabel, string(l.pattern.ExpandString(nil, l.replacementOrSeparator, values[0], match)))
	}
}

// hasRelabeling reports whether r includes label_replace or label_join.
func (r *sketchQuery) hasRelabeling() bool {
	return slices.ContainsFunc(r.labelOperations, func(s labelOperation) bool { return s.relabeling != nil })
}

// applyLabelOperations applies the aggregations and relabellings in steps to a label set.
func applyLabelOperations(l labels.Labels, steps []labelOperation) labels.Labels {
	for _, s := range steps {
		b := labels.NewBuilder(l)
		switch {
		case s.relabeling != nil:
			s.relabeling.apply(b)
		case s.isWithoutClause:
			b.Del(s.labelNames...)
		default:
			b.Keep(s.labelNames...)
		}
		l = b.Labels()
	}
	return l
}

// groupKeyFunc returns a function that maps a label set to its labels after relabelling, as a key.
// Storage merges the label sets that have the same key. The function is nil if there is no
// relabelling, or if the relabelling reads the node.
func (p resultLabelPlan) groupKeyFunc() func([]window.Label) string {
	dependsOnNode := slices.ContainsFunc(p.labelOperationsAfterQuery, func(s labelOperation) bool {
		return s.relabeling != nil && slices.ContainsFunc(s.relabeling.sourceLabels, func(name string) bool { return slices.Contains(p.nodeLabelNames, name) })
	})
	if p.labelOperationsAfterQuery == nil || dependsOnNode {
		return nil
	}
	return func(group []window.Label) string { return string(p.labelsOf(group, "").Bytes(nil)) }
}
