package query

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Source is the interface through which the read RPCs, the web UI and the Prometheus API read.
// Reader implements it for one member, and documents the methods.
//
// Callers describe the series to read only with data: selectors, a Search, and the conditions of
// packages window and match. They leave the callback Node of storage's filters nil. An implementation
// can thus pass a request on to another process.
type Source interface {
	promql.Source
	Outcomes

	Now() time.Time
	Tiers() (window.Tiers, error)
	CatchUp(ctx context.Context, level string, zone *time.Location) (notice string, err error)
	ChangedAt(window.Selector) (uint64, error)

	Query(context.Context, window.Query, time.Time) (window.Answer, error)
	QueryStream(context.Context, window.Query, time.Time, func(window.Query, window.Answer) error) error
	Outliers(context.Context, window.OutliersQuery, time.Time) (window.Outliers, error)
	RankNodes(context.Context, window.OutliersQuery, time.Time) (window.Outliers, error)
	Sketches(context.Context, window.Query, time.Time, func([]storage.Row) error) (uint64, error)
	Unmatched(ctx context.Context, q window.Query, hasData bool) ([]window.NodeMatch, error)

	Metrics(context.Context, Freshness, *window.Selector) ([]storage.MetricInfo, uint64, error)
	SearchMetrics(ctx context.Context, s Search, limit int) ([]storage.MetricInfo, map[string]int, error)
	Nodes(context.Context, Freshness, window.Metric) ([]storage.NodeInfo, uint64, error)
	LabelValues(ctx context.Context, f storage.Filter, label string) ([]string, error)
	FirstSeries(ctx context.Context, f storage.Filter, limit int) ([]storage.Series, error)
	Quarantines(context.Context, Freshness) ([]storage.Ruling, uint64, error)
}
