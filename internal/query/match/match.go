// Package match has the conditions by which the server selects series. A condition is described
// completely by its exported fields, so it can be printed, compared or sent to another process.
package match

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// Node stands for the node of a series in place of a label name. No label has this name.
const Node = "<node>"

// Condition is a condition on a label or on the node. It implements storage.LabelCondition. An
// absent label has the value "".
type Condition struct {
	Name    string   // of the label, or Node
	Values  []string // sorted; the value is one of these, unless there is a Pattern
	Pattern string   // a regular expression with the syntax and anchoring of PromQL
	Negated bool

	compiled func(string) bool // Pattern
}

// In returns the condition that a label has one of the values.
func In(name string, values ...string) Condition {
	return Condition{Name: name, Values: slices.Sorted(slices.Values(values))}
}

// Present returns the condition that a label has any value.
func Present(name string) Condition {
	return Condition{Name: name, Values: []string{""}, Negated: true}
}

// Like returns the condition that a label matches a non-empty pattern, which the caller has compiled.
func Like(name, pattern string, compiled func(string) bool) Condition {
	return Condition{Name: name, Pattern: pattern, compiled: compiled}
}

// Label returns c.Name.
func (c Condition) Label() string { return c.Name }

// Equals returns the only value that meets the condition, if there is exactly one.
func (c Condition) Equals() (string, bool) {
	if len(c.Values) != 1 || c.Negated {
		return "", false
	}
	return c.Values[0], true
}

// Match reports whether a value meets the condition.
func (c Condition) Match(value string) bool {
	if c.compiled != nil {
		return c.compiled(value) != c.Negated
	}
	_, found := slices.BinarySearch(c.Values, value)
	return found != c.Negated
}

// FromSelector converts a condition of a selector. Its regular expressions are those of PromQL.
func FromSelector(c window.Condition) Condition {
	isNegated := c.Operator().IsNegated()
	converted := In(c.Label(), c.Value())
	if c.Operator().IsRegexp() && c.Value() != "" {
		converted = Like(c.Label(), c.Value(), func(v string) bool { return c.Match(v) != isNegated })
	}
	converted.Negated = isNegated
	return converted
}
