package intake

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/window"
)

// Why a metric is refused.
var (
	ErrName = NewRefusal("bad_name", "the name has characters that cannot be shown, or is too long")
	ErrTag  = NewRefusal("bad_tag", "a tag has no name, is given twice, too long, or has characters that cannot be shown")
)

// Labels are the values of each label, as they were found.
type Labels map[string][]string

// Add adds a label. Several values of one name are kept. Metric refuses labels with a name
// that is empty or cannot be shown.
func (l Labels) Add(name, value string) {
	label, ok := appendName(nil, name, false)
	if !ok {
		label = nil // which is no name for package window either
	}
	if !slices.Contains(l[string(label)], value) {
		l[string(label)] = append(l[string(label)], value)
	}
}

// LabelName returns the label name for a name of another system, or false if it has none.
func LabelName(name string) (string, bool) {
	label, ok := appendName(nil, name, false)
	return string(label), ok
}

// Metric returns the metric for a name and labels of another system, or a *Refusal. What
// is no letter, digit, _ or : becomes _ in names, so that page.load is page_load. Several
// values of a label are sorted and joined: a,b.
func Metric(name string, labels Labels) (window.Metric, error) {
	text, ok := appendName(nil, name, true)
	if !ok || len(text) > window.MaxMetricBytes {
		return "", ErrName
	}
	if text, ok = appendLabels(text, labels); !ok {
		return "", ErrTag
	}
	m, err := window.ParseMetric(string(text))
	switch {
	case err == nil:
		return m, nil
	case len(labels) == 0:
		return "", ErrName
	}
	return "", ErrTag // too many labels
}

// appendName appends a name as package window knows them. False means that it
// is empty or has characters that no name is meant to have.
func appendName(b []byte, name string, colon bool) ([]byte, bool) {
	if len(name) == 0 {
		return b, false
	}
	if '0' <= name[0] && name[0] <= '9' {
		b = append(b, '_')
	}
	for len(name) > 0 {
		r, size := utf8.DecodeRuneInString(name)
		name = name[size:]
		switch {
		case 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z', '0' <= r && r <= '9', r == ':' && colon:
			b = append(b, byte(r))
		case r == utf8.RuneError && size == 1, !unicode.IsPrint(r):
			return b, false
		default:
			b = append(b, '_')
		}
	}
	return b, true
}

// appendLabels appends labels in any order, {a="b",c="1,2"}.
func appendLabels(b []byte, labels Labels) ([]byte, bool) {
	open := byte('{')
	for name, values := range labels {
		slices.Sort(values)
		b = append(append(b, open), name...)
		b = append(b, '=', '"')
		var ok bool
		if b, ok = appendQuoted(b, strings.Join(values, ",")); !ok {
			return b, false
		}
		b = append(b, '"')
		open = ','
	}
	if open == '{' {
		return b, true
	}
	return append(b, '}'), true
}

// appendQuoted appends the inside of a label value.
func appendQuoted(b []byte, value string) ([]byte, bool) {
	if len(value) > window.MaxLabelValueBytes {
		return b, false
	}
	for len(value) > 0 {
		r, size := utf8.DecodeRuneInString(value)
		if r == utf8.RuneError && size == 1 || !unicode.IsPrint(r) {
			return b, false
		}
		if r == '"' || r == '\\' {
			b = append(b, '\\')
		}
		b = append(b, value[:size]...)
		value = value[size:]
	}
	return b, true
}
