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

// Labels are the labels of a measurement, as they were found. A name may have several values.
type Labels []window.Label

// Add adds a label. Metric refuses labels with a name that is empty or cannot be shown.
func (l *Labels) Add(name, value string) {
	label, ok := LabelName(name)
	if !ok {
		label = "" // which is no name for package window either
	}
	*l = append(*l, window.Label{Name: label, Value: value})
}

// Set replaces all values of a label, whose name must be valid.
func (l *Labels) Set(label window.Label) {
	*l = append(slices.DeleteFunc(*l, func(old window.Label) bool { return old.Name == label.Name }), label)
}

// Exceed reports whether there are more than limit different names. It may reorder the labels.
func (l Labels) Exceed(limit int) bool {
	if len(l) <= limit {
		return false
	}
	l.sort()
	for i := range l {
		if i == 0 || l[i].Name != l[i-1].Name {
			limit--
		}
	}
	return limit < 0
}

func (l Labels) sort() {
	slices.SortFunc(l, func(a, b window.Label) int {
		if byName := strings.Compare(a.Name, b.Name); byName != 0 {
			return byName
		}
		return strings.Compare(a.Value, b.Value)
	})
}

// LabelName returns the label name for a name of another system, or false if it has none.
func LabelName(name string) (string, bool) {
	var buffer [64]byte
	label, ok := appendName(buffer[:0], name, false)
	if string(label) == name {
		return name, ok
	}
	return string(label), ok
}

// Metric returns the metric for a name and labels of another system, or a *Refusal. What
// is no letter, digit, _ or : becomes _ in names, so that page.load is page_load. Several
// values of a label are sorted and joined: a,b. Metric may reorder the labels. Its result
// shares no memory with its arguments.
func Metric(name string, labels Labels) (window.Metric, error) {
	var buffer [512]byte
	text, ok := appendName(buffer[:0], name, true)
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
	return "", ErrTag // too many labels, or too long ones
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
	for i, r := range name {
		switch {
		case 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z', '0' <= r && r <= '9', r == '_', r == ':' && colon:
			b = append(b, byte(r))
		case !isPrintable(r, name[i:]):
			return b, false
		default:
			b = append(b, '_')
		}
	}
	return b, true
}

// isPrintable reports whether r, with which text begins, is valid UTF-8 and can be shown.
func isPrintable(r rune, text string) bool {
	return unicode.IsPrint(r) && (r != utf8.RuneError || strings.HasPrefix(text, string(utf8.RuneError)))
}

// appendLabels sorts the labels and appends them, {a="b",c="1,2"}.
func appendLabels(b []byte, labels Labels) ([]byte, bool) {
	if len(labels) == 0 {
		return b, true
	}
	labels.sort()
	for i, l := range labels {
		switch {
		case i == 0:
			b = append(append(append(b, '{'), l.Name...), '=', '"')
		case l.Name != labels[i-1].Name:
			b = append(append(append(b, '"', ','), l.Name...), '=', '"')
		case l.Value != labels[i-1].Value:
			b = append(b, ',')
		default:
			continue
		}
		var ok bool
		if b, ok = appendQuoted(b, l.Value); !ok || len(b) > window.MaxMetricBytes {
			return b, false
		}
	}
	return append(b, '"', '}'), true
}

// appendQuoted appends the inside of a label value.
func appendQuoted(b []byte, value string) ([]byte, bool) {
	if len(value) > window.MaxLabelValueBytes {
		return b, false
	}
	copied := 0
	for i, r := range value {
		switch {
		case r == '"' || r == '\\':
			b, copied = append(append(b, value[copied:i]...), '\\'), i
		case (r < ' ' || r > '~') && !isPrintable(r, value[i:]):
			return b, false
		}
	}
	return append(b, value[copied:]...), true
}
