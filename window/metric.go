package window

import (
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Limits of a metric.
const (
	MaxMetricBytes     = 4096 // length of the whole canonical text
	MaxLabels          = 64   // number of labels, not counting resource labels
	MaxLabelValueBytes = 256  // length of a label value before escaping
)

// Metric identifies a measured quantity. It is a name, optionally with labels sorted by label name,
// in canonical text form:
//
//	latency_us
//	latency_us{region="eu",route="/cart"}
//
// Two metrics are the same if their texts are equal. Use NewMetric for untrusted label values, and
// ParseMetric for untrusted text. A constant in source code may be written directly if it is
// canonical.
type Metric string

// Label is one label of a metric. Value is unescaped.
type Label struct{ Name, Value string }

// ParseMetric parses a metric and returns its canonical text. A name matches
// [a-zA-Z_:][a-zA-Z0-9_:]*, and a label name [a-zA-Z_][a-zA-Z0-9_]*. Label values are quoted,
// printable UTF-8 with the escapes \" \\ \n. Labels may come in any order and with blanks around
// them. A duplicate label is an error.
func ParseMetric(s string) (Metric, error) {
	switch {
	case s == "":
		return "", inputErrorf("metric", ReasonEmpty, "a metric needs a name")
	case len(s) > MaxMetricBytes: // checked first, to bound the work of parsing
		return "", limitExceededError("metric", ReasonTooLong, len(s), MaxMetricBytes, "bytes")
	case !utf8.ValidString(s):
		return "", inputErrorf("metric", ReasonBadMetric, "not UTF-8")
	}
	name, rest := s[:nameLength(s, true)], s[nameLength(s, true):]
	switch {
	case name == "":
		return "", inputErrorf("metric", ReasonBadMetric, "%q does not start with a letter, _ or :", s)
	case rest == "":
		return Metric(name), nil
	case rest[0] != '{':
		return "", inputErrorf("metric", ReasonBadMetric, "unexpected %q after the name; a name consists of letters, digits, _ and :", firstRune(rest))
	}
	var buffer [typicalLabelCount]Label
	labels, err := parseLabels(buffer[:0], rest[1:])
	if err != nil {
		return "", err
	}
	if isCanonicalMetricText(s, name, labels) {
		return Metric(s), nil
	}
	return canonicalMetric(name, labels)
}

// typicalLabelCount is the number of labels that ParseMetric parses without allocating.
const typicalLabelCount = 16

// isCanonicalMetricText reports whether s is already canonical: its labels are sorted, and it has
// no blanks or escapes. The other arguments are the result of parsing s.
func isCanonicalMetricText(s, name string, labels []Label) bool {
	for i := 1; i < len(labels); i++ {
		if labels[i-1].Name >= labels[i].Name {
			return false
		}
	}
	return unescapedMetricLength(name, labels) == len(s)
}

// unescapedMetricLength returns the length of the canonical text of a metric with labels, if no value needs escapes.
func unescapedMetricLength(name string, labels []Label) int {
	size := len(name) + len("}")
	for _, l := range labels {
		size += len(l.Name) + len(l.Value) + len(`,=""`)
	}
	return size
}

// NewMetric builds a metric from a name and labels whose values may be any text. Unprintable
// characters and invalid UTF-8 in a value are replaced by U+FFFD, and an overlong value is
// truncated with an ellipsis. It returns an error only for an invalid metric or label name, or too
// many labels.
//
//	latency, err := window.NewMetric("latency_us", window.Label{Name: "route", Value: r.Pattern})
//
// Every new label value starts a new series, so a label should have tens of values, not thousands.
// A route is a good label; a path that contains an ID is not.
func NewMetric(name string, labels ...Label) (Metric, error) {
	printable := func(r rune) rune {
		if r == '\n' || IsPrintable(r) {
			return r
		}
		return utf8.RuneError
	}
	safe := make([]Label, len(labels))
	for limit := MaxLabelValueBytes; ; limit /= 2 {
		for i, l := range labels {
			safe[i] = Label{l.Name, truncateText(strings.Map(printable, l.Value), limit)}
		}
		text, err := canonicalMetric(name, safe)
		if err != nil {
			return "", err
		}
		if len(text) <= MaxMetricBytes || limit == 0 {
			return ParseMetric(string(text)) // ParseMetric validates the names
		}
	}
}

// ExactMetric is like NewMetric, but never changes a label value. It returns an error if ParseMetric would reject one.
func ExactMetric(name string, labels ...Label) (Metric, error) {
	if _, err := NewSelector(name, Equalities(labels...)...); err != nil {
		return "", err
	}
	text, err := canonicalMetric(name, slices.Clone(labels))
	if err != nil {
		return "", err
	}
	return ParseMetric(string(text)) // a metric has lower limits than a selector
}

// truncateText cuts s to at most limit bytes, ending in an ellipsis if that fits.
func truncateText(s string, limit int) string {
	const mark = "…"
	if len(s) <= limit {
		return s
	}
	if limit < len(mark) {
		return ""
	}
	end := limit - len(mark)
	for !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end] + mark
}

