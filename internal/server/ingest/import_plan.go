package ingest

import (
	"context"
	"encoding/binary"
	"slices"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/storagehook"
	"github.com/distributed-median-tracker/dmt/internal/ingest/intake"
	"github.com/distributed-median-tracker/dmt/internal/ingest/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/window"
)

// Plan tells how the leader would import a name. The caller need not have the right to read, so the response
// has no stored labels, nodes or values.
func (im *Importer) Plan(ctx context.Context, req *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	if c := auth.CallerOf(ctx); c.Scoped {
		req.Token = c.Name
	}

	res, err := forward.AtLeader(ctx, im.in.forwarder, req, im.planAtLeader, dmtv1connect.TrackerClient.PlanImport)
	return res, refuseOldLeader(err)
}

func (im *Importer) planAtLeader(ctx context.Context, req *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	if _, err := im.catchUp(ctx); err != nil {
		return nil, err
	}
	validator, err := im.in.newValidator()
	if err != nil {
		return nil, err
	}

	res := &dmtv1.PlanImportResponse{
		NodeLabel:      im.options.NodeLabel,
		ReplicaLabels:  im.options.ReplicaLabels,
		IgnoresClassic: im.options.IgnoreClassic,
		BaseWidthS:     int64(validator.Tiers.Base()),
	}
	if req.GetName() == "" {
		return res, nil
	}

	metric, skipped := im.checkName(req.GetName(), req.GetToken())
	if skipped != nil {
		res.Skipped = newImportOutcome(*skipped)
		return res, nil
	}
	res.MergedLabels = im.options.MergeRules.LabelsOf(req.GetName())
	res.KeptFrom = max(validator.OldestStart, im.in.raftNode.Store().KeptFromOf(metric.Name()))

	span := window.Span{From: req.GetFrom(), To: req.GetTo()}
	if span.IsAll() {
		return res, nil
	}
	if err := checkImportSpan(span, validator.Tiers.Base()); err != nil {
		return nil, err
	}
	return res, im.findOtherSeries(ctx, req, metric.Name(), res)
}

// checkName returns the metric that a name is stored as, or the reason for skipping it.
func (im *Importer) checkName(name, token string) (window.Metric, *outcome.Reason) {
	metric, err := intake.Metric(name, nil)
	switch {
	case err != nil:
		return "", new(outcome.Rejection("bad_name", intake.ErrName.Error()))
	case im.options.IgnoreRules.Match(name):
		return "", &intake.ReasonIgnoredName
	case token == "":
		return metric, nil
	}

	if caller := im.in.callerByName(token); caller == nil || !caller.CanSee(metric) {
		return "", new(outcome.Rejection(errOutOfScope.Reason, errOutOfScope.Message))
	}
	return metric, nil
}

// findOtherSeries looks for stored series that the request does not list, among those that its token may write.
func (im *Importer) findOtherSeries(ctx context.Context, req *dmtv1.PlanImportRequest, name string, res *dmtv1.PlanImportResponse) error {
	const hashBytes = 8
	if len(req.GetSeriesHashes())%hashBytes != 0 {
		return api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, "series_hashes", ""), "each hash has %d bytes", hashBytes)
	}

	hashes := make([]uint64, 0, len(req.GetSeriesHashes())/hashBytes)
	for b := range slices.Chunk(req.GetSeriesHashes(), hashBytes) {
		hashes = append(hashes, binary.BigEndian.Uint64(b))
	}
	slices.Sort(hashes)

	return im.past.EachSeries(ctx, name, window.Span{From: req.GetFrom(), To: req.GetTo()}, func(s storagehook.Series, first int64) {
		_, isListed := slices.BinarySearch(hashes, api.HashSeries(s.Metric, s.Node))
		if !isListed && im.mayWrite(req.GetToken(), s) && (!res.HasOtherSeries || first < res.OtherSeriesFrom) {
			res.HasOtherSeries, res.OtherSeriesFrom = true, first
		}
	})
}
