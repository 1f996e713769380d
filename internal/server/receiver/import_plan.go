package receiver

import (
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Plan tells how the leader would import a name. The caller need not have the right to read, so the response
// has no stored labels, nodes or values: only times and counts of series that the caller may write.
func (im *Importer) Plan(ctx context.Context, req *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	if c := auth.CallerOf(ctx); c.Scoped {
		req.Token = c.Name
	}

	return forward.AtLeader(ctx, im.receiver.Forwarder.WithWorkTime(importWorkTime), req, im.planAtLeader, dmtv1connect.TrackerClient.PlanImport)
}

func (im *Importer) planAtLeader(ctx context.Context, req *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	if _, err := im.catchUp(ctx); err != nil {
		return nil, err
	}
	validator, err := im.receiver.core.NewValidator()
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
	res.KeptFrom = max(validator.OldestStart, im.receiver.Node.Store().KeptFromOf(metric.Name()))

	span := window.Span{From: req.GetFrom(), To: req.GetTo()}
	if span.IsAll() {
		return res, im.describeName(ctx, metric.Name(), validator.Tiers, res)
	}
	if err := checkImportSpan(span, validator.Tiers.Base()); err != nil {
		return nil, err
	}
	isOther, err := im.matchOtherSeries(req)
	if err != nil {
		return nil, err
	}
	if len(req.GetSeries()) > 0 {
		res.Runs, err = im.listRuns(ctx, req, metric.Name(), isOther)
		return res, err
	}
	return res, im.findOtherSeries(ctx, req, metric.Name(), isOther, res)
}

// describeName adds the retention of the tiers, the time of forgotten streams, and whether the name lacks live data.
func (im *Importer) describeName(ctx context.Context, name string, tiers window.Tiers, res *dmtv1.PlanImportResponse) error {
	now := im.receiver.Node.Now()
	res.KeptFromByWidth = make(map[int64]int64)
	_, horizons := tiers.Horizons(now.Unix())
	for i, tier := range tiers {
		res.KeptFromByWidth[int64(tier.Width)] = horizons[i]
	}

	res.ForgottenUntil = im.forgottenUntil(im.receiver.Node.Identity().History)

	// An import alone makes no series live this late.
	since := now.Add(time.Minute - replay.QueueDelay).Unix()
	groups, err := im.receiver.Node.Store().LiveGroups(ctx, storage.Filter{Names: []string{name}, Span: window.Span{From: since, To: window.MaxTime}}, nil, false)
	res.LacksLiveData = len(groups) == 0
	return err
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

	if caller := im.receiver.CallerByName(token); caller == nil || !caller.CanSee(metric) {
		return "", new(outcome.Rejection(errOutOfScope.Reason, errOutOfScope.Message))
	}
	return metric, nil
}

// matchOtherSeries returns a test for the series that a request does not list, and that its token may write.
func (im *Importer) matchOtherSeries(req *dmtv1.PlanImportRequest) (func(replay.SeriesID) bool, error) {
	const hashBytes = 8
	if len(req.GetSeriesHashes())%hashBytes != 0 {
		return nil, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, "series_hashes", ""), "each hash has %d bytes", hashBytes)
	}

	hashes := make([]uint64, 0, len(req.GetSeriesHashes())/hashBytes)
	for b := range slices.Chunk(req.GetSeriesHashes(), hashBytes) {
		hashes = append(hashes, binary.BigEndian.Uint64(b))
	}
	slices.Sort(hashes)

	return func(s replay.SeriesID) bool {
		_, isListed := slices.BinarySearch(hashes, api.HashSeries(s.Metric, s.Node))
		return !isListed && im.mayWrite(req.GetToken(), s)
	}, nil
}

