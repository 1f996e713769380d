package promql

import (
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/intake"
)

// Ingest escapes the names of metrics and labels that are not ASCII. An expression with the
// original name would find nothing, so a warning gives the stored name.

// escapeName returns the stored form of a name, and false if the name is ASCII.
func escapeName(name string) (string, bool) {
	if !strings.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) {
		return name, false
	}
	metric, err := intake.Metric(name, nil)
	return metric.Name(), err == nil
}

// escapeSeriesName is escapeName for a metric name. A suffix such as _bucket is not escaped,
// because it is not stored.
func escapeSeriesName(name string) (string, bool) {
	forms := formsOf(name)
	shortest := forms[len(forms)-1]
	escaped, ok := escapeName(shortest.name)
	return escaped + shortest.suffix, ok
}

// warnEscapedLabels warns of the labels that the expression names and s has only escaped.
func (v *evaluation) warnEscapedLabels(s *selection) {
	names := slices.Sorted(maps.Keys(v.mentions.listed))
	for _, m := range s.selector.LabelMatchers {
		names = append(names, m.Name)
	}
	for _, name := range names {
		if escaped, ok := escapeName(strings.ReplaceAll(name, ":", "_")); ok && s.has(escaped) {
			v.Warn("dmt escapes names that are not ASCII: write %.1000s for the label %.200s", escaped, name)
		}
	}
}
