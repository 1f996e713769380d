package window

import (
	"cmp"
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"
)

// Limits of selectors and of what is made of them.
const (
	// MaxSelectorBytes bounds the whole text of a selector.
	MaxSelectorBytes = 2 * MaxMetricBytes
	// MaxMatchers bounds the conditions of a selector.
	MaxMatchers = MaxLabels + MaxResourceLabels
	// MaxPatternBytes bounds one regular expression, unescaped, and maxProgram
	// the steps that it compiles to: matching takes up to so many for each byte.
	MaxPatternBytes = 512
	maxProgram      = 2048
	// MaxSelected is a number of metrics that a query can always select.
	//
	// Deprecated: queries are limited by their work and memory.
	MaxSelected = 20_000
	// MaxGroups bounds the groups of one query.
	MaxGroups = 10_000
)

// Selector chooses metrics of one name by their labels. Its text is that of a
// metric, and then it is the identity of that one, unless it says more:
//
//	latency_us                      the metric without labels, alone
//	latency_us{route="/cart"}       the metric with just this label
//	latency_us{*}                   every metric of the name
//	latency_us{route="/cart",*}     those with the label, and any others
//	latency_us{route=~"/c.*"}       likewise; a regular expression, of the whole value
//	latency_us{route!="/",env!~"t.*"}
//
// A label that a metric does not have matches as if its value were empty. Every form
// merges over the resource labels that it does not mention: see ResourcePrefix. The
// zero Selector chooses nothing.
type Selector struct {
	name     string
	text     string
	one      bool    // the identity of a metric
	labels   []Label // of that metric
	matchers []Condition
}

// Condition is what a Selector requires of one label.
type Condition struct {
	label string
	op    matchOp
	value string
	re    *regexp.Regexp // for the operators with ~
}

type matchOp uint8

const (
	opEqual matchOp = iota
	opNotEqual
	opMatch
	opNotMatch
)

var opNames = [...]string{"=", "!=", "=~", "!~"}

// ParseSelector reads a selector, or a metric. Errors are *InputErrors in the
// field "metric".
func ParseSelector(s string) (Selector, error) {
	switch {
	case s == "":
		return Selector{}, badInput("metric", ReasonEmpty, "a metric needs a name")
	case len(s) > MaxSelectorBytes: // bounds everything below
		return Selector{}, tooLong("metric", ReasonTooLong, len(s), MaxSelectorBytes, "bytes")
	case !utf8.ValidString(s):
		return Selector{}, badInput("metric", ReasonBadMetric, "not UTF-8")
	}
	end := nameEnd(s, true)
	sel := Selector{name: s[:end]}
	open := false
	if end > 0 && strings.HasPrefix(s[end:], "{") {
		var err error
		if open, err = sel.parse(s[end+1:]); err != nil {
			return Selector{}, err
		}
	}
	if !open {
		m, err := ParseMetric(s) // which says what is wrong with all the rest
		return Selector{name: m.Name(), text: string(m), one: err == nil, labels: m.Labels()}, err
	}
	sel.canonical()
	return sel, nil
}

// parse reads what follows the opening brace. open says that it leaves labels
// open, so that it is no metric.
func (sel *Selector) parse(s string) (open bool, err error) {
	s = trimBlank(s)
	if s == "}" {
		return false, nil
	}
	for {
		if strings.HasPrefix(s, "*") {
			if s = trimBlank(s[1:]); s != "}" {
				return false, badInput("metric", ReasonBadMetric, "%q after *, which stands last: name{label=\"value\",*}", s)
			}
			return true, nil
		}
		m, rest, err := parseMatcher(s)
		if err != nil {
			return false, err
		}
		open = open || m.op != opEqual
		if sel.matchers = append(sel.matchers, m); len(sel.matchers) > MaxMatchers {
			return false, tooManyLabels(MaxMatchers, "labels")
		}
		s = trimBlank(rest)
		switch {
		case s == "}":
			return open, nil
		case strings.HasPrefix(s, ","):
			s = trimBlank(s[1:])
		case strings.HasPrefix(s, "}"):
			return false, badInput("metric", ReasonBadMetric, "%q after the closing brace", s[1:])
		default:
			return false, badInput("metric", ReasonBadMetric, "no comma or closing brace after label %q", m.label)
		}
	}
}

// parseMatcher reads one condition and returns what follows it.
func parseMatcher(s string) (m Condition, rest string, err error) {
	end := nameEnd(s, false)
	if end == 0 {
		return m, "", badInput("metric", ReasonBadMetric, "%q where a label name should start", firstRune(s))
	}
	m.label, s = s[:end], trimBlank(s[end:])
	found := false
	for _, op := range []matchOp{opMatch, opNotMatch, opNotEqual, opEqual} { // longest first
		if s, found = strings.CutPrefix(s, opNames[op]); found {
			m.op = op
			break
		}
	}
	if !found {
		return m, "", badInput("metric", ReasonBadMetric, "none of = != =~ !~ after label %q", m.label)
	}
	if s = trimBlank(s); !strings.HasPrefix(s, `"`) {
		return m, "", badInput("metric", ReasonBadMetric, "the value of label %q is not quoted", m.label)
	}
	limit := MaxLabelValueBytes
	if m.op >= opMatch {
		limit = MaxPatternBytes
	}
	if m.value, rest, err = parseValue(m.label, s[1:], limit); err != nil || m.op < opMatch {
		return m, rest, err
	}
	m.re, err = compilePattern(m.label, m.value)
	return m, rest, err
}

