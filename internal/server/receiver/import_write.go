package receiver

import (
	"cmp"
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// importEntryBytes is the target size of an import's log entries. Live writes wait for a larger entry
	// longer, and smaller ones cost more fsyncs.
	importEntryBytes = 512 << 10

	// reportCoverSeconds is how long after its bucket storage takes a reported series to be live. The
	// replicated state depends on it, so it cannot change.
	reportCoverSeconds = 30
)

// importWrite turns replayed series into writes without checkpoints, and commits them.
type importWrite struct {
	rc             *Receiver
	limits         entryLimits
	outcomes       *outcome.Tally
	classicLayouts map[*replay.Series][]*dmtv1.ImportLayout

	series         []importedSeries
	layouts        map[storage.MarkKey][]*intake.Point
	points, values uint64
	span           window.Span // of the points
}

// importedSeries holds the deltas and the reports of a series, each in time order.
type importedSeries struct {
	*replay.Series
	deltas  []storage.Delta
	reports []storage.SeriesReport
}

func (w *importWrite) prepare(ctx context.Context, replayed []*replay.Series) error {
	w.layouts = make(map[storage.MarkKey][]*intake.Point)
	var withLeadIn []storage.Marked
	var paces []stream.Pace
	for _, s := range replayed {
		if len(s.Events) == 0 {
			continue
		}

		var m storage.Marked
		for _, e := range s.LeadIn {
			if e.Values != nil {
				m.Deltas = append(m.Deltas, storage.Delta{Start: e.Start})
			} else {
				m.Reports = append(m.Reports, storage.SeriesReport{At: e.Start, Ended: e.Point.End})
			}
		}
		deltas, reports := len(m.Deltas), len(m.Reports)
		if err := w.appendEvents(&m, s); err != nil {
			return err
		}

		withLeadIn = append(withLeadIn, m)
		paces = append(paces, paceOfFirstStream(s.Events))
		w.series = append(w.series, importedSeries{s, m.Deltas[deltas:], m.Reports[reports:]})
		w.addLayouts(s)
	}

	// The stored live spans lie outside this time, and say nothing about these gaps. So the deltas are named only afterwards.
	if err := w.rc.Node.Store().ConfirmGaps(ctx, withLeadIn, paces); err != nil {
		return err
	}
	for _, s := range w.series {
		for i := range s.deltas {
			s.deltas[i].Metric, s.deltas[i].Node = string(s.Metric), s.Node
		}
	}
	return nil
}

// paceOfFirstStream returns the final pace of the first event's stream, which stands for all streams of a merged series.
func paceOfFirstStream(events []replay.Event) stream.Pace {
	previous := events[0].Point
	pace := stream.Pace{OwnsSeries: previous.Stream.OwnsSeries}
	for _, e := range events {
		if p := e.Point; p.Stream.Key == previous.Stream.Key && p.Replica == previous.Replica && p.At > previous.At && !p.End {
			pace = pace.Add(time.Duration(p.At - previous.At))
			previous = p
		}
	}
	return pace
}

// appendEvents leaves out the reports that earlier events imply, as storage.DB.NeededReports does for live data.
func (w *importWrite) appendEvents(m *storage.Marked, s *replay.Series) error {
	base := int64(w.limits.Tiers.Base())
	liveUntil := window.MinTime
	m.Deltas = slices.Grow(m.Deltas, len(s.Events))
	for _, e := range s.Events {
		if !e.Point.End {
			w.points++
			w.span = spanset.Enclosing(w.span, window.Span{From: e.Start, To: e.Start + base})
		}
		if e.Values != nil && !w.limits.admitValues(e.Values.Count()) {
			w.outcomes.Add(reasonValueRate, e.Point.Describe(e.Values.Count()))
			e.Values = nil
		}

		switch {
		case e.Values != nil:
			encoded, err := w.limits.Encode(e.Values)
			if err != nil {
				return err
			}
			gap := possibleGapSeconds(w.limits.Validator, *e.Point, e.Since)
			m.Deltas = append(m.Deltas, storage.Delta{Start: e.Start, Sketch: encoded, Count: e.Values.Count(), GapSeconds: gap})
			w.values += e.Values.Count()
			liveUntil = e.Start + base
		case e.Point.End:
			m.Reports = append(m.Reports, storage.SeriesReport{Metric: string(s.Metric), Node: s.Node, At: e.Start, Ended: true})
			liveUntil = e.Start + base
		case e.Start >= liveUntil:
			m.Reports = append(m.Reports, storage.SeriesReport{Metric: string(s.Metric), Node: s.Node, At: e.Start})
			liveUntil = e.Start + base + reportCoverSeconds
		}
	}

	// The last value may include omitted scrapes. At the start of a wide bucket and without a report, it would
	// pass for coarse, and the next import would leave the rest of that bucket empty.
	last, tiers := s.Events[len(s.Events)-1], w.limits.Tiers
	if s.GoesOn && last.Values != nil && len(tiers) > 1 && tiers[1].Width.Floor(last.Start) == last.Start {
		m.Reports = append(m.Reports, storage.SeriesReport{Metric: string(s.Metric), Node: s.Node, At: last.Start})
	}
	return nil
}

