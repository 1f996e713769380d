package importer

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file finds the time whose values the cluster has already.

const (
	// seriesPerPlan keeps a request for runs and its response small. Each request makes the leader search the name.
	seriesPerPlan = 2000

	// edgeSeconds is the longest distance between two points of a run.
	edgeSeconds = 150

	// A fall that keeps over half of a total, and more than this many values, may be a glitch. A smaller number
	// loses more values of sparse series at a seam, and a larger one counts a larger glitch twice.
	maxSmallTotal = 30
)

var reasonOtherLabels = outcome.Reason{Kind: outcome.Duplicate, Code: "other_labels",
	Remedy: "dmt seems to have part of this time under other labels or nodes; if those are other measurements, pass --allow-overlap"}

var reasonMergedSeries = outcome.Reason{Kind: outcome.Duplicate, Code: "merged_series",
	Remedy: "a hole in a merged series is left, because later points may have its values; if an earlier import left it, pass --allow-overlap"}

var reasonSilentSender = outcome.Reason{Kind: outcome.Duplicate, Code: "silent_sender",
	Remedy: "a silent sender or a salvage may still bring the time after a series' data; if neither will, pass --allow-overlap"}

// storedRun is a run of a series or of its partner.
type storedRun struct {
	*dmtv1.StoredRun
	taken     window.Span // the run, and the earlier time whose values it has
	isSettled bool        // no older slice can extend taken
	sign      loadSign
}

// planSlice fetches the stored runs of the series that are new to this import, which has thus stored none of
// them itself. It also asks for stored series that may hold the same values under unrelated labels.
func (n *nameImport) planSlice(ctx context.Context, s *slice) error {
	byHash := make(map[uint64]*dmtv1.SourceSeries)
	var hashes []byte
	var unplanned []*dmtv1.SourceSeries
	mergedLabels := n.options.MergeRules.LabelsOf(s.name)
	for _, st := range s.streams {
		if st.Rejection != nil {
			continue
		}
		if byHash[st.hash] == nil {
			byHash[st.hash] = &dmtv1.SourceSeries{Metric: string(st.Metric), Node: st.Node}
			hashes = binary.BigEndian.AppendUint64(hashes, st.hash)
			if !n.isPlanned[st.hash] {
				n.isPlanned[st.hash] = true
				unplanned = append(unplanned, byHash[st.hash])
			}
		}
		if x, instance := byHash[st.hash], intake.RepairLabelValue(st.labels.Get(remotewrite.DefaultNodeLabel)); !slices.Contains(x.Instances, instance) {
			x.Instances = append(x.Instances, instance)
		}
		if len(byHash[st.hash].Instances) > 1 || slices.ContainsFunc(mergedLabels, st.labels.Has) {
			n.isMerged[st.hash] = true
		}
	}

	for series := range slices.Chunk(unplanned, seriesPerPlan) {
		plan, err := n.Cluster.PlanImport(ctx, &dmtv1.PlanImportRequest{Name: s.name, From: n.span.From, To: n.span.To, SeriesHashes: hashes, Series: series})
		if err != nil {
			return err
		}
		for _, run := range plan.GetRuns() {
			x := series[run.GetSeries()]
			hash := api.HashSeries(window.Metric(x.Metric), x.Node)
			n.runs[hash] = append(n.runs[hash], &storedRun{StoredRun: run, taken: window.Span{From: run.From, To: run.To}, isSettled: run.FirstValues == 0})
		}
	}

	if err := n.extendCoarseRuns(ctx, s); err != nil {
		return sourceError{err}
	}
	if err := n.findUnselectedSeries(ctx, s); err != nil {
		return sourceError{err}
	}

	if !n.AllowOverlap {
		request := &dmtv1.PlanImportRequest{Name: s.name, From: s.span.From, To: s.span.To, SeriesHashes: hashes}
		request.LabelHashes, request.CommonLabels = summariseLabels(byHash)
		if err := n.findDoubtfulTime(ctx, s, request); err != nil {
			return err
		}
	}

	if !n.hasHole && slices.ContainsFunc(s.streams, func(st *stream) bool { return n.leavesHole(s, st) }) {
		n.hasHole = true
		n.OnHole(s.name)
	}
	return nil
}

