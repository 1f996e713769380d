package intake

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/window"
)

// Errors for a name or tag that cannot be mapped to a metric.
var (
	ErrName = NewRejection("bad_name", "the name has characters that cannot be shown, or is too long")
	ErrTag  = NewRejection("bad_tag", "a tag has no name, is given twice, too long, or has characters that cannot be shown")
)

// Labels holds the labels of a measurement in the order received. A name may occur with several
// values.
type Labels []window.Label

// Add appends a label, and maps its name to a valid label name. If the name is empty or has
// unprintable characters, Metric later rejects the labels.
func (l *Labels) Add(name, value string) {
	*l = append(*l, window.Label{Name: name, Value: value})
	(*l)[len(*l)-1:].MapNames()
}

// MapNames maps each name from another system to a valid label name, in place.
func (l Labels) MapNames() {
	for i := range l {
		label, ok := LabelName(l[i].Name)
		if !ok {
			label = "" // package window rejects an empty name, so Metric will fail
		}
		l[i].Name = label
	}
}

// Set replaces all values of a label, whose name must be valid.
func (l *Labels) Set(label window.Label) {
	l.Delete(label.Name)
	*l = append(*l, label)
}

// Delete removes all values of a label.
func (l *Labels) Delete(name string) {
	*l = slices.DeleteFunc(*l, func(old window.Label) bool { return old.Name == name })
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

// Describe formats an incoming name and its labels as name{label="value",...}. Unlike the function
// Metric, it keeps names as they are, and does not join the values of a label. For input that needs
// neither change, both functions return the same text.
//
// The result does not depend on label order, duplicate labels or labels with empty values. Describe
// may reorder the labels.
func Describe(name string, labels Labels) string {
	labels.sort()
	var buffer [512]byte
	b, separator := append(buffer[:0], name...), byte('{')
	for i, l := range labels {
		if l.Value == "" || i > 0 && l == labels[i-1] {
			continue
		}
		b = append(append(append(b, separator), l.Name...), '=', '"')
		b, _ = appendEscaped(b, l.Value) // the function Metric rejects invalid values, so they need no error here
		b, separator = append(b, '"'), ','
	}
	if separator == ',' {
		b = append(b, '}')
	}
	return string(b)
}

// LabelName maps a name from another system to a valid label name. It returns false if the name is
// empty or has unprintable characters.
func LabelName(name string) (string, bool) {
	var buffer [64]byte
	label, ok := appendName(buffer[:0], name, false)
	if string(label) == name {
		return name, ok
	}
	return string(label), ok
}

// Metric maps a name and labels from another system to a metric, or returns a *Rejection.
//
// In names, ASCII punctuation other than : becomes _, so page.load becomes page_load. A non-ASCII
// character is replaced by its code point, so größe becomes gr_uf6__udf_e. The ASCII part of a name
// is preserved, so token patterns such as shop_* still match. Several values of one label are
// sorted and joined with commas.
//
// Metric may reorder the labels. Its result shares no memory with its arguments.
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
	return "", ErrTag // there are too many labels, or they are too long
}

// RepairedMetric is Metric, but passes label values through RepairLabelValue instead of rejecting
// them. The several values of one label are repaired after they are joined. Input that Metric
// accepts has the same result.
func RepairedMetric(name string, labels Labels) (window.Metric, error) {
	m, err := Metric(name, labels)
	if !errors.Is(err, ErrTag) {
		return m, err
	}

	labels.sort()
	var repaired Labels
	var values []string
	for i, l := range labels {
		values = append(values, l.Value)
		if i+1 < len(labels) && labels[i+1].Name == l.Name {
			continue
		}

		joined := strings.Join(slices.Compact(values), ",")
		repaired = append(repaired, window.Label{Name: l.Name, Value: RepairLabelValue(joined)})
		values = values[:0]
	}

	return Metric(name, repaired)
}

// appendName appends name, mapped to the character set of package window. It returns false if the
// name is empty or has unprintable characters.
func appendName(b []byte, name string, allowColon bool) ([]byte, bool) {
	if len(name) == 0 {
		return b, false
	}
	if '0' <= name[0] && name[0] <= '9' {
		b = append(b, '_')
	}
	for i, r := range name {
		switch {
		case isNameRune(r, allowColon):
			b = append(b, byte(r))
		case !isPrintable(r, name[i:]):
			return b, false
		case r >= utf8.RuneSelf:
			b = append(strconv.AppendInt(append(b, '_', 'u'), int64(r), 16), '_')
		default:
			b = append(b, '_')
		}
	}
	return b, true
}

func isNameRune(r rune, allowColon bool) bool {
	return 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '_' || r == ':' && allowColon
}

// RepairLabelValue returns value unchanged if it is a valid label value. Otherwise it replaces
// unprintable characters, truncates the text, and appends ~ and a hash of the original, so that
// different values stay different. It also repairs node names, which have the same limits. Its
// results are stored, so they must never change.
func RepairLabelValue(value string) string {
	text := strings.Map(func(r rune) rune {
		if window.IsPrintable(r) {
			return r
		}
		return utf8.RuneError
	}, value)
	if text == value && len(value) <= window.MaxLabelValueBytes {
		return value
	}
	sum := sha256.Sum256([]byte(value))
	suffix := "~" + hex.EncodeToString(sum[:8])
	return Shorten(text, window.MaxLabelValueBytes-len(suffix)) + suffix
}

// isPrintable reports whether r, the first rune of text, is printable and was decoded from valid
// UTF-8.
func isPrintable(r rune, text string) bool {
	return window.IsPrintable(r) && (r != utf8.RuneError || strings.HasPrefix(text, string(utf8.RuneError)))
}

// appendLabels sorts the labels and appends them in the form {a="b",c="1,2"}.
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
		if b, ok = appendEscaped(b, l.Value); !ok || len(b) > window.MaxMetricBytes {
			return b, false
		}
	}
	return append(b, '"', '}'), true
}

// appendEscaped appends a label value with quotes and backslashes escaped. It returns false if the
// value is too long or unprintable.
func appendEscaped(b []byte, value string) ([]byte, bool) {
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
