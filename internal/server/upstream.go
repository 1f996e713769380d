package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
)

// upstreamDrainTimeout is how long Shutdown waits for calls to the upstream Prometheus. With a
// larger value, a hanging upstream delays a restart for longer.
const upstreamDrainTimeout = 3 * time.Second

const exposedUpstreamWarning = "the cluster has no tokens, so every client of this member can query the upstream Prometheus " +
	"with the member's credentials: create tokens, as docs/security.md describes"

// newUpstreamClient returns the client of the upstream Prometheus, or nil if no upstream is
// configured. The client holds no resources before its first call.
func newUpstreamClient(o Options, serverMetrics *metrics.Metrics) (*upstream.Client, error) {
	cfg := o.Upstream
	if cfg.URL == "" {
		return nil, cfg.Check()
	}
	listen := o.Listen
	if o.Listener != nil {
		listen = o.Listener.Addr().String()
	}
	if err := cfg.CheckNotSelf(listen, o.Advertise); err != nil {
		return nil, err
	}
	cfg.Logger, cfg.Observe = o.Logger, serverMetrics.ObserveUpstream
	return upstream.New(cfg)
}

// probeUpstream implements coverage.API.
func (f *frontend) probeUpstream(ctx context.Context, path string, form url.Values) (json.RawMessage, error) {
	res, err := f.upstream.CallOptional(ctx, path, form)
	if errors.Is(err, upstream.ErrHanging) {
		return nil, coverage.ErrHanging
	}
	if e, ok := errors.AsType[*upstream.Error](err); ok && e.Status == http.StatusUnprocessableEntity {
		return nil, fmt.Errorf("%w: %w", coverage.ErrTooLarge, err)
	}
	if len(res.Warnings) > 0 {
		return res.Data, fmt.Errorf("%w: %s", coverage.ErrPartial, res.Warnings[0])
	}
	return res.Data, err
}

// warnIfUpstreamExposed waits until the member is ready. If the cluster has no tokens, it then
// warns that anyone who reaches the member can query the upstream Prometheus through it.
func (s *Server) warnIfUpstreamExposed() {
	if s.raftNode.WaitReady(s.shutdownCtx) == nil && !s.auth.HasTokens() {
		s.log.Warn(exposedUpstreamWarning, "upstream", s.upstream.String())
	}
}
