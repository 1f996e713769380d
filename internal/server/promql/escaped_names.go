package promql

import (
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// Metric and label names with non-ASCII characters are escaped at ingestion. An expression with the
// original name would find nothing, so a warning gives the stored name.

// escapeName returns the escaped form under which a non-ASCII name is stored. It returns false if
// the name is ASCII or invalid.
func escapeName(name string) (string, bool) {
	if !strings.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) {
		return name, false
	}
	metric, err := intake.Metric(name, nil)
	return metric.Name(), err == nil
}

// escapeSeriesName escapes a non-ASCII metric name in the same way as ingestion does. It keeps a
// suffix such as _bucket unchanged. It returns false if the name is ASCII or invalid.
func escapeSeriesName(name string) (string, bool) {
	forms := nameCandidates(name)
	shortest := forms[len(forms)-1]
	escaped, ok := escapeName(shortest.name)
	return escaped + shortest.classicSuffix, ok
}

// warnEscapedLabels warns about each non-ASCII label name in the expression that the selected
// metric has only in its escaped form.
func (v *evaluation) warnEscapedLabels(s *resolvedSelector) {
	names := slices.Sorted(maps.Keys(v.labelUsage.groupingLabelNames))
	for _, m := range s.selector.LabelMatchers {
		names = append(names, m.Name)
	}
	for _, name := range names {
		if escaped, ok := escapeName(strings.ReplaceAll(name, ":", "_")); ok && s.hasLabel(escaped) {
			v.Warn("dmt escapes names that are not ASCII: write %.1000s for the label %.200s", escaped, name)
		}
	}
}