// compilePattern compiles an expression for whole values.
func compilePattern(label, pattern string) (*regexp.Regexp, error) {
	bad := func(err error) error {
		return badInput("metric", ReasonBadPattern, "label %q: %v", label, err)
	}
	if _, err := syntax.Parse(pattern, syntax.Perl); err != nil { // alone: parentheses of its own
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
	if len(program.Inst) > maxProgram {
		return nil, tooLong("metric", ReasonTooLong, len(program.Inst), maxProgram, "steps in the expression of label "+label)
	}
	re, err := regexp.Compile(whole)
	if err != nil {
		return nil, bad(err)
	}
	return re, nil
}

// canonical sorts the conditions, drops those given twice, and writes the text:
// with a * only where nothing else tells it from a metric.
func (sel *Selector) canonical() {
	order := func(a, b Condition) int {
		return cmp.Or(strings.Compare(a.label, b.label), cmp.Compare(a.op, b.op), strings.Compare(a.value, b.value))
	}
	slices.SortFunc(sel.matchers, order)
	sel.matchers = slices.CompactFunc(sel.matchers, func(a, b Condition) bool { return order(a, b) == 0 })
	var b strings.Builder
	b.WriteString(sel.name)
	b.WriteByte('{')
	star := true
	for i, m := range sel.matchers {
		if i > 0 {
			b.WriteByte(',')
		}
		star = star && m.op == opEqual
		b.WriteString(m.label)
		b.WriteString(opNames[m.op])
		b.WriteByte('"')
		b.WriteString(escaper.Replace(m.value))
		b.WriteByte('"')
	}
	switch {
	case star && len(sel.matchers) > 0:
		b.WriteString(",*")
	case star:
		b.WriteByte('*')
	}
	b.WriteByte('}')
	sel.text = b.String()
}

// String returns the canonical text, which ParseSelector reads.
func (sel Selector) String() string { return sel.text }

// Name returns the name of the metrics, without labels.
func (sel Selector) Name() string { return sel.name }

// Metric returns the metric that is named, when no ordinary label is left open. The
// selector also chooses those that differ from it in resource labels alone.
func (sel Selector) Metric() (Metric, bool) { return Metric(sel.text), sel.one }

// Match reports whether a metric, in canonical text, is chosen.
func (sel Selector) Match(m Metric) bool {
	switch {
	case sel.name == "" || m.Name() != sel.name:
		return false
	case sel.one && !m.mayHaveResource() && !Metric(sel.text).mayHaveResource():
		return string(m) == sel.text
	case sel.one:
		return matchClosed(sel.labels, m.Labels())
	}
	labels := m.Labels()
	for _, c := range sel.matchers {
		if !c.Match(value(labels, c.label)) {
			return false
		}
	}
	return true
}

// Narrow returns, for a metric that sel selects, a metric text that selects it and
// nothing that sel does not. The text requires the resource labels that sel mentions and m
// lacks to be absent: lat{job!="cart"} narrows lat to lat{__res_job=""}. It fails if the
// result exceeds the limits of a metric.
func (sel Selector) Narrow(m Metric) (Metric, error) {
	labels := m.Labels()
	for _, c := range sel.matchers {
		name := ResourcePrefix + strings.TrimPrefix(c.label, ResourcePrefix)
		if _, found := resolve(labels, c.label); !found {
			if _, added := lookUp(labels, name); !added {
				labels = append(labels, Label{Name: name})
			}
		}
	}
	return ParseMetric(string(m.withLabels(labels)))
}

// Conditions returns the conditions of a selector that leaves labels open. Such a selector
// matches the metrics of its name that meet all of them.
func (sel Selector) Conditions() []Condition { return slices.Clone(sel.matchers) }

// Label returns the name of the label as the selector has it. It may stand for a resource
// label: see ResourcePrefix.
func (c Condition) Label() string { return c.label }

// Equals returns the only value that matches, if the operator is =.
func (c Condition) Equals() (string, bool) { return c.value, c.op == opEqual }

// Match reports whether a value meets the condition. That of an absent label is empty.
func (c Condition) Match(value string) bool {
	switch c.op {
	case opEqual:
		return value == c.value
	case opNotEqual:
		return value != c.value
	case opMatch:
		return c.re.MatchString(value)
	}
	return !c.re.MatchString(value)
}

// value returns the value of a label, the empty one where it is missing.
func value(labels []Label, name string) string {
	v, _ := resolve(labels, name)
	return v
}

// Group returns the values that the metric has for some label names, in their
// order: empty where it has none.
func (m Metric) Group(names []string) []Label {
	all := m.Labels()
	group := make([]Label, len(names))
	for i, n := range names {
		group[i] = Label{n, value(all, n)}
	}
	return group
}

// checkGroupBy refuses what are no label names.
func (q Query) checkGroupBy() error {
	if len(q.GroupBy) > MaxMatchers {
		return tooLong("group_by", ReasonTooMany, len(q.GroupBy), MaxMatchers, "labels")
	}
	for i, n := range q.GroupBy {
		field := fmt.Sprintf("group_by[%d]", i)
		switch {
		case n == "":
			return badInput(field, ReasonEmpty, "a label needs a name")
		case len(n) > MaxMetricBytes:
			return tooLong(field, ReasonTooLong, len(n), MaxMetricBytes, "bytes")
		case nameEnd(n, false) != len(n):
			return badInput(field, ReasonBadMetric, "%.40q is no label name", n)
		case slices.Contains(q.GroupBy[:i], n):
			return badInput(field, ReasonConflict, "label %q is given twice", n)
		}
	}
	return nil
}