// findOtherSeries looks for stored series that are no partners, and yet may have the values of the source.
func (im *Importer) findOtherSeries(ctx context.Context, req *dmtv1.PlanImportRequest, name string, isOther func(replay.SeriesID) bool, res *dmtv1.PlanImportResponse) error {
	slices.Sort(req.LabelHashes)
	sourceHas := func(label, value string) bool {
		_, ok := slices.BinarySearch(req.LabelHashes, api.HashSeries(window.Metric(label), value))
		return ok
	}

	return im.past.EachPastSeries(ctx, name, window.Span{From: req.GetFrom(), To: req.GetTo()}, nil, func(s replay.SeriesID, first int64) {
		if !isOther(s) {
			return
		}

		var differs, isOtherTarget, hasOwnLabel bool
		common := 0
		for _, l := range s.Metric.Labels() {
			if !sourceHas(l.Name, "") {
				hasOwnLabel = true
			} else if !sourceHas(l.Name, l.Value) {
				differs = true
				isOtherTarget = isOtherTarget || remotewrite.IsTargetLabel(l.Name)
			}
			if slices.Contains(req.GetCommonLabels(), l.Name) {
				common++
			}
		}

		switch sharesNode := sourceHas("", s.Node); {
		case isOtherTarget, differs && !sharesNode: // another job or cluster
		case !differs && sharesNode: // a partner
		case !differs && hasOwnLabel && common < len(req.GetCommonLabels()): // labelled by another pipeline
			res.DoubtFrom = min(first, cmp.Or(res.DoubtFrom, first))
		case !res.HasOtherSeries || first < res.OtherSeriesFrom:
			res.HasOtherSeries, res.OtherSeriesFrom = true, first
		}
	})
}

// listRuns returns the stored runs of the requested series and of their partners. A partner agrees with a
// series in all labels that both have, and its node is that of the series or the value of one of its labels.
func (im *Importer) listRuns(ctx context.Context, req *dmtv1.PlanImportRequest, name string, isOther func(replay.SeriesID) bool) (list []*dmtv1.StoredRun, _ error) {
	var stored []replay.SeriesID
	var users [][]int // of each stored series, as indexes into the request
	labels := make([][]window.Label, len(req.GetSeries()))
	indexesByNode := make(map[string][]int)
	for i, s := range req.GetSeries() {
		metric, err := window.ParseMetric(s.GetMetric())
		if err != nil || metric.Name() != name {
			return nil, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, "series", ""), "%.200q is no metric of the name", s.GetMetric())
		}
		if own := (replay.SeriesID{Metric: metric, Node: s.GetNode()}); im.mayWrite(req.GetToken(), own) {
			stored, users = append(stored, own), append(users, []int{i})
		}

		for _, node := range api.PossibleNodes(s) {
			indexesByNode[node] = append(indexesByNode[node], i)
		}
		labels[i] = append(metric.Labels(), window.Label{Name: im.options.NodeLabel, Value: s.GetNode()})
	}

	// A partner that fell silent before the window may still catch up.
	since := window.Span{From: req.GetFrom() - int64(storage.MarkMemory/time.Second), To: window.MaxTime}
	firstPartner := len(stored)
	onNode := func(node string) bool { return indexesByNode[node] != nil }
	err := im.past.EachPastSeries(ctx, name, since, onNode, func(s replay.SeriesID, _ int64) {
		if !isOther(s) {
			return
		}
		own := s.Metric.Labels()
		agreeing := slices.DeleteFunc(slices.Clone(indexesByNode[s.Node]), func(i int) bool { return labelsDiffer(own, labels[i]) })
		if len(agreeing) > 0 {
			stored, users = append(stored, s), append(users, slices.Clone(agreeing))
		}
	})
	if err != nil {
		return nil, err
	}

	runs, err := im.past.RunsOf(ctx, stored)
	if err == nil {
		err = im.awaitSilentStreams(ctx, req.GetName(), im.receiver.Node.Identity().History, runs)
	}
	if err != nil {
		return nil, err
	}
	seams, err := im.past.SeamsOf(ctx, stored)
	if err != nil {
		return nil, err
	}

	for k, s := range stored {
		var partner uint64
		if k >= firstPartner {
			partner = api.HashSeries(s.Metric, s.Node)
		}
		for _, i := range users[k] {
			list = appendRuns(list, uint32(i), partner, runs[k], im.receiver.Node.Now())

			// An omitted scrape would carry its values across the edge of a delete. The command omits none near
			// a run, even an empty one.
			for d := range spanset.Within(seams[k].Deleted, window.Span{From: req.GetFrom(), To: req.GetTo()}) {
				list = append(list, &dmtv1.StoredRun{Series: uint32(i), From: d.From, To: d.From}, &dmtv1.StoredRun{Series: uint32(i), From: d.To, To: d.To})
			}
		}
	}
	return list, nil
}