// Name returns the metric without its labels.
func (m Metric) Name() string {
	name, _, _ := strings.Cut(string(m), "{")
	return name
}

// Labels returns the labels sorted by name. It returns nil if m has no labels or is not canonical.
func (m Metric) Labels() []Label {
	_, rest, found := strings.Cut(string(m), "{")
	if !found {
		return nil
	}
	var buffer [typicalLabelCount]Label
	labels, err := parseLabels(buffer[:0], rest)
	if err != nil { // only possible if m did not come from ParseMetric
		return nil
	}
	return append([]Label(nil), labels...)
}

// parseLabels parses the text after the opening brace of a metric, and appends its labels to the
// empty slice labels.
func parseLabels(labels []Label, s string) ([]Label, error) {
	resource := 0
	s = trimLeadingBlanks(s)
	if s == "}" {
		return nil, nil
	}
	for {
		label, rest, err := parseLabel(s)
		if err != nil {
			return nil, err
		}
		labels = append(labels, label)
		if label.IsResource() {
			resource++
		}
		switch {
		case resource > MaxResourceLabels:
			return nil, tooManyLabelsError(MaxResourceLabels, "resource labels")
		case len(labels)-resource > MaxLabels:
			return nil, tooManyLabelsError(MaxLabels, "labels")
		}
		s = trimLeadingBlanks(rest)
		switch {
		case s == "}":
			return labels, nil
		case strings.HasPrefix(s, ","):
			s = trimLeadingBlanks(s[1:])
		case strings.HasPrefix(s, "}"):
			return nil, inputErrorf("metric", ReasonBadMetric, "unexpected %q after the closing brace", s[1:])
		default:
			return nil, inputErrorf("metric", ReasonBadMetric, "no comma or closing brace after label %q", label.Name)
		}
	}
}

func tooManyLabelsError(limit int, kind string) error {
	return &InputError{Field: "metric", Reason: ReasonTooMany, Limit: strconv.Itoa(limit), Message: "more than " + strconv.Itoa(limit) + " " + kind}
}

// parseLabel parses one name="value" pair, and returns the rest of s.
func parseLabel(s string) (Label, string, error) {
	end := nameLength(s, false)
	if end == 0 {
		return Label{}, "", inputErrorf("metric", ReasonBadMetric, "expected a label name, found %q", firstRune(s))
	}
	name := s[:end]
	s = trimLeadingBlanks(s[end:])
	if !strings.HasPrefix(s, "=") {
		return Label{}, "", inputErrorf("metric", ReasonBadMetric, "no = after label %q", name)
	}
	if s = trimLeadingBlanks(s[1:]); !strings.HasPrefix(s, `"`) {
		return Label{}, "", inputErrorf("metric", ReasonBadMetric, "the value of label %q is not quoted", name)
	}
	value, rest, err := parseLabelValue(name, s[1:], MaxLabelValueBytes)
	return Label{name, value}, rest, err
}

