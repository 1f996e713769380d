package server

import (
	"log/slog"

	"github.com/distributed-median-tracker/dmt/internal/otlp"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// ingestConfig holds the dependencies of an Ingester.
type ingestConfig struct {
	Node      *raftfsm.Node
	Forwarder *forwarder
	Limiter   *caps
	Metrics   *meters
	Errors    errorMapper

	// CallerByName returns the holder of the named token, or nil.
	CallerByName func(name string) *caller

	Log         *slog.Logger
	OTLP        otlp.Options
	RemoteWrite remotewrite.Options
}

// ingester accepts writes on any member. It is safe for concurrent use.
type ingester struct {
	node         *raftfsm.Node
	forwarder    *forwarder
	caps         *caps
	meters       *meters
	errs         errorMapper
	callerByName func(name string) *caller

	log        *slog.Logger
	otlp       otlp.Options
	prometheus remotewrite.Options
	seldom     seldom

	toLeader *coalescer // used while following
	toLog    *coalescer // used while leading
	lanes    lanes
	shares   shares
}

// newIngester returns an Ingester, which the caller must close.
func newIngester(cfg ingestConfig) *ingester {
	s := &ingester{
		node: cfg.Node, forwarder: cfg.Forwarder, caps: cfg.Limiter, meters: cfg.Metrics, errs: cfg.Errors, callerByName: cfg.CallerByName,
		log: cfg.Log, otlp: cfg.OTLP, prometheus: cfg.RemoteWrite,
		lanes: lanes{now: cfg.Node.Now},
	}
	s.toLeader = newCoalescer(s.safely(s.passOn), 0)
	s.toLog = newCoalescer(s.safely(s.ingestAll), lingerTime)
	return s
}

// Close cancels coalesced calls and waits for them.
func (s *ingester) Close() {
	s.toLeader.close()
	s.toLog.close()
}

// bounds are the limits for batches that arrive now.
func (s *ingester) bounds() (bounds, error) {
	cluster, ok := s.node.Store().Cluster()
	if !ok {
		return bounds{}, errNotHere
	}
	// Asked before the clock is read: once settled it stays so for the term.
	unsettled := !s.node.ClockSettled()
	lim := boundsAt(cluster, s.node.ClockMs())
	// A longer retention brings nothing back, nor does a clock that was put back.
	lim.oldest = max(lim.oldest, s.node.Store().KeptFrom())
	lim.unsettled = unsettled
	return lim, nil
}
