package storage

import (
	"context"
	"slices"
	"time"

	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Before the leader proposes a write, it compares the write with the live spans. It drops the reports that
// they already imply, and the gaps that they disprove.

// dropRedundantReports implements DB.NeededReports.
func (sm *stateMachine) dropRedundantReports(list []SeriesReport) []SeriesReport {
	base := sm.cluster.Tiers.Base()
	return slices.DeleteFunc(list, func(r SeriesReport) bool {
		m := sm.catalogue.metricsByName[r.Metric]
		node, ok := sm.catalogue.nodeNumber(r.Node)
		if m == nil || !ok {
			// A live report adds the series. Keep a report that it has ended too, because the same
			// request may contain its first values.
			return false
		}
		s := m.recentSeries.find(node)
		switch {
		case s == nil || r.At < s.First:
			return false
		case r.Ended:
			return r.At < s.Last || r.At == s.Last && s.Signal == rows.SignalEnd
		}
		return r.At < liveTimeOfSpan(s.LiveSpan, base).To
	})
}

const (
	// maxIdleCheckpointSeconds is the greatest age of the checkpoint of a stream that keeps sending
	// points without new values.
	maxIdleCheckpointSeconds = int64(metricstream.Refresh/time.Second) + maxLiveGapSeconds

	// assumedIntervalSeconds stands in for the interval of a series that has had only one point. A
	// larger value misses more gaps after a first point. A smaller one takes the first interval of
	// more slow senders for a gap.
	assumedIntervalSeconds = 300

	// checkedIntervals is how far back a stream's interval must fit the live spans. With a smaller value,
	// more silences fit by chance. With a larger one, more unpunctual slow streams do not fit.
	checkedIntervals = 4
)

// measureGaps confirms the gaps of a write, given the stored live spans of its series.
func measureGaps(write *Marked, pace metricstream.Pace, spans []rows.LiveSpan, base window.Width) {
	reports := write.Reports
	for k := range write.Deltas {
		d := &write.Deltas[k]
		for ; len(reports) > 0 && reports[0].At < d.Start; reports = reports[1:] {
			spans = addLivenessSignal(spans, reports[0].At, reports[0].signal(), base)
		}
		spans = addLivenessSignal(spans, d.Start, rows.SignalValue, base)
		if d.GapSeconds > 0 {
			d.GapSeconds = measureGap(d, pace, spans, base)
		}
	}
}

// findSilentSeries clears the gaps that can be ruled out without reading the file. It returns the
// series of each write that has other gaps, by index in list. DB.mu is held.
func (sm *stateMachine) findSilentSeries(list []Marked) map[int]Series {
	series := make(map[int]Series)
	for i := range list {
		for k := range list[i].Deltas {
			d := &list[i].Deltas[k]
			if int64(d.GapSeconds) <= maxLiveGapSeconds+int64(sm.cluster.Tiers.Base()) {
				d.GapSeconds = 0
				continue
			}
			if sm.wasLiveBefore(d) {
				d.GapSeconds = 0
			} else {
				series[i] = Series{window.Metric(d.Metric), d.Node}
			}
		}
	}
	return series
}

// wasLiveBefore reports whether the census shows that a delta follows no gap. DB.mu is held.
func (sm *stateMachine) wasLiveBefore(d *Delta) bool {
	m := sm.catalogue.metricsByName[d.Metric]
	node, ok := sm.catalogue.nodeNumber(d.Node)
	if m == nil || !ok {
		return false
	}

	s := m.recentSeries.find(node)
	base := sm.cluster.Tiers.Base()
	age := int64(d.GapSeconds)
	return s != nil && age <= maxIdleCheckpointSeconds && s.First <= d.Start+int64(base)-age && isWithinLiveGap(s.Last, d.Start, base)
}

// readLiveSpans returns the live spans of some series, under the same keys.
func (v *view) readLiveSpans(ctx context.Context, series map[int]Series) (map[int][]rows.LiveSpan, error) {
	var metrics []*metric
	nodes := new(rows.NodeSet)
	keysBySeries := make(map[rows.SeriesKey][]int)
	for key, s := range series {
		m, err := v.findMetric(string(s.Metric))
		if err != nil {
			return nil, err
		}
		numbers, err := v.lookUpNodes(s.Node)
		if err != nil {
			return nil, err
		}

		if m != nil && len(numbers) > 0 {
			metrics = append(metrics, m)
			nodes.Add(numbers[0])
			k := rows.SeriesKey{Metric: m.number, Node: numbers[0]}
			keysBySeries[k] = append(keysBySeries[k], key)
		}
	}
	slices.SortFunc(metrics, compareMetricNumbers)
	metrics = slices.CompactFunc(metrics, func(a, b *metric) bool { return a.number == b.number })

	spans := make(map[int][]rows.LiveSpan)
	return spans, v.newLivenessScan(ctx, nodes, allTime).eachRow(metrics, func(m *metric, group uint32, row *rows.LivenessRow) error {
		for slot := range rows.SetBits(row.Present & nodes.Word(group)) {
			for _, key := range keysBySeries[rows.SeriesKey{Metric: m.number, Node: group*rows.GroupSize + uint32(slot)}] {
				spans[key] = slices.Clone(row.Series[slot].Spans)
			}
		}
		return nil
	})
}

// measureGap returns the confirmed GapSeconds of d, given the live spans of its series including d.
func measureGap(d *Delta, pace metricstream.Pace, spans []rows.LiveSpan, base window.Width) uint32 {
	end := d.Start + int64(base)
	from := end - int64(d.GapSeconds)
	i := slices.IndexFunc(spans, func(s rows.LiveSpan) bool { return s.Last >= d.Start })
	if current := spans[i]; current.First <= from || current.Reported && current.First < d.Start {
		// The series was live just before d. Only an old checkpoint proves that another stream kept
		// it live.
		if end-from <= maxIdleCheckpointSeconds {
			return 0
		}
		if current.First <= from {
			return d.GapSeconds
		}
	}
	if i > 0 && spans[i-1].Reported && spans[i-1].Last-from <= maxIdleCheckpointSeconds {
		switch previous := spans[i-1]; previous.Signal {
		case rows.SignalReport:
			from = max(from, previous.Last)
		case rows.SignalEnd: // a stale marker comes one interval after the last scrape
			from = max(from, previous.Last-maxLiveGapSeconds)
		}
	}
	if 2*(end-from) <= 3*usualInterval(spans[:i]) && !followsOwnRun(d, pace, from, spans[:i+1], base) {
		return 0
	}
	return uint32(end - from)
}

// followsOwnRun reports whether the stream of d, silent since from, sends short runs of points, as through a scraper that
// keeps crashing. Several slow streams leave the same live spans, but each has only one point in a run. The last
// span is that of d.
func followsOwnRun(d *Delta, pace metricstream.Pace, from int64, spans []rows.LiveSpan, base window.Width) bool {
	last := len(spans) - 1
	width := int64(base)

	// One run proves nothing: a slow sender adds a point when it shuts down.
	runs := 0
	for _, s := range spans[max(0, last-3):last] {
		if s.Last > s.First {
			runs++
		}
	}
	if runs < 2 {
		return false
	}

	// Unpunctual slow streams can leave any spans, so this stream must have had short intervals itself. A new leader
	// has seen none, but three runs prove them if no other stream feeds the series.
	if !pace.IsFast() && !(pace.OwnsSeries && runs == 3) {
		return false
	}

	// A slow stream keeps its place in the runs. This one must have moved from a later place to an earlier one.
	previous := spans[last-1]
	moved := (from - previous.First) - (d.Start + width - spans[last].First)
	if from > previous.Last+width || moved <= 0 {
		return false
	}

	// Places also change if other streams drift, pause or end. But the earlier points of a slow stream then still lie
	// in live spans, one interval apart. That interval is known only to a bucket and a second.
	longest := int64(d.GapSeconds)
	earliest := d.Start + width - longest
	latest := earliest
	for range checkedIntervals {
		earliest -= longest
		latest -= longest - width - 1
		wasLive := slices.ContainsFunc(spans, func(s rows.LiveSpan) bool { return s.First <= latest && earliest <= s.Last+width })
		if !wasLive {
			return earliest >= spans[0].First
		}
	}
	return false
}

// usualInterval returns the interval in seconds of a sender so slow that each of its points begins
// a live span. It returns 0 for other senders, and for a series without earlier points.
func usualInterval(spans []rows.LiveSpan) int64 {
	if len(spans) == 0 {
		return 0
	}

	isLong := func(s rows.LiveSpan) bool { return s.Last-s.First > maxLiveGapSeconds }
	interval := int64(assumedIntervalSeconds)
	// Examine two intervals, so that a single point between two gaps does not hide the second.
	for i := len(spans) - 1; i >= max(0, len(spans)-2); i-- {
		switch s := spans[i]; {
		case isLong(s), s.Signal == rows.SignalEnd:
			return 0
		case s.Last > s.First && (i == 0 || isLong(spans[i-1])):
			// Several slow streams also make a short run of points, but then the span before it is short too.
			return 0
		case i == 0:
		case i == len(spans)-1:
			interval = s.First - spans[i-1].First
		default:
			interval = min(interval, s.First-spans[i-1].First)
		}
	}
	return interval
}
