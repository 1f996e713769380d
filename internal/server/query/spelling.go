package query

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/server/promql/spelling"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// selectorToken matches a quoted value or a name in a selector.
var selectorToken = lazy.Regexp(`"(\\.|[^"\\])*"|[\w:]+`)

// EscapedNames implements spelling.Source.
func (r *Reader) EscapedNames(old string) []string { return r.raftNode.Store().EscapedNames(old) }

// FirstValue implements spelling.Source.
func (r *Reader) FirstValue(ctx context.Context, f storage.Filter) (int64, error) {
	return runRead(ctx, r, func(ctx context.Context) (int64, error) { return r.raftNode.Store().FirstValue(ctx, f) })
}

// mayHaveOldSpelling reports whether a name in the selector, or one of the labels, may stand for
// another stored name.
func mayHaveOldSpelling(source spelling.Source, selector window.Metric, labels ...string) bool {
	names := append(selectorToken().FindAllString(string(selector), 1+2*window.MaxMatchers), labels...)
	return slices.ContainsFunc(names, func(name string) bool { return len(source.EscapedNames(name)) > 0 })
}

func (r *Reader) resolveOldSpellings(ctx context.Context, q *window.Query, now time.Time) (warnings []string) {
	return ResolveOldSpellings(ctx, r.raftNode.Store(), q, now)
}

// ResolveOldSpellings replaces the old spellings in q by stored names, and returns warnings for the
// result. It leaves q unchanged after an error, which the query itself then reports.
func ResolveOldSpellings(ctx context.Context, source spelling.Source, q *window.Query, now time.Time) (warnings []string) {
	if q.Quarantined || len(q.GroupBy) > window.MaxMatchers || !mayHaveOldSpelling(source, q.Metric, q.GroupBy...) {
		return nil
	}
	valid, err := window.Query{Metric: q.Metric, Span: q.Span}.Check(now, 1) // without steps, the base width does not matter
	if err != nil {
		return nil
	}
	resolver := spelling.Resolver{Source: source, Span: valid.Span}
	resolver.Span.From -= int64(q.Range / time.Second)
	name, err := resolver.Metric(ctx, valid.Metric.Name())
	resolveLabel := func(label string) string {
		stored, labelErr := resolver.Label(ctx, storage.Filter{Names: []string{name}}, label)
		err = cmp.Or(err, labelErr)
		return stored
	}
	conditions := selectorToken().ReplaceAllStringFunc(string(valid.Metric[len(valid.Metric.Name()):]), resolveLabel)
	groupBy := slices.Clone(q.GroupBy)
	for i, label := range groupBy {
		if stored := resolveLabel(label); !slices.Contains(groupBy, stored) {
			groupBy[i] = stored
		}
	}
	if err == nil {
		q.Metric, q.GroupBy = window.Metric(name+conditions), groupBy
	}
	return slices.Compact(resolver.Warnings)
}

// SpellingWarnings returns the warnings of ResolveOldSpellings, for a read whose result has no place for them.
func SpellingWarnings(ctx context.Context, source Source, q window.Query) []string {
	return ResolveOldSpellings(ctx, source, &q, source.Now())
}

// RestoreGroupNames gives the labels of results the names by which the query asked for them.
func RestoreGroupNames(results []window.Result, groupBy []string) {
	for i := range results {
		for k, l := range results[i].Labels {
			if l.Name != groupBy[k] {
				results[i].Labels = slices.Clone(results[i].Labels) // storage may still use the slice
				results[i].Labels[k].Name = groupBy[k]
			}
		}
	}
}
