package query

import (
	"cmp"
	"context"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/explain"
	"github.com/distributed-median-tracker/dmt/internal/server/hint"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Opener gives each request its Source. Reader and gateway.Clusters implement it.
type Opener interface {
	// Open does not block. ctx is that of the request, and identifies the caller.
	Open(ctx context.Context, r Request) Source
	Now() time.Time
}

// Request describes how a request uses the clusters of a gateway. A member ignores it.
type Request struct {
	// Partial permits results without the unavailable clusters.
	Partial bool
	// MissingClusters count as unavailable, and are not contacted.
	MissingClusters []string
	// Selectors holds the conditions of each selector that will be read after the first call. A cluster
	// that all of them and that call exclude is not contacted. With CatchUp, nil excludes none.
	Selectors [][]storage.LabelCondition
	// HidesClusterLabel omits api.ClusterLabel from LabelNames.
	HidesClusterLabel bool
}

// Notices tell how the results of a gateway differ from those of one cluster with all the data.
type Notices struct {
	MissingClusters []string
	Settings        []string // sentences on unequal precision and retention
}

// MissingText returns a sentence that names the missing clusters, or "".
func (n Notices) MissingText() string {
	if len(n.MissingClusters) == 0 {
		return ""
	}
	return "partial result: it lacks the values of these unavailable clusters: " + strings.Join(n.MissingClusters, ", ")
}

// Staleness tells how old the data of a source is. It is zero for current data.
type Staleness struct {
	Cause           string
	CompleteUntilMs int64 // the Unix time up to which the source has all values
}

// Notice returns a phrase for people, or "" for current data.
func (s Staleness) Notice() string {
	if s.Cause == "" {
		return ""
	}
	return "may be out of date: " + s.Cause
}

// MetricInfo describes a metric in one or more clusters.
type MetricInfo struct {
	storage.MetricInfo
	NodesUpperBound bool // Nodes and Buckets are sums over several clusters
}

// Source is the interface through which the read RPCs, the web UI and the Prometheus API read.
// Reader implements it for one member, and documents the methods.
//
// Callers describe the series to read only with data: selectors, a Search, and the conditions of
// packages window and match. They leave the callback Node of storage's filters nil. An implementation
// can thus pass a request on to another process. They call CatchUp or Await before any method
// without a consistency level, except SearchMetrics.
type Source interface {
	promql.Source
	Outcomes

	Now() time.Time
	Tiers() (window.Tiers, error)
	CatchUp(ctx context.Context, level string, zone *time.Location) (Staleness, error)
	Await(context.Context, Freshness) error
	MayReadAll(context.Context) bool
	Notices() Notices
	Concurrency() int // the number of metrics that a request should read at once

	Query(context.Context, window.Query, time.Time) (window.Answer, error)
	QueryParts(context.Context, window.Query, time.Time, evaluate.Form) (evaluate.Parts, error)
	QueryStream(context.Context, window.Query, time.Time, func(window.Query, window.Answer) error) error
	RankNodes(ctx context.Context, q window.OutliersQuery, now time.Time, minTop int) (evaluate.Ranking, error)
	Sketches(context.Context, window.Query, time.Time, func([]storage.Row) error) (ExportEnd, error)
	EachSeries(context.Context, window.Query, time.Time, func(explain.Series) error) (window.Answer, error)
	CheckNodes(ctx context.Context, q window.Query, hasData bool) (hint.NodeCheck, error)

	Metrics(context.Context, Freshness, *window.Selector) ([]MetricInfo, uint64, error)
	SearchMetrics(ctx context.Context, s Search, limit int) ([]MetricInfo, map[string]int, error)
	Nodes(context.Context, Freshness, window.Metric) ([]storage.NodeInfo, uint64, error)
	ExpiredNames(context.Context, window.Span, storage.AwaitFunc) ([]string, error)
	LabelValues(ctx context.Context, f storage.Filter, label string) ([]string, error)
	FirstValue(context.Context, storage.Filter) (int64, error)
	FirstSeries(ctx context.Context, f storage.Filter, limit int) ([]storage.Series, error)
}

// ParsePartial parses the URL parameter "partial".
func ParsePartial(form url.Values) (bool, error) {
	partial, err := strconv.ParseBool(cmp.Or(form.Get("partial"), "false"))
	if err != nil {
		return false, &window.InputError{Field: "partial", Reason: window.ReasonUnknown, Message: "must be true or false"}
	}
	return partial, nil
}
