package window

import "strings"

// NodeSyntax determines whether the texts that select nodes are names or patterns.
//
// A node name may contain the special characters of a pattern, so a text such as worker[1] is
// ambiguous. The ambiguity is resolved once, before a query runs or a command enters the log. All
// later steps see only patterns, in which names are escaped.
type NodeSyntax uint8

const (
	// AutoNodes treats a string as a node name if that node exists and the string has no * or ?. It
	// treats every other string as a pattern.
	AutoNodes NodeSyntax = iota
	// LiteralNodes reads every text as a name.
	LiteralNodes
	// PatternNodes reads every text as a pattern: see CompileNodes.
	PatternNodes
)

var nodeSyntaxNames = [...]string{"auto", "literal", "pattern"}

// String returns "auto", "literal" or "pattern".
func (s NodeSyntax) String() string { return enumName(nodeSyntaxNames[:], int(s)) }

// ParseNodeSyntax is the inverse of NodeSyntax.String. The empty string is AutoNodes.
func ParseNodeSyntax(s string) (NodeSyntax, error) {
	i, err := parseEnum("node_syntax", s, nodeSyntaxNames[:])
	return NodeSyntax(i), err
}

var nodeEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`)

// EscapeNode returns the pattern that matches only the node id.
func EscapeNode(id string) string { return nodeEscaper.Replace(id) }

// AmbiguousNode reports whether text could be either a node name or a pattern with another meaning,
// as in worker[1]. Under AutoNodes, its meaning depends on whether that node exists.
func AmbiguousNode(text string) bool {
	return strings.ContainsAny(text, `[\`) && !strings.ContainsAny(text, "*?") && CheckNode(text) == nil
}

// Patterns converts node names and patterns into the syntax of CompileNodes, by escaping the names.
// Under AutoNodes, it calls exists to learn whether an ambiguous string names a node. A nil exists
// means that no node exists. The result may alias texts.
func (s NodeSyntax) Patterns(texts []string, exists func(id string) bool) []string {
	var patterns []string
	for i, text := range texts {
		if s == LiteralNodes || s == AutoNodes && exists != nil && AmbiguousNode(text) && exists(text) {
			if patterns == nil {
				patterns = append(patterns, texts...)
			}
			patterns[i] = EscapeNode(text)
		}
	}
	if patterns == nil {
		return texts
	}
	return patterns
}

// Check validates node names and patterns, as far as that is possible without knowing which nodes
// exist. It returns an *InputError, and reports whether they select every node. A malformed pattern
// such as a[1 passes under AutoNodes, because it may be a name.
func (s NodeSyntax) Check(texts []string) (all bool, err error) {
	return s.checkNamesOrPatterns("nodes", texts)
}

func (s NodeSyntax) checkNamesOrPatterns(field string, texts []string) (all bool, err error) {
	if s > PatternNodes {
		return false, inputErrorf("node_syntax", ReasonUnknown, "%v is not one of %q", s, nodeSyntaxNames)
	}
	m, err := compileNodePatterns(field, s.Patterns(texts, func(string) bool { return true }))
	return err == nil && m.All(), err
}

// MaxMatchedNames is the maximum length of NodeMatch.Names.
const MaxMatchedNames = 10

// NodeMatch lists the nodes of a metric that one name or pattern matches. It covers nodes that have
// had values at any time, not only in the span of the request.
type NodeMatch struct {
	// Text is the name or the pattern.
	Text string
	// Pattern is true if Text was read as a pattern, and false if it was read as a name.
	Pattern bool
	// Exclude is true if Text is from Query.Exclude.
	Exclude bool
	// Count is the number of matching nodes, and Names are the first of them in sorted order.
	Count int
	Names []string
	// AlsoName is true if the metric has a node named Text, but AutoNodes treated Text as a pattern
	// because it contains * or ?.
	AlsoName bool
}

// IsFoundName reports whether Text was read as a name, and the metric has that node.
func (m NodeMatch) IsFoundName() bool { return !m.Pattern && m.Count > 0 }
