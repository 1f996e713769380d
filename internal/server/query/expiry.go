package query

import (
	"context"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// ExportEnd describes a finished export.
type ExportEnd struct {
	AppliedIndex  uint64
	ExpiredBefore int64    // as in window.Answer
	Widening      []string // the warning of a widened window, if any
}

// DescribeExport returns ExportEnd.ExpiredBefore and Widening for a validated query. It reads no rows.
func DescribeExport(ctx context.Context, db *storage.DB, q window.Query, grid federation.Grid) (before int64, widening []string, _ error) {
	q.ByNode = true
	err := db.QueryPartials(ctx, storage.WindowsQuery{Query: q}, federation.Options{Grid: grid, OnlyExpiry: true}, func(p federation.Part) error {
		before = p.Head.ExpiredBefore
		widening = p.Head.Widening
		return nil
	})
	return before, widening, err
}

// ExpiredNames returns the sorted names that may have lost values of a span to expiry. It reads local state
// without contacting the leader.
func (r *Reader) ExpiredNames(ctx context.Context, span window.Span, awaits storage.AwaitFunc) ([]string, error) {
	return runRead(ctx, r, func(ctx context.Context) ([]string, error) {
		return r.raftNode.Store().ExpiredNames(ctx, storage.Filter{Span: span, Awaits: awaits})
	})
}
