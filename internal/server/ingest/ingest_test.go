package ingest

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

func newTestIngester(t testing.TB, limits validate.Limits) *Ingester {
	t.Helper()
	node, f := nodetest.Open(t)
	in := New(Config{Node: node, Forwarder: f, Limiter: validate.NewLimiter(limits), Metrics: metrics.New(), Errors: nodetest.Errors})
	t.Cleanup(in.Close)
	return in
}
