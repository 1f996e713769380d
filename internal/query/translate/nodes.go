package translate

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/window"
)

// IsNodeLabel reports whether PromQL uses the label for dmt's node.
func IsNodeLabel(label string) bool { return label == "instance" || label == "node" }

// ResolveNodes returns q with its conditions and groups on "instance" and "node" moved to the node
// fields. labels are the label names of the metric, if they are known; those stay labels.
func (q Query) ResolveNodes(labels []string) Query {
	isNode := func(label string) bool { return IsNodeLabel(label) && !slices.Contains(labels, label) }

	q.ByNode = q.ByNode || slices.ContainsFunc(q.GroupBy, isNode)
	q.GroupBy = slices.DeleteFunc(slices.Clone(q.GroupBy), isNode)

	var kept []window.Condition
	for _, c := range q.Conditions {
		if !isNode(c.Label()) {
			kept = append(kept, c)
			continue
		}

		patterns := nodePatterns(c)
		switch negated := c.Operator().IsNegated(); {
		case negated && c.Value() == "": // every node has a name
		case patterns == nil, !negated && q.Nodes != nil: // a list of nodes cannot express an intersection
			q.Approximate = true
		case negated:
			q.Exclude = slices.Concat(q.Exclude, patterns)
		default:
			q.Nodes = patterns
		}
	}
	q.Conditions = kept
	return q
}

var (
	// globLike matches the regular expressions that regexpToGlob translates.
	globLike     = lazy.Regexp(`^([\w:/@-]|\\[.-]|\.[*+]?|\[\w[\w-]*\])+$`)
	regexpToGlob = strings.NewReplacer(`\.`, ".", `\-`, "-", ".*", "*", ".+", "?*", ".", "?")
)

// nodePatterns returns patterns that match the value of c, or nil if there are none.
func nodePatterns(c window.Condition) []string {
	if c.Value() == "" {
		return nil
	}
	if !c.Operator().IsRegexp() {
		return []string{window.EscapeNode(c.Value())}
	}

	expression := c.Value()
	if strings.HasPrefix(expression, "(") && strings.HasSuffix(expression, ")") {
		expression = expression[1 : len(expression)-1]
	}

	var patterns []string
	for alternative := range strings.SplitSeq(expression, "|") {
		if !globLike().MatchString(alternative) {
			return nil
		}
		patterns = append(patterns, regexpToGlob.Replace(alternative))
	}
	return patterns
}
