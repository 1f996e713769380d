package ingest

import (
	"errors"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// upgradeRetryAfter is the pause before a sender repeats a write that waits for an
// upgrade. A longer one delays the values; a shorter one causes more futile requests.
const upgradeRetryAfter = 5 * time.Second

// retryAfterUpgrade makes a *raftfsm.FormatError retryable, because senders drop their
// data after a permanent error. It returns other errors unchanged.
func retryAfterUpgrade(err error) error {
	format, ok := errors.AsType[*raftfsm.FormatError](err)
	if !ok {
		return err
	}
	detail := api.ErrorDetail{Reason: api.ReasonMemberTooOld, Field: "members", Limit: format.Member, RetryAfterMs: upgradeRetryAfter.Milliseconds()}
	return api.Error(connect.CodeUnavailable, detail, "%s", rpcerr.Message(err))
}

// checkWidths rejects a request with entries wider than a base bucket while the cluster
// cannot record their width. Followers must check this before they forward, because a
// leader of an older release would store the entries without it.
func (in *Ingester) checkWidths(req *dmtv1.IngestRequest) error {
	err := in.node.CheckCoarsen()
	if err == nil {
		return nil
	}
	cluster, known := in.node.Store().Cluster()
	isWide := func(e *dmtv1.Entry) bool { return known && window.Width(e.GetWidthS()) > cluster.Tiers.Base() }
	for _, b := range req.GetBatches() {
		if slices.ContainsFunc(b.GetEntries(), isWide) {
			return retryAfterUpgrade(err)
		}
	}
	return nil
}

// checkMetrics rejects a request with a metric that not all members can read yet.
// Followers must check this before they forward, because a leader of an older release
// would reject the entry permanently.
func (in *Ingester) checkMetrics(req *dmtv1.IngestRequest) error {
	if in.node.FormatEnabled(storage.ClusterFormat2) {
		return nil
	}
	for _, b := range req.GetBatches() {
		for _, e := range b.GetEntries() {
			if err := in.node.CheckMetric(e.GetMetric()); err != nil {
				return retryAfterUpgrade(err)
			}
		}
	}
	return nil
}

// CheckMetric returns a retryable error if not all members can read a metric yet.
func (in *Ingester) CheckMetric(m window.Metric) error {
	return retryAfterUpgrade(in.node.CheckMetric(string(m)))
}
