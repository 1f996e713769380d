package receiver

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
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

func newUpgradingReceiver(t *testing.T, old *nodetest.OldPeer) *Receiver {
	t.Helper()
	node := nodetest.OpenUpgrading(t, old)
	f := forward.New(node, nil, nodetest.Errors, func() {})
	t.Cleanup(f.Close)
	return startReceiver(t, Config{Config: ingest.Config{Node: node, Forwarder: f, Limiter: validate.NewLimiter(validate.Limits{})}})
}

func reasonOf(err error) string {
	detail, _ := api.FromError(err)
	return detail.GetReason()
}
