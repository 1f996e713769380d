package window

import "strings"

// NodeSyntax determines whether the strings that select nodes are literal names or glob patterns.
//
// A string such as worker[1] could be either. This is decided once, before a query runs or a
// command enters the log. Names are then escaped, so later steps handle only patterns.
type NodeSyntax uint8

const (
	// AutoNodes treats a string as a node name if that node exists and the string has no * or ?. It
	// treats every other string as a pattern.
	AutoNodes NodeSyntax = iota
	// LiteralNodes treats every string as a literal node name.
	LiteralNodes
	// PatternNodes treats every string as a glob pattern, in the syntax of CompileNodes.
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

// AmbiguousNode reports whether text is a valid node name that means something else as a glob
// pattern, such as worker[1]. AutoNodes treats such a string as a name only if that node exists. A
// string with * or ? is never ambiguous.
func AmbiguousNode(text string) bool {
	return strings.ContainsAny(text, `[\`) && !strings.ContainsAny(text, "*?") && CheckNode(text) == nil
}

// Patterns converts a list of node names and glob patterns into patterns only, by escaping the
// names. Under AutoNodes, an ambiguous string is a name if the callback finds such a node. A nil
// callback finds none. The result may alias the input.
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

// Check validates a list of node names and patterns, and reports whether the list selects every
// node. Errors are *InputErrors. Under AutoNodes, a malformed pattern such as a[1 passes, because
// it may be a node's name.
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
	// Count is the number of matching nodes. Names lists up to MaxMatchedNames of them, in sorted
	// order.
	Count int
	Names []string
	// AlsoName warns that Text was treated as a pattern although a node has exactly that name.
	// AutoNodes does so if Text contains * or ?.
	AlsoName bool
}

// IsFoundName reports whether Text was read as a name, and the metric has that node.
func (m NodeMatch) IsFoundName() bool { return !m.Pattern && m.Count > 0 }
