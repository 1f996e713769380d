package receiver

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

func startReceiver(t testing.TB, cfg Config) *Receiver {
	cfg.Metrics, cfg.Errors = metrics.New(), nodetest.Errors
	core := ingest.New(cfg.Config)
	t.Cleanup(core.Close)

	rc := New(core, cfg)
	t.Cleanup(rc.Close)
	return rc
}

func newTestReceiver(t testing.TB, limits validate.Limits) *Receiver {
	t.Helper()
	node, f := nodetest.Open(t)
	return startReceiver(t, Config{Config: ingest.Config{Node: node, Forwarder: f, Limiter: validate.NewLimiter(limits)}})
}

func reasonOf(err error) string {
	detail, _ := api.FromError(err)
	return detail.GetReason()
}
