package ingest

import (
	"cmp"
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

// UpgradeRetryDelay is how long a client waits before it retries a write that needs a newer cluster
// format. With a longer delay, the values arrive later once the upgrade is done. A shorter delay
// causes more futile requests.
const UpgradeRetryDelay = 5 * time.Second

// MakeFormatErrorRetryable converts a *raftfsm.FormatError to a retryable error, because senders
// drop their data after a permanent error. It returns other errors unchanged.
func MakeFormatErrorRetryable(err error) error {
	format, ok := errors.AsType[*raftfsm.FormatError](err)
	if !ok {
		return err
	}
	detail := api.ErrorDetail{Reason: api.ReasonMemberTooOld, Field: "members", Limit: format.Member, RetryAfterMs: UpgradeRetryDelay.Milliseconds()}
	return api.Error(connect.CodeUnavailable, detail, "%s", rpcerr.Message(err))
}

// checkCoarseEntriesSupported rejects a request with coarse values if the cluster format is too old
// to record their bucket width. A follower must check this before it forwards the request, because
// a leader of an older release would silently drop the width.
func (in *Ingester) checkCoarseEntriesSupported(req *dmtv1.IngestRequest) error {
	err := in.Node.CheckCoarsen()
	if err == nil {
		return nil
	}
	cluster, known := in.Node.Store().Cluster()
	isWide := func(e *dmtv1.Entry) bool { return known && window.Width(e.GetWidthS()) > cluster.Tiers.Base() }
	for _, b := range req.GetBatches() {
		if slices.ContainsFunc(b.GetEntries(), isWide) {
			return MakeFormatErrorRetryable(err)
		}
	}
	return nil
}

// checkEntriesSupported rejects a request with a metric or a sketch that not all members can read
// yet. Followers must check this before they forward, because a leader of an older release would
// reject the entry permanently.
func (in *Ingester) checkEntriesSupported(req *dmtv1.IngestRequest) error {
	if in.Node.FormatEnabled(storage.ClusterFormat3) {
		return nil
	}
	for _, b := range req.GetBatches() {
		for _, e := range b.GetEntries() {
			if err := cmp.Or(in.Node.CheckMetric(e.GetMetric()), in.Node.CheckSketch(e.GetSketch())); err != nil {
				return MakeFormatErrorRetryable(err)
			}
		}
	}
	return nil
}

// CheckMetric returns a retryable error if some member's release cannot read m yet, because m is
// too long or has a resource label.
func (in *Ingester) CheckMetric(m window.Metric) error {
	return MakeFormatErrorRetryable(in.Node.CheckMetric(string(m)))
}