// findDoubtfulTime sets the time of a slice in which stored series that the source lacks may have its values.
func (n *nameImport) findDoubtfulTime(ctx context.Context, s *slice, request *dmtv1.PlanImportRequest) error {
	plan, err := n.Cluster.PlanImport(ctx, request)
	if err != nil || plan.GetDoubtFrom() == 0 && !plan.GetHasOtherSeries() {
		return err
	}

	// A selector hides series of the source. So does the span of the slice, if they share a wide bucket with it.
	if err := n.surveySource(ctx, s); err != nil {
		return sourceError{err}
	}
	request.SeriesHashes = slices.Concat(request.SeriesHashes, n.survey.hashes)
	if plan, err = n.Cluster.PlanImport(ctx, request); err != nil {
		return err
	}

	from := cmp.Or(plan.GetDoubtFrom(), window.MaxTime)
	if plan.GetHasOtherSeries() {
		from = min(from, plan.GetOtherSeriesFrom())
	}
	if from != window.MaxTime {
		s.doubt = window.Span{From: from - edgeSeconds, To: s.span.To}
	}
	return nil
}

// sourceSurvey lists all series that the source has of a name in a span.
type sourceSurvey struct {
	span   window.Span
	hashes []byte // as in PlanImportRequest.SeriesHashes
}

// surveySource makes n.survey cover the buckets in which the cluster keeps the time of a slice.
func (n *nameImport) surveySource(ctx context.Context, s *slice) error {
	width := max(n.base, finestKeptWidth(n.keptFromByWidth, s.span.From))
	span := window.Span{From: s.span.From - leadInSeconds, To: s.span.To + leadOutSeconds}.Outward(width)
	if span.Intersect(n.survey.span) == span {
		return nil
	}

	all := newSlice(&histogramName{name: s.name, selectors: []*Selector{{}}}, span, n.options)
	totals := []source.Selector{{s.matchSeriesNames(), matchAny(edgeLabel, "", "+Inf")}}
	err := readInParts(ctx, n.Source, totals, span, func(series source.Series) error {
		all.streamOf(series.Labels)
		return nil
	})
	if err != nil {
		return err
	}

	n.survey = sourceSurvey{span: span}
	for _, st := range all.streams {
		n.survey.hashes = binary.BigEndian.AppendUint64(n.survey.hashes, st.hash)
	}
	return nil
}

// leavesHole reports whether the window ends short of a series' other data, so that a later import cannot prove
// the time beside it to be missing. For a merged series without later data, the hole arises when remote write begins.
func (n *nameImport) leavesHole(s *slice, st *stream) bool {
	isMerged := n.isMerged[st.hash]
	if !isMerged && n.span.To > n.forgottenUntil {
		return false
	}

	taken, _ := n.takenTime(s, st.hash)
	isOpen := func(edge int64) bool {
		return !spanset.Overlaps(taken, window.Span{From: edge - edgeSeconds, To: edge + edgeSeconds})
	}
	if isMerged && len(taken) > 0 && taken[0].From < n.span.From && isOpen(n.span.From) {
		return true
	}

	// A series that ends within the window leaves no hole.
	goesOn := slices.ContainsFunc(st.totals(), func(c source.Chunk) bool { return secondOf(c.MaxMs) >= n.span.To })
	if len(taken) > 0 && taken[len(taken)-1].To > n.span.To {
		return isMerged && isOpen(n.span.To)
	}
	return goesOn && isOpen(n.span.To)
}

