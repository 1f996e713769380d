package window

import (
	"cmp"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"
)

// Operator tells how a Condition compares the value of a label.
type Operator uint8

// The operators, in the order of a canonical selector.
const (
	OpEqual    Operator = iota // =
	OpNotEqual                 // !=
	OpMatch                    // =~, a regular expression on the whole value
	OpNotMatch                 // !~
)

var operatorTexts = [...]string{"=", "!=", "=~", "!~"}

// ParseOperator returns the operator with a text such as "=~", or false if there is none.
func ParseOperator(text string) (Operator, bool) {
	i := slices.Index(operatorTexts[:], text)
	return Operator(max(i, 0)), i >= 0
}

// String returns the operator as it is written in a selector.
func (op Operator) String() string { return operatorTexts[op] }

// IsNegated reports whether op is != or !~.
func (op Operator) IsNegated() bool { return op == OpNotEqual || op == OpNotMatch }

// IsRegexp reports whether op is =~ or !~.
func (op Operator) IsRegexp() bool { return op == OpMatch || op == OpNotMatch }

// Condition is a Selector's requirement on one label, like a matcher in PromQL.
type Condition struct {
	label string
	op    Operator
	value string
	re    *regexp.Regexp // set in a Selector, for the operators =~ and !~
}

// NewCondition returns a condition on a label. The value is unescaped, and op is one of the four constants. NewSelector
// validates the label and the value.
func NewCondition(label string, op Operator, value string) Condition {
	return Condition{label: label, op: op, value: value}
}

// Equalities returns a condition for each label, which requires its value.
func Equalities(labels ...Label) (conditions []Condition) {
	for _, l := range labels {
		conditions = append(conditions, NewCondition(l.Name, OpEqual, l.Value))
	}
	return conditions
}

// String returns the canonical text of the condition, such as route=~"/c.*".
func (c Condition) String() string {
	return c.label + c.op.String() + `"` + labelValueEscaper.Replace(c.value) + `"`
}

// Label returns the label name as written in the selector. It may refer to a resource label; see
// ResourcePrefix.
func (c Condition) Label() string { return c.label }

// Operator returns the operator.
func (c Condition) Operator() Operator { return c.op }

// Value returns the value or the regular expression, without the quotes and escapes of a selector.
func (c Condition) Value() string { return c.value }

// Equals returns the only value that matches, if the operator is =.
func (c Condition) Equals() (string, bool) { return c.value, c.op == OpEqual }

// Negate returns the condition that matches exactly the values that c does not.
func (c Condition) Negate() Condition {
	c.op = [...]Operator{OpEqual: OpNotEqual, OpNotEqual: OpEqual, OpMatch: OpNotMatch, OpNotMatch: OpMatch}[c.op]
	return c
}

// Compare orders conditions by label, operator and value. It returns 0 if they have the same text.
func (c Condition) Compare(other Condition) int {
	return cmp.Or(strings.Compare(c.label, other.label), cmp.Compare(c.op, other.op), strings.Compare(c.value, other.value))
}

// Match reports whether a label value meets the condition. Pass "" for an absent label. Unless c comes from a Selector,
// each call compiles its regular expression, and no value meets an invalid one.
func (c Condition) Match(value string) bool {
	if !c.op.IsRegexp() {
		return (value == c.value) != c.op.IsNegated()
	}
	if c.re == nil && c.compile() != nil {
		return false
	}
	return c.re.MatchString(value) != c.op.IsNegated()
}

// compile validates the condition, and compiles its regular expression unless that has been done.
func (c *Condition) compile() error {
	if err := checkName(c.label, false); err != nil {
		return err
	}
	if !utf8.ValidString(c.value) {
		return inputErrorf("metric", ReasonBadMetric, "not UTF-8")
	}

	// The parser defines the valid values, so that ParseSelector accepts the text of every selector.
	_, _, err := parseLabelValue(c.label, labelValueEscaper.Replace(c.value)+`"`, c.op.maxValueBytes())
	if err == nil && c.op.IsRegexp() && c.re == nil {
		c.re, err = compileLabelRegexp(c.label, c.value)
	}
	return err
}

func (op Operator) maxValueBytes() int {
	if op.IsRegexp() {
		return MaxPatternBytes
	}
	return MaxLabelValueBytes
}

// parseCondition parses one label condition, and returns the rest of s.
func parseCondition(s string) (m Condition, rest string, err error) {
	end := nameLength(s, false)
	if end == 0 {
		return m, "", inputErrorf("metric", ReasonBadMetric, "expected a label name, found %q", firstRune(s))
	}
	m.label, s = s[:end], trimLeadingBlanks(s[end:])
	found := false
	// The operator = is tried last, because it is a prefix of =~.
	for _, op := range []Operator{OpMatch, OpNotMatch, OpNotEqual, OpEqual} {
		if s, found = strings.CutPrefix(s, op.String()); found {
			m.op = op
			break
		}
	}
	if !found {
		return m, "", inputErrorf("metric", ReasonBadMetric, "expected =, !=, =~ or !~ after label %q", m.label)
	}
	if s = trimLeadingBlanks(s); !strings.HasPrefix(s, `"`) {
		return m, "", inputErrorf("metric", ReasonBadMetric, "the value of label %q is not quoted", m.label)
	}
	if m.value, rest, err = parseLabelValue(m.label, s[1:], m.op.maxValueBytes()); err != nil || !m.op.IsRegexp() {
		return m, rest, err
	}
	m.re, err = compileLabelRegexp(m.label, m.value)
	return m, rest, err
}

// compileLabelRegexp compiles a regular expression that is anchored to the whole label value.
func compileLabelRegexp(label, pattern string) (*regexp.Regexp, error) {
	bad := func(err error) error {
		return inputErrorf("metric", ReasonBadPattern, "label %q: %v", label, err)
	}
	// Parse the pattern without anchors first, so that unbalanced parentheses cannot escape the
	// anchors.
	if _, err := syntax.Parse(pattern, syntax.Perl); err != nil {
		return nil, bad(err)
	}
	whole := "^(?s:" + pattern + ")$"
	tree, err := syntax.Parse(whole, syntax.Perl)
	if err != nil {
		return nil, bad(err)
	}
	program, err := syntax.Compile(tree.Simplify())
	if err != nil {
		return nil, bad(err)
	}
	if len(program.Inst) > maxRegexpInstructions {
		return nil, limitExceededError("metric", ReasonTooLong, len(program.Inst), maxRegexpInstructions, "steps in the expression of label "+label)
	}

	// Package regexp may copy a class such as \pL for every instruction, which takes megabytes. It does so only for its
	// one-pass matcher, and that needs the anchor at the very start.
	if slices.ContainsFunc(program.Inst, func(i syntax.Inst) bool { return len(i.Rune)*len(program.Inst) > maxCopiedRangeEnds }) {
		whole = "()" + whole
	}

	re, err := regexp.Compile(whole)
	if err != nil {
		return nil, bad(err)
	}
	return re, nil
}