// awaitSilentStreams sets MayContinue for the last run of each series, if a stream fell silent at its end. The next
// point of that stream would bring all values since. Its key may differ from those of the source, and a checkpoint
// does not name its series, so only the time connects the two.
func (im *Importer) awaitSilentStreams(ctx context.Context, name, epoch string, runsBySeries [][]replay.Run) error {
	now := im.receiver.Node.Now()
	var lastRuns []*replay.Run
	var ends, silences spanset.Set
	for _, runs := range runsBySeries {
		if n := len(runs); n > 0 && runs[n-1].To <= storage.AliveFrom(now.Unix()) {
			lastRuns = append(lastRuns, &runs[n-1])
			ends = spanset.Add(ends, nearTime(runs[n-1].To))
		}
	}
	if len(lastRuns) == 0 {
		return nil
	}

	// EndedStreams omits a stream until its held step is settled.
	var keys []stream.Key
	for _, s := range im.past.HoldingStreams(stream.HoldsForSilence) {
		keys = append(keys, s.Key)
	}

	// Most imported runs end before any stream, so this bound usually keeps the list empty.
	silentAt := time.Unix(ends[len(ends)-1].To, 0).Add(storage.StreamSilence + time.Minute)
	for _, s := range im.past.EndedStreams(silentAt.UnixMilli(), math.MaxInt) {
		if spanset.Contains(ends, s.LastMs/1000) {
			keys = append(keys, s.Key)
		}
	}

	group := intake.GroupOfHash(intake.Hash([]byte(name)))
	for _, key := range keys {
		checkpoints, err := im.past.Marks(ctx, []stream.Key{key})
		if err != nil {
			return err
		}

		// Only the group of a scraped stream tells its name.
		header, _ := stream.Split(checkpoints[0])
		if header.Group == group || stream.LayoutOf(checkpoints[0]).Replica == 0 {
			silences = spanset.Add(silences, nearTime(header.LastMs/1000))
		}
	}

	forgotten := im.forgottenUntil(epoch)
	for _, r := range lastRuns {
		if r.To <= forgotten || spanset.Contains(silences, r.To) {
			r.MayContinue = true
		}
	}
	return nil
}

// forgottenUntil returns the time up to which a silent stream may have no checkpoint, or 0.
func (im *Importer) forgottenUntil(epoch string) int64 {
	// A restore has lost the streams that began after its backup. A salvage brings their values, unless their
	// checkpoints would have expired by now.
	if raftfsm.EpochBeganSince(epoch, time.UnixMilli(im.past.MarksKnownFrom())) {
		return storage.AliveFrom(im.receiver.Node.Now().Unix())
	}

	// Of the evicted and expired streams, only the newest point is known.
	if newest := im.past.ForgottenMs() / 1000; newest != 0 {
		return nearTime(newest).To
	}
	return 0
}

// nearTime returns the time within which a point may still belong to the edge of a run. An end marker can follow
// the last scrape by five minutes. A longer time leaves more holes.
func nearTime(t int64) window.Span { return window.Span{From: t - 360, To: t + 360} }

func labelsDiffer(a, b []window.Label) bool {
	return slices.ContainsFunc(a, func(x window.Label) bool {
		return slices.ContainsFunc(b, func(y window.Label) bool { return x.Name == y.Name && x.Value != y.Value })
	})
}

// appendRuns appends the runs of a stored series, extended by the time that its sender may still deliver.
func appendRuns(list []*dmtv1.StoredRun, series uint32, partner uint64, runs []replay.Run, now time.Time) []*dmtv1.StoredRun {
	var previousTo int64
	for i, r := range runs {
		run := &dmtv1.StoredRun{
			Series: series, Partner: partner, From: r.From, To: r.To, PreviousTo: previousTo, MayContinue: r.MayContinue,
			FirstValues: r.FirstValues, FirstRows: lists.Map(r.FirstRows, api.ImportSpanToProto),
			CoarseTo: r.CoarseTo, CoarseIsRecorded: r.CoarseIsRecorded,
			LastValues: r.LastValues, LastRows: lists.Map(r.LastRows, api.ImportSpanToProto),
		}
		if i > 0 && r.From > now.Add(-replay.QueueDelay).Unix() { // the values of the hole may still be held
			run.From = runs[i-1].To
		}
		if i == len(runs)-1 && r.To > storage.AliveFrom(now.Unix()) {
			run.To = window.MaxTime
		}
		list = append(list, run)

		// A run without values, such as a lone end marker, need not have moved the checkpoint.
		if i == 0 || r.FirstValues > 0 || !spanset.Contains(r.FirstRows, r.To-1) {
			previousTo = r.To
		}
	}
	return list
}