// findUnselectedSeries records the series of the source that a selector hides, if they might pass for partners. With
// {error="timeout"}, the stored series without that label would look as if the label had been dropped. The span of
// the slice hides series in the same way.
func (n *nameImport) findUnselectedSeries(ctx context.Context, s *slice) error {
	var hasPartner bool
	var earlierEnds spanset.Set
	for _, st := range s.streams {
		for _, r := range n.runsOf(st.hash) {
			hasPartner = hasPartner || r.Partner != 0 && r.taken.Overlaps(s.span)
			if r.Partner != 0 && r.MayContinue && r.To <= s.span.From {
				earlierEnds = spanset.Add(earlierEnds, window.Span{From: r.To - leadInSeconds, To: r.To})
			}
		}
	}

	all := newSlice(&histogramName{name: s.name, selectors: []*Selector{{}}}, s.span, n.options)
	record := func(series source.Series) error {
		if hash := all.streamOf(series.Labels).hash; !n.isPlanned[hash] {
			n.isPlanned[hash] = false
		}
		return nil
	}

	// A silent partner may be a series that has ended in the source too.
	names, totals := s.matchSeriesNames(), matchAny(edgeLabel, "", "+Inf")
	for _, span := range earlierEnds {
		if err := readInParts(ctx, n.Source, []source.Selector{{names, totals}}, span, record); err != nil {
			return err
		}
	}

	// A partner agrees in all shared labels, so only one of the two series has the selector's label.
	var hidden []source.Selector
	for _, selector := range s.selectors {
		for _, m := range selector.others {
			other := labels.MustNewMatcher(labels.MatchEqual, m.Name, "")
			if m.Matches("") {
				other = labels.MustNewMatcher(labels.MatchNotEqual, m.Name, "")
			}
			hidden = append(hidden, source.Selector{names, totals, other})
		}
	}
	if !hasPartner || len(hidden) == 0 {
		return nil
	}
	return readInParts(ctx, n.Source, hidden, s.span, record)
}

// summariseLabels returns the fields label_hashes and common_labels of a PlanImportRequest.
func summariseLabels(series map[uint64]*dmtv1.SourceSeries) (hashes []uint64, common []string) {
	uses := make(map[window.Label]int)
	for _, s := range series {
		for _, node := range api.PossibleNodes(s) {
			uses[window.Label{Value: node}]++
		}
		for _, l := range window.Metric(s.Metric).Labels() {
			uses[l]++
			uses[window.Label{Name: l.Name}]++
		}
	}

	for l, count := range uses {
		hashes = append(hashes, api.HashSeries(window.Metric(l.Name), l.Value))
		if l.Name != "" && l.Value == "" && count == len(series) {
			common = append(common, l.Name)
		}
	}
	return hashes, common
}

// runsOf returns the runs that have values of a series. A series that the source has too is no partner.
func (n *nameImport) runsOf(hash uint64) []*storedRun {
	return slices.DeleteFunc(slices.Clone(n.runs[hash]), func(r *storedRun) bool {
		_, isInSource := n.isPlanned[r.Partner]
		return r.Partner != 0 && (isInSource || n.AllowOverlap)
	})
}

// suspectedSpan is a time whose values the cluster may have or get. Only AllowOverlap fills it.
type suspectedSpan struct {
	window.Span
	reason *outcome.Reason
}

