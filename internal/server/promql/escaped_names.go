package promql

import (
	"context"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/server/promql/spelling"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/storage"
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

// resolveOldSeriesName replaces an old spelling at the start of a name such as gr__e_seconds_count.
func resolveOldSeriesName(ctx context.Context, r *spelling.Resolver, name string) (string, error) {
	candidates := candidateStoredNames(name)
	for i, prefix := range candidates {
		if len(r.Source.EscapedNames(prefix)) == 0 {
			continue
		}
		if longer, err := r.Source.Names(ctx, storage.Filter{Names: candidates[:i]}); err != nil || len(longer) > 0 {
			return name, err
		}
		if stored, err := r.Metric(ctx, prefix); err != nil || stored != prefix {
			return stored + name[len(prefix):], err
		}
	}
	return name, nil
}

// resolveOldLabels adds the old spellings of label names in the expression to s.storedByAlias.
func (v *evaluation) resolveOldLabels(s *resolvedSelector, r *spelling.Resolver) error {
	for name := range v.labelUsage.allLabelNames {
		stored, err := r.Label(v.ctx, storage.Filter{Names: []string{s.name}}, name)
		if err != nil {
			return err
		}
		if stored != name {
			s.storedByAlias[name] = stored
			s.labelNames = slices.DeleteFunc(s.labelNames, func(label string) bool { return label == name })
		}
	}
	return nil
}

// WithStoredNames returns s with stored names in place of the old spellings of its metric and labels.
func (s Selector) WithStoredNames(ctx context.Context, r *spelling.Resolver) (Selector, error) {
	if name := s.Name(); name != "" && s.matchesName(name) {
		stored, err := resolveOldSeriesName(ctx, r, name)
		if err != nil {
			return s, err
		}
		s = s.WithoutName().WithName(stored)
	}
	var resolved Selector
	for _, m := range s.matchers {
		stored, err := r.Label(ctx, storage.Filter{Names: s.StoredNames(), Awaits: s.MayMatchRemoval}, m.Name)
		if err != nil {
			return s, err
		}
		resolved.matchers = append(resolved.matchers, renameMatcher(m, stored))
	}
	return resolved, nil
}
