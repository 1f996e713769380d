// Package spelling resolves the old spellings of metric and label names in reads. Releases up to
// 0.2.0 stored größe as gr__e, and later ones store it as gr_uf6__udf_e.
package spelling

import (
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxOverlapSeconds is how long both spellings may receive values during an upgrade. If they do so
// for longer, they are taken for two names. A longer time would mistake a rarely used name for an
// old spelling more often.
const maxOverlapSeconds = int64(window.Day)

// Source lists the stored names. storage.DB implements it, and documents the methods.
type Source interface {
	EscapedNames(old string) []string
	Names(context.Context, storage.Filter) (map[string][]string, error)
	FirstValue(context.Context, storage.Filter) (int64, error)
}

// Resolver resolves the names of one read. A name stands for an escaped name if that is the only one
// with this old spelling, and the name itself has no data from the start of the read on. Metrics
// that the context hides are ignored.
type Resolver struct {
	Source   Source
	Span     window.Span // the absolute span of the read
	Warnings []string    // one for each name whose data the read does not get in full
}

// Metric returns the stored name for a metric name.
func (r *Resolver) Metric(ctx context.Context, name string) (string, error) {
	return r.resolve(ctx, name, func(name string) storage.Filter { return storage.Filter{Names: []string{name}} })
}

// Label returns the stored name for a label of some metrics, whose filter has no conditions on labels.
func (r *Resolver) Label(ctx context.Context, metrics storage.Filter, label string) (string, error) {
	return r.resolve(ctx, label, func(label string) storage.Filter {
		metrics.Labels = []storage.LabelCondition{match.Present(label)}
		return metrics
	})
}

func (r *Resolver) resolve(ctx context.Context, name string, filterOf func(string) storage.Filter) (_ string, err error) {
	hasDataSince := func(name string, from int64) bool {
		var found map[string][]string
		f := filterOf(name)
		if err == nil {
			f.Span = window.Span{From: from, To: window.MaxTime}
			found, err = r.Source.Names(ctx, f)
		}
		return len(found) > 0
	}
	escaped := slices.DeleteFunc(r.Source.EscapedNames(name), func(name string) bool { return !hasDataSince(name, window.MinTime) })
	if err != nil || len(escaped) != 1 {
		return name, err
	}
	first, err := r.Source.FirstValue(ctx, filterOf(escaped[0]))
	switch {
	case hasDataSince(name, first+maxOverlapSeconds):
	case !hasDataSince(name, r.Span.From):
		return escaped[0], err
	case first < r.Span.To || r.Span.IsAll():
		r.Warnings = append(r.Warnings, fmt.Sprintf("%s may continue as %s from %s on: query that name too, or a later time",
			name, escaped[0], window.FormatTime(first)))
	}
	return name, err
}