// takenTime returns the time that a series must not get, and the parts of it that rest on a suspicion.
func (n *nameImport) takenTime(s *slice, hash uint64) (taken spanset.Set, suspected []suspectedSpan) {
	suspect := func(span window.Span, reason *outcome.Reason) {
		if !n.AllowOverlap && !span.Empty() {
			taken = spanset.Add(taken, span)
			suspected = append(suspected, suspectedSpan{span, reason})
		}
	}

	suspect(s.doubt, &reasonOtherLabels)
	runs := n.runsOf(hash)
	for _, r := range runs {
		// Each stream of a merged series resumes at its own time, so the first rows prove nothing about the hole.
		if n.isMerged[hash] && r.PreviousTo != 0 {
			suspect(window.Span{From: r.PreviousTo, To: r.From}, &reasonMergedSeries)
		}

		if r.Partner != 0 {
			suspect(r.taken, &reasonOtherLabels)
		} else {
			taken = spanset.Add(taken, r.taken)
		}
	}

	// Later runs are not reported as missing.
	for _, r := range runs {
		if r.MayContinue {
			for _, span := range spanset.Subtract(spanset.Add(nil, window.Span{From: r.To, To: window.MaxTime}), taken) {
				suspect(span, &reasonSilentSender)
			}
		}
	}
	return taken, suspected
}

// findOpenRuns returns the runs of a node's series whose first rows may have values of the slice. If the node has
// nothing to fill, it counts the scrapes as skipped, and returns false.
func (n *nameImport) findOpenRuns(s *slice, node string) (open map[*storedRun]uint64, isWanted bool, _ error) {
	open = make(map[*storedRun]uint64)
	var skipped uint64
	for _, st := range s.byNode[node] {
		taken, suspected := n.takenTime(s, st.hash)
		totals := st.totals()
		if len(taken) == 0 || len(totals) == 0 {
			isWanted = true
			continue
		}

		var err error
		if n.samples, err = decodeChunks(n.samples[:0], totals); err != nil {
			return nil, false, err
		}
		var free spanset.Set
		skippedBefore := skipped
		for _, v := range n.samples {
			switch at := secondOf(v.AtMs); {
			case v.IsStale() || !s.span.Contains(at):
			case !spanset.Contains(taken, at):
				free = append(free, window.Span{From: at, To: at + 1})
			default:
				skipped++
				if i := slices.IndexFunc(suspected, func(x suspectedSpan) bool { return x.Contains(at) }); i >= 0 {
					n.result.skip(*suspected[i].reason, 0)
				}
			}
		}

		if skipped > skippedBefore {
			n.series.add(st.hash)
		}
		isWanted = isWanted || len(free) > 0
		for _, r := range n.runsOf(st.hash) {
			if !r.isSettled && spanset.Overlaps(free, window.Span{From: r.PreviousTo, To: r.From}) {
				open[r] = st.hash
			}
		}
	}

	if !isWanted && skipped > 0 {
		n.result.skip(replay.ReasonPresent, skipped)
	}
	return open, isWanted, nil
}

// examineNode returns the tracks of a node with their taken time, or none if the node has nothing to fill.
func (n *nameImport) examineNode(ctx context.Context, s *slice, node string, d *decoder) ([]track, error) {
	open, isWanted, err := n.findOpenRuns(s, node)
	if err != nil || !isWanted {
		return nil, err
	}

	var firstRows spanset.Set
	for r := range open {
		for _, span := range r.FirstRows {
			firstRows = spanset.Add(firstRows, window.Span{From: r.From - leadInSeconds, To: span.To})
		}
	}
	if err := s.lookAhead(ctx, n.Source, node, firstRows); err != nil {
		return nil, err
	}

	for _, st := range s.byNode[node] {
		if !n.isPlanned[st.hash] {
			n.isPlanned[st.hash] = false
		}
		for _, r := range n.runs[st.hash] {
			for _, span := range append(slices.Clip(r.FirstRows), api.ImportSpanToProto(r.taken)) {
				st.keepAround(span.From, edgeSeconds)
				st.keepAround(span.To, edgeSeconds)
			}
		}
	}
	tracks, err := d.decodeNode(s.byNode[node])
	if err == nil && mayCutAnywhere(tracks, s.span) {
		// The first point after a cut must not have the values of omitted scrapes, which another import may store.
		whole := decoder{fromMs: d.fromMs, skip: func(outcome.Reason, int64) {}, columns: d.columns}
		tracks, err = whole.decodeNode(s.byNode[node])
	}
	if err != nil {
		return nil, err
	}

	bySeries := make(map[uint64][]track)
	for _, t := range tracks {
		bySeries[t.hash] = append(bySeries[t.hash], t)
	}
	for r, hash := range open {
		r.reachBack(joinReplicas(bySeries[hash]), n.base)
	}

	for hash, list := range bySeries {
		taken, _ := n.takenTime(s, hash)
		if n.isPlanned[hash] {
			series := &dmtv1.ImportSeries{Hash: hash, Taken: lists.Map(taken, api.ImportSpanToProto)}
			for _, t := range list {
				series.Layouts = append(series.Layouts, t.layouts...)
				t.examined = series
			}
		}
	}
	for i, t := range tracks { // the rules must not take a point of the look ahead for the next one
		tracks[i].points = t.points[:t.indexAfter((s.span.To+leadOutSeconds)*1000)]
	}
	return tracks, nil
}

