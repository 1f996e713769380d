package window

import "strings"

// NodeSyntax says how the texts that select nodes are read: as names or as patterns.
//
// A node name may contain the special characters of a pattern, so a text such as worker[1]
// has two readings. The reading is chosen once, before a query runs or a command enters the
// log. Everything after that sees only patterns, in which names are escaped.
type NodeSyntax uint8

const (
	// AutoNodes reads a text without * and ? as a name if a node of that name exists. Every
	// other text is a pattern.
	AutoNodes NodeSyntax = iota
	// LiteralNodes reads every text as a name.
	LiteralNodes
	// PatternNodes reads every text as a pattern: see CompileNodes.
	PatternNodes
)

var nodeSyntaxNames = [...]string{"auto", "literal", "pattern"}

// String returns "auto", "literal" or "pattern".
func (s NodeSyntax) String() string { return name(nodeSyntaxNames[:], int(s)) }

// ParseNodeSyntax is the inverse of String; the empty text is AutoNodes.
func ParseNodeSyntax(s string) (NodeSyntax, error) {
	i, err := parseName("node_syntax", s, nodeSyntaxNames[:])
	return NodeSyntax(i), err
}

var nodeEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`)

// EscapeNode returns the pattern that matches only the node id.
func EscapeNode(id string) string { return nodeEscaper.Replace(id) }

// AmbiguousNode reports whether AutoNodes reads text differently when a node of that name exists.
func AmbiguousNode(text string) bool {
	return strings.ContainsAny(text, `[\`) && !strings.ContainsAny(text, "*?") && CheckNode(text) == nil
}

// Patterns returns, for each text, the pattern for CompileNodes that selects the same nodes.
// exists reports whether a node exists. It is called only for ambiguous texts under AutoNodes;
// nil stands for no nodes. The result may be texts itself.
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

// Check returns an *InputError for texts that are invalid whichever nodes exist. It also
// reports whether they select every node. A malformed pattern such as a[1 passes under
// AutoNodes, because it may be a name.
func (s NodeSyntax) Check(texts []string) (all bool, err error) { return s.check("nodes", texts) }

func (s NodeSyntax) check(field string, texts []string) (all bool, err error) {
	if s > PatternNodes {
		return false, badInput("node_syntax", ReasonUnknown, "%v is none of %q", s, nodeSyntaxNames)
	}
	m, err := compileNodes(field, s.Patterns(texts, func(string) bool { return true }))
	return err == nil && m.All(), err
}

// MaxMatchedNames is the greatest length of NodeMatch.Names.
const MaxMatchedNames = 10

// NodeMatch says which nodes of a metric one name or pattern matches. These are nodes that
// have had values at any time, not only in the span of the request.
type NodeMatch struct {
	// Text is the name or the pattern.
	Text string
	// Pattern says that Text was read as a pattern, and not as a name.
	Pattern bool
	// Exclude says that Text is from Query.Exclude.
	Exclude bool
	// Count is the number of matching nodes, and Names are the first of them in sorted order.
	Count int
	Names []string
	// AlsoName says that AutoNodes read Text as a pattern because of its * or ?, although
	// the metric has a node of that name.
	AlsoName bool
}

// IsFoundName reports whether Text was read as a name, and the metric has that node.
func (m NodeMatch) IsFoundName() bool { return !m.Pattern && m.Count > 0 }
