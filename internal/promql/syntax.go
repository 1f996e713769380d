package promql

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// expr is a node of the syntax tree. Its text is PromQL that reads back as the same tree.
type expr interface{ String() string }

type (
	number float64
	text   string // only functions that are not supported take one

	// selector is name{label="value"}[window] offset d.
	selector struct {
		name     string
		matchers []matcher
		window   time.Duration // 0: an instant
		offset   time.Duration
	}
	call struct {
		function string
		args     []expr
	}
	aggregation struct {
		op       string
		grouping grouping
		param    expr // nil for most
		of       expr
	}
	binary struct {
		op          string
		bool        bool // compare to 1 and 0 instead of leaving out
		on          *grouping
		left, right expr
	}
)

// grouping is by (names) or without (names); on and ignoring are the same for operators.
type grouping struct {
	without bool
	names   []string
}

// keeps reports whether a label is one of the group's.
func (g grouping) keeps(label string) bool { return slices.Contains(g.names, label) != g.without }

// matcher is a condition on a label.
type matcher struct {
	label, op, value string
	re               *regexp.Regexp // for =~ and !~, of the whole value
}

func newMatcher(label, op, value string) (matcher, error) {
	m := matcher{label: label, op: op, value: value}
	if op == "=~" || op == "!~" {
		// Repeated parts take memory for each time.
		if strings.Contains(value, "{") && len(value) > window.MaxPatternBytes {
			return m, bad("the expression for label %q has %d bytes, at most %d are read of one with {}", label, len(value), window.MaxPatternBytes)
		}
		re, err := regexp.Compile("^(?s:" + value + ")$")
		if err != nil {
			return m, bad("label %q: %v", label, err)
		}
		m.re = re
	}
	return m, nil
}

func (m matcher) match(value string) bool {
	switch m.op {
	case "=":
		return value == m.value
	case "!=":
		return value != m.value
	case "=~":
		return m.re.MatchString(value)
	}
	return !m.re.MatchString(value)
}

func (n number) String() string {
	if math.IsInf(float64(n), 1) {
		return "Inf"
	}
	return strconv.FormatFloat(float64(n), 'g', -1, 64)
}

func (t text) String() string { return strconv.Quote(string(t)) }

func (s selector) String() string {
	list := make([]string, 0, len(s.matchers)+1)
	name := s.name
	if name != "" && !isName(name) {
		list, name = append(list, strconv.Quote(name)), ""
	}
	for _, m := range s.matchers {
		list = append(list, labelText(m.label)+m.op+strconv.Quote(m.value))
	}
	if len(list) > 0 || name == "" {
		name += "{" + strings.Join(list, ",") + "}"
	}
	if s.window != 0 {
		name += "[" + durationText(s.window) + "]"
	}
	if s.offset != 0 {
		name += " offset " + durationText(s.offset)
	}
	return name
}

func (c call) String() string { return c.function + "(" + join(c.args) + ")" }

func (a aggregation) String() string {
	args := []expr{a.of}
	if a.param != nil {
		args = []expr{a.param, a.of}
	}
	if a.grouping.names == nil && !a.grouping.without {
		return a.op + "(" + join(args) + ")"
	}
	return a.op + a.grouping.text(" by ", " without ") + " (" + join(args) + ")"
}

func (b binary) String() string {
	op := b.op
	if b.bool {
		op += " bool"
	}
	if b.on != nil {
		op += b.on.text(" on ", " ignoring ")
	}
	left := b.left.String()
	if b.op == "^" && left[0] == '-' { // a sign binds less tightly
		left = "(" + left + ")"
	}
	return "(" + left + " " + op + " " + b.right.String() + ")"
}

func (g grouping) text(with, without string) string {
	if g.without {
		with = without
	}
	names := make([]string, len(g.names))
	for i, n := range g.names {
		names[i] = labelText(n)
	}
	return with + "(" + strings.Join(names, ", ") + ")"
}

func join(list []expr) string {
	texts := make([]string, len(list))
	for i, e := range list {
		texts[i] = e.String()
	}
	return strings.Join(texts, ", ")
}

var (
	nameForm  = regexp.MustCompile(`^[a-zA-Z_:][a-zA-Z0-9_:]*$`)
	labelForm = regexp.MustCompile(`^[a-zA-Z_][a-zA-Z0-9_]*$`)
)

// isName reports whether a metric's name may stand without quotes everywhere.
func isName(s string) bool {
	return nameForm.MatchString(s) && !isNumber(s) && !aggregations[strings.ToLower(s)] && !slices.Contains(keywords, strings.ToLower(s))
}

var keywords = []string{"bool", "on", "ignoring", "group_left", "group_right", "offset", "by", "without", "and", "or", "unless", "atan2"}

func isNumber(name string) bool {
	return strings.EqualFold(name, "inf") || strings.EqualFold(name, "nan")
}

func labelText(s string) string {
	if labelForm.MatchString(s) {
		return s
	}
	return strconv.Quote(s)
}

func durationText(d time.Duration) string {
	if d%time.Second != 0 {
		return strconv.FormatInt(d.Milliseconds(), 10) + "ms"
	}
	return strconv.FormatInt(int64(d/time.Second), 10) + "s"
}

// Error says what of an expression is wrong or not supported, and what works instead.
type Error struct{ Message string }

func (e *Error) Error() string { return e.Message }

func bad(format string, args ...any) error { return &Error{fmt.Sprintf(format, args...)} }