// joinReplicas returns the scrapes of each histogram in time order.
func joinReplicas(tracks []track) (histograms [][]point) {
	byKey := make(map[[16]byte][]point)
	for _, t := range tracks {
		byKey[t.Stream.Key] = append(byKey[t.Stream.Key], t.points...)
	}
	for _, points := range byKey {
		slices.SortFunc(points, func(a, b point) int { return cmp.Compare(a.atMs, b.atMs) })
		histograms = append(histograms, slices.DeleteFunc(points, point.isEnd))
	}
	return histograms
}

// gainAt returns the new values of a scrape, and whether it is the first of a restarted process. In doubt, the
// gain is too low.
func gainAt(points []point, i int) (gain float64, isRestart bool) {
	p := points[i]
	if i == 0 {
		return p.total, false
	}
	previous := points[i-1].total
	if (p.hasFallen || p.total < previous) && p.total <= max(previous/2, maxSmallTotal) {
		return p.total, true
	}
	return p.total - previous, false
}

// reachBack compares the first rows of the run with the gain of its series' histograms in the same time. An
// excess was measured earlier, so the run takes the scrapes that add up to it, at most back to a restart.
func (r *storedRun) reachBack(histograms [][]point, base window.Width) {
	excess := float64(r.FirstValues)
	var firstGain, lastGain float64
	for k, points := range histograms {
		t := track{points: points}
		from := t.indexAfter(r.From * 1000)
		var gain float64
		for _, span := range r.FirstRows {
			for i := t.indexAfter(span.From * 1000); i < t.indexAfter(span.To*1000); i++ {
				gain, _ = gainAt(points, i)
				excess -= gain
				if i == from {
					firstGain += gain
				}
			}
		}
		lastGain += gain
		histograms[k] = points[:from]
	}

	// The rows have exactly these scrapes, of which the first may be a baseline.
	r.isSettled = true
	if excess == 0 || excess == -firstGain {
		return
	}

	// The rows have values of a hole. If they have lost some of their own, the excess understates how many.
	if r.PreviousTo != 0 && excess > lastGain {
		excess = max(excess, float64(r.FirstValues))
	}

	// The rows may come from a replica that scraped a moment earlier.
	excess += lastGain

	// Any one of the histograms may have caused the whole excess.
	for _, points := range histograms {
		limit := r.PreviousTo
		if n := len(points); limit == 0 && n > 0 && points[n-1].total > excess { // it has not counted in full
			limit = r.From - edgeSeconds
		}

		rest := excess
		for i, p := range slices.Backward(points) {
			if rest <= 0 || p.total == 0 || secondOf(p.atMs) < limit {
				break
			}
			r.taken.From = min(r.taken.From, base.Floor(secondOf(p.atMs)))
			r.isSettled = r.isSettled && i > 0

			gain, isRestart := gainAt(points, i)
			if isRestart {
				break
			}
			rest -= gain
		}
	}
}
