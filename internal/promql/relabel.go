package promql

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/window"
)

// This file handles label_replace and label_join below a quantile. The engine cannot apply them
// there, because the sum around them must merge sketches. So the store groups by their sources,
// and merges the groups that end up with the same labels.

// errNodesCollide says that a new label is made from the node, and gives several results the
// same labels. The store merges either all nodes or none.
var errNodesCollide = errors.New("several series get the same labels; dmt cannot merge them by a label that is made from the node, so group by instance")

// relabeling is a call of label_replace or label_join.
type relabeling struct {
	target  string
	sources []string
	text    string         // the replacement, or the separator
	pattern *regexp.Regexp // nil for label_join
}

// relabelingOf returns nil if the call is invalid, or involves le.
func relabelingOf(c *parser.Call) *relabeling {
	argument := func(i int) string { return stringOf(c.Args[i]) }
	l := &relabeling{target: argument(1), text: argument(2), sources: sourceLabels(c)}
	if c.Func.Name == "label_replace" {
		var err error
		if l.pattern, err = regexp.Compile("^(?s:" + argument(4) + ")$"); err != nil {
			return nil
		}
	}
	if l.target == "" || l.target == LeLabel || l.target == NameLabel || slices.Contains(l.sources, LeLabel) {
		return nil
	}
	return l
}

// stringOf returns the value of an argument of type string. PromQL has only literals of it.
func stringOf(e parser.Expr) string { return unwrap(e).(*parser.StringLiteral).Val }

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
		names = append(names, stringOf(argument))
	}
	return names
}

func (l *relabeling) apply(b *labels.Builder) {
	values := make([]string, len(l.sources))
	for i, source := range l.sources {
		values[i] = b.Get(source)
	}
	if l.pattern == nil {
		b.Set(l.target, strings.Join(values, l.text))
	} else if match := l.pattern.FindStringSubmatchIndex(values[0]); match != nil {
		b.Set(l.target, string(l.pattern.ExpandString(nil, l.text, values[0], match)))
	}
}

// relabels reports whether r has a relabeling.
func (r *read) relabels() bool {
	return slices.ContainsFunc(r.steps, func(s labelStep) bool { return s.relabeling != nil })
}

// relabel applies all steps to some labels.
func relabel(l labels.Labels, steps []labelStep) labels.Labels {
	for _, s := range steps {
		b := labels.NewBuilder(l)
		switch {
		case s.relabeling != nil:
			s.relabeling.apply(b)
		case s.without:
			b.Del(s.names...)
		default:
			b.Keep(s.names...)
		}
		l = b.Labels()
	}
	return l
}

// groupKey returns the function by which the store merges groups, or nil if it must not.
func (c columns) groupKey() func([]window.Label) string {
	dependsOnNode := slices.ContainsFunc(c.steps, func(s labelStep) bool {
		return s.relabeling != nil && slices.ContainsFunc(s.relabeling.sources, func(name string) bool { return slices.Contains(c.node, name) })
	})
	if c.steps == nil || dependsOnNode {
		return nil
	}
	return func(group []window.Label) string { return string(c.labelsOf(group, "").Bytes(nil)) }
}