// parseLabelValue parses a label value of at most limit bytes, up to its closing quote.
func parseLabelValue(label, s string, limit int) (value, rest string, err error) {
	plain := 0
	for plain < len(s) && ' ' <= s[plain] && s[plain] <= '~' && s[plain] != '"' && s[plain] != '\\' {
		plain++
	}
	if plain < len(s) && s[plain] == '"' && plain <= limit {
		return s[:plain], s[plain+1:], nil
	}
	var b strings.Builder
	for i := 0; i < len(s); {
		r, size := utf8.DecodeRuneInString(s[i:])
		switch {
		case r == '"':
			if b.Len() > limit {
				return "", "", limitExceededError("metric", ReasonTooLong, b.Len(), limit, "bytes in the value of label "+label)
			}
			return b.String(), s[i+1:], nil
		case r == '\\':
			i++
			c, ok := unescapeByte(s[i:])
			if !ok {
				return "", "", inputErrorf("metric", ReasonBadMetric, `label %q: unknown escape, use \" \\ or \n`, label)
			}
			b.WriteByte(c)
		case !unicode.IsPrint(r):
			return "", "", inputErrorf("metric", ReasonBadMetric, "label %q: %U is not printable", label, r)
		default:
			b.WriteString(s[i : i+size])
		}
		i += size
	}
	return "", "", inputErrorf("metric", ReasonBadMetric, "the value of label %q has no closing quote", label)
}

// unescapeByte returns the byte for the escape sequence at the start of s, which follows a backslash.
func unescapeByte(s string) (byte, bool) {
	if s == "" {
		return 0, false
	}
	switch s[0] {
	case '"', '\\':
		return s[0], true
	case 'n':
		return '\n', true
	}
	return 0, false
}

var labelValueEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// canonicalMetric sorts the labels and returns the metric's canonical text. That is never longer
// than the text from which the labels were parsed.
func canonicalMetric(name string, labels []Label) (Metric, error) {
	if len(labels) == 0 {
		return Metric(name), nil
	}
	slices.SortFunc(labels, func(a, b Label) int { return strings.Compare(a.Name, b.Name) })
	var b strings.Builder
	b.Grow(unescapedMetricLength(name, labels))
	b.WriteString(name)
	for i, l := range labels {
		if i == 0 {
			b.WriteByte('{')
		} else {
			if labels[i-1].Name == l.Name {
				return "", inputErrorf("metric", ReasonBadMetric, "label %q is given twice", l.Name)
			}
			b.WriteByte(',')
		}
		b.WriteString(l.Name)
		b.WriteString(`="`)
		b.WriteString(labelValueEscaper.Replace(l.Value))
		b.WriteByte('"')
	}
	b.WriteByte('}')
	return Metric(b.String()), nil
}

// nameLength returns the length of the name at the start of s, or 0 if there is none. Only metric
// names may contain colons.
func nameLength(s string, colon bool) int {
	for i := range len(s) {
		c := s[i]
		letter := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || c == '_' || colon && c == ':'
		if !letter && (i == 0 || c < '0' || '9' < c) {
			return i
		}
	}
	return len(s)
}

// checkName validates the name of a label, or with colon that of a metric.
func checkName(name string, colon bool) error {
	if name == "" || nameLength(name, colon) != len(name) {
		return inputErrorf("metric", ReasonBadMetric, "%.40q is not a valid name", name)
	}
	return nil
}

func trimLeadingBlanks(s string) string {
	for s != "" && (s[0] == ' ' || s[0] == '\t') {
		s = s[1:]
	}
	return s
}

// firstRune returns the first rune of s as text, for messages.
func firstRune(s string) string {
	_, size := utf8.DecodeRuneInString(s)
	return s[:size]
}
