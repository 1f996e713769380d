// Package ingest is the write path. It accepts batches of sketches, raw values
// and the points of other protocols on any member, and has the leader store
// each of them exactly once.
package ingest

import (
	"log/slog"

	"github.com/distributed-median-tracker/dmt/internal/otlp"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// Config holds the dependencies of an Ingester.
type Config struct {
	Node      *raftfsm.Node
	Forwarder *forward.Forwarder
	Limiter   *validate.Limiter
	Metrics   *metrics.Metrics
	Errors    rpcerr.Mapper

	// CallerByName returns the holder of the named token, or nil.
	CallerByName func(name string) *auth.Caller

	Log         *slog.Logger
	OTLP        otlp.Options
	RemoteWrite remotewrite.Options
}

// Ingester accepts writes on any member. It is safe for concurrent use.
type Ingester struct {
	node         *raftfsm.Node
	forwarder    *forward.Forwarder
	caps         *validate.Limiter
	meters       *metrics.Metrics
	errs         rpcerr.Mapper
	callerByName func(name string) *auth.Caller

	log        *slog.Logger
	otlp       otlp.Options
	prometheus remotewrite.Options
	seldom     seldom

	toLeader *coalescer // used while following
	toLog    *coalescer // used while leading
	lanes    lanes
	shares   shares
}

// New returns an Ingester, which the caller must close.
func New(cfg Config) *Ingester {
	s := &Ingester{
		node: cfg.Node, forwarder: cfg.Forwarder, caps: cfg.Limiter, meters: cfg.Metrics, errs: cfg.Errors, callerByName: cfg.CallerByName,
		log: cfg.Log, otlp: cfg.OTLP, prometheus: cfg.RemoteWrite,
		lanes: lanes{now: cfg.Node.Now},
	}
	s.toLeader = newCoalescer(s.safely(s.passOn), 0)
	s.toLog = newCoalescer(s.safely(s.ingestAll), lingerTime)
	return s
}

// Close cancels coalesced calls and waits for them.
func (s *Ingester) Close() {
	s.toLeader.close()
	s.toLog.close()
}

// bounds are the limits for batches that arrive now.
func (s *Ingester) bounds() (validate.Validator, error) {
	cluster, ok := s.node.Store().Cluster()
	if !ok {
		return validate.Validator{}, rpcerr.ErrNotLeader
	}
	// Asked before the clock is read: once settled it stays so for the term.
	unsettled := !s.node.ClockSettled()
	lim := validate.NewValidator(cluster, s.node.ClockMs())
	// A longer retention brings nothing back, nor does a clock that was put back.
	lim.Oldest = max(lim.Oldest, s.node.Store().KeptFrom())
	lim.ClockUnsynced = unsettled
	return lim, nil
}