// addLayouts keeps the first and the last point of each run with the same bucket edges.
func (w *importWrite) addLayouts(s *replay.Series) {
	var ends []*intake.Point
	for _, e := range s.Events {
		switch last := len(ends) - 1; {
		case !hasLayout(e.Point):
		case last > 0 && slices.Equal(ends[last].Explicit.Edges, e.Point.Explicit.Edges):
			ends[last] = e.Point
		default:
			ends = append(ends, e.Point, e.Point)
		}
	}

	stored := window.Span{From: s.Events[0].Start, To: s.Events[len(s.Events)-1].Start + int64(w.limits.Tiers.Base())}
	for _, l := range w.classicLayouts[s] {
		span := stored.Intersect(api.ImportSpanFromProto(l.GetSpan()))
		for _, at := range []int64{span.From, span.To} {
			p := *s.Events[0].Point
			p.At = at * int64(time.Second)
			p.Explicit = &sketch.Explicit{Edges: l.GetEdges()}
			if !span.Empty() && hasLayout(&p) {
				ends = append(ends, &p)
			}
		}
	}

	if len(ends) > 0 {
		key := layout.Key(s.Metric)
		w.layouts[key] = append(w.layouts[key], ends...)
	}
}

// commit stores each series atomically. The seams must have been read in the given term.
func (w *importWrite) commit(ctx context.Context, term uint64) error {
	release, err := w.reserveCapacity()
	if err != nil {
		return err
	}
	defer release()

	// The edges come first, because a repeated request skips the series that are stored.
	for len(w.layouts) > 0 {
		if err := w.rc.commitLayouts(ctx, w.layouts, new(layoutCache)); err != nil {
			return err
		}
	}

	var entry []storage.Marked
	var stats metrics.Commit
	sizeBytes := 0
	for i, s := range w.series {
		entry = s.appendWrites(entry)
		stats.Applied++
		stats.Sketches += len(s.deltas)
		for _, d := range s.deltas {
			stats.Values += d.Count
			stats.Bytes += len(d.Sketch)
		}

		sizeBytes += streamOverheadBytes + (len(s.deltas)+len(s.reports))*(len(s.Metric)+len(s.Node))
		if sizeBytes+stats.Bytes < importEntryBytes && i < len(w.series)-1 {
			continue
		}
		if err := w.propose(ctx, term, entry, stats); err != nil {
			return err
		}
		entry = nil
		stats, sizeBytes = metrics.Commit{}, 0
	}
	return nil
}

func (w *importWrite) propose(ctx context.Context, term uint64, entry []storage.Marked, stats metrics.Commit) error {
	// Another leader may have moved the seams.
	node := w.rc.Node
	if err := cmp.Or(ctx.Err(), node.WaitLeading(ctx)); err != nil {
		return err
	}
	if _, current := node.Store().Applied(); current != term {
		return rpcerr.ErrNotLeader
	}
	if err := w.rc.Limiter.TakeValues(stats.Values); err != nil {
		return err
	}

	// The entry may commit after its caller has gone. Until then, no other request may read the seams.
	outcomes, err := node.IngestMarked(context.WithoutCancel(ctx), entry)
	for _, o := range outcomes {
		err = cmp.Or(err, ingest.ErrorForOutcome(o, "write_request"))
	}
	if err == nil {
		w.rc.Metrics.ObserveCommit(stats)
	}
	return err
}

// appendWrites appends the series in time order. A write applies its deltas before its reports, so one write
// would split an idle series into more live spans than storage keeps apart.
func (s *importedSeries) appendWrites(entry []storage.Marked) []storage.Marked {
	// Quarantined values make a series live only if it is known.
	if first := s.Events[0]; first.Values != nil && s.Seam.At == window.MaxTime {
		entry = append(entry, storage.Marked{Forget: true, Reports: []storage.SeriesReport{{Metric: string(s.Metric), Node: s.Node, At: first.Start}}})
	}

	for deltas, reports := s.deltas, s.reports; len(deltas)+len(reports) > 0; {
		var d, r int
		for d < len(deltas) && (len(reports) == 0 || deltas[d].Start <= reports[0].At) {
			d++
		}
		for r < len(reports) && (d == len(deltas) || reports[r].At < deltas[d].Start) {
			r++
		}

		entry = append(entry, storage.Marked{Forget: true, Deltas: deltas[:d], Reports: reports[:r]})
		deltas, reports = deltas[d:], reports[r:]
	}
	return entry
}

// reserveCapacity applies the cardinality limits to the series that the write makes live. It refuses all of
// them or none, because the next slice would close the time of a refused series for good.
func (w *importWrite) reserveCapacity() (release func(), _ error) {
	store, limiter := w.rc.Node.Store(), w.rc.Limiter
	b := &validate.Batch{Stream: true}
	for _, s := range w.series {
		last := s.Events[len(s.Events)-1]
		if last.Point.End || last.Start < storage.AliveFrom(w.rc.Node.Now().Unix()) {
			continue
		}

		if len(s.deltas) > 0 {
			b.Data.Deltas = append(b.Data.Deltas, storage.Delta{Metric: string(s.Metric), Node: s.Node, Start: window.MaxTime})
		} else {
			b.StreamFields.Reports = append(b.StreamFields.Reports, storage.SeriesReport{Metric: string(s.Metric), Node: s.Node})
		}
	}

	releaseValues, err := limiter.Reserve(store, []*validate.Batch{b}, func(int) string { return "write_request" })
	if err != nil {
		return nil, err
	}
	releaseReports, dropped := limiter.ReserveReports(store, []*validate.Batch{b})
	release = func() {
		releaseValues(true)
		releaseReports()
	}
	if len(b.Rejections) == 0 && dropped == 0 {
		return release, nil
	}

	release()
	reason, cause := api.ReasonTooMany, "the cluster has reached a limit on metrics, nodes or series"
	if len(b.Rejections) > 0 {
		reason, cause = b.Rejections[0].Reason, b.Rejections[0].Message
	}
	return nil, api.Error(connect.CodeFailedPrecondition, api.Detail(reason, "", ""),
		"the series of the last hour count as live, and %s; raise the limit, or import fewer names", cause)
}
