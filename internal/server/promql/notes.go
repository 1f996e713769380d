package promql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file adds warnings and infos about values that are missing from a result.

const (
	// missingAfterSeconds is the minimum time without values after which a node is reported as
	// missing. A healthy node may report only once a minute.
	missingAfterSeconds = 60

	// maxListedMissingNodes is the most missing nodes that a warning lists by name.
	maxListedMissingNodes = 5

	// maxLagSeconds is the silence after which a node is taken to be gone rather than behind, unless
	// the window still has its values or all other nodes are silent too.
	maxLagSeconds = 15 * 60

	// maxLagCandidates is how many silent nodes are examined for a regular interval. Each costs a few reads.
	maxLagCandidates = 3
)

// noteInexactWindows tells the user if the data read does not match the requested windows. The
// causes are wide time buckets and expired data.
func (v *evaluation) noteInexactWindows(r *sketchQuery, windows []windowWithStoredSpans) {
	base := v.Tiers.Base()
	if slices.ContainsFunc(windows, func(w windowWithStoredSpans) bool {
		return !w.Outer.Empty() && (w.Outer.From < base.Floor(w.requested.From) || w.Outer.To > w.requested.To)
	}) {
		v.addInfo("old data is kept in wider buckets: quantiles are of whole buckets, and counts take a share of those that a window cuts")
	}
	if slices.ContainsFunc(windows, func(w windowWithStoredSpans) bool { return w.Expired }) {
		v.Warn("windows of %s reach beyond the retention: values that have expired are not counted", r.nameAsWritten)
	}
}

// LagQuery selects the senders to examine for lag.
type LagQuery struct {
	Name       string
	Conditions []match.Condition
	Span       window.Span // from the start of the last window to the time of its evaluation
	ByJob      bool        // the metric has the label job
}

// Lag describes a sender that has missed two of its intervals. The zero Lag stands for none.
type Lag struct {
	Node                   string
	IntervalSeconds, Until int64
}

// FindLag examines the senders in a source, as an evaluation does for its last window.
func FindLag(ctx context.Context, source Source, tiers window.Tiers, q LagQuery) (Lag, error) {
	v := &evaluation{Evaluator: Evaluator{Source: source, Tiers: tiers}, ctx: ctx}
	return v.findLag(q.selector(), q.Span.From, q.Span.To)
}

// FindCycles returns the ascending cycles, in seconds, of the senders that q selects, before its span. If they
// have recently sent exact values, whose rates must not be fitted, it reports only that.
func FindCycles(ctx context.Context, source Source, tiers window.Tiers, q LagQuery) (cycles []int64, isExact bool, _ error) {
	v := &evaluation{Evaluator: Evaluator{Source: source, Tiers: tiers}, ctx: ctx}
	s, end := q.selector(), tiers.Base().Floor(q.Span.From)

	isExact, err := v.hasExactValues(s, v.historySpan(end, historyCycles))
	if err != nil || isExact {
		return nil, isExact, err
	}

	schedule, err := v.inferScheduleAt(s, end)
	slices.Sort(schedule.cycles)
	return slices.Compact(schedule.cycles), false, err
}

// FindCommonCycle returns a time in seconds that has a whole number of points of each sender that q selects, at
// the end of their values in its span. It leaves out the cycles with which the result would exceed limitSeconds.
// The result is the base width for senders that are irregular or send exact values.
func FindCommonCycle(ctx context.Context, source Source, tiers window.Tiers, q LagQuery, limitSeconds int64) (int64, error) {
	findBefore := func(end int64) ([]int64, bool, error) {
		at := q
		at.Span.From = end
		return FindCycles(ctx, source, tiers, at)
	}

	cycles, isExact, err := findBefore(q.Span.To)
	if err == nil && !isExact && len(cycles) == 0 {
		// The senders may have stopped earlier in the span.
		v := &evaluation{Evaluator: Evaluator{Source: source, Tiers: tiers}, ctx: ctx}
		var end int64
		end, err = v.lastLiveTime(q.selector(), q.Span)
		if err == nil && q.Span.From < end && end < q.Span.To-livenessGapSeconds {
			cycles, _, err = findBefore(end)
		}
	}
	return commonCycle(cycles, int64(tiers.Base()), limitSeconds), err
}

func (q LagQuery) selector() *resolvedSelector {
	s := &resolvedSelector{resolvedName: resolvedName{name: q.Name}}
	for _, c := range q.Conditions {
		if c.Name == match.Node {
			s.nodeConditions = append(s.nodeConditions, c)
		} else {
			s.labelConditions = append(s.labelConditions, c)
		}
	}
	if q.ByJob {
		s.labelNames = []string{jobLabel}
	}
	return s
}

// planLagCheck returns a function that finds a lagging sender of r at the end of the last window.
func (v *evaluation) planLagCheck(r *sketchQuery, last window.Span) func() (Lag, error) {
	end := min(r.applyTimeModifiers(r.instants.At(r.instants.Len()-1)), v.Now.Unix())
	switch {
	case end < storage.AliveFrom(v.Now.Unix()) || r.coverage != nil && len(r.coverage.Own) == 0:
		return func() (Lag, error) { return Lag{}, nil }
	case v.Remote == nil:
		return func() (Lag, error) { return v.findLag(r.resolvedSelector, last.From, end) }
	}
	q := LagQuery{Name: r.name, Conditions: r.conditions(), Span: window.Span{From: last.From, To: end}, ByJob: r.hasLabel(jobLabel)}
	return startIfRemote(v, func() (Lag, error) { return v.Remote.FindLag(v.ctx, q) })
}

// findLag looks for a regular sender that has missed two of its intervals at the end of a window. It
// examines only the few nodes that have been silent longest.
func (v *evaluation) findLag(s *resolvedSelector, from, end int64) (Lag, error) {
	// A rare label set says little about its sender, so look at all label sets of the target.
	sender, base := *s, int64(v.Tiers.Base())
	sender.labelConditions = coverage.OnTarget(s.labelConditions)
	untilByNode, err := v.readLiveUntil(&sender, from, end)
	if err != nil || len(untilByNode) == 0 {
		return Lag{}, err
	}
	newest := min(end, slices.Max(slices.Collect(maps.Values(untilByNode))))
	oldest := min(from, newest-maxLagSeconds)
	maps.DeleteFunc(untilByNode, func(_ string, until int64) bool { return until < oldest || until+2*base > end })
	if len(untilByNode) == 0 {
		return Lag{}, nil
	}
	nodes := slices.Collect(maps.Keys(untilByNode))
	if len(sender.labelConditions) < len(s.labelConditions) {
		f := s.storageFilter(window.Span{From: oldest, To: end})
		f.Labels = append(f.Labels, match.In(match.Node, nodes...))
		if nodes, err = v.Source.NodeIDs(v.ctx, f); err != nil {
			return Lag{}, err
		}
	}
	slices.SortFunc(nodes, func(a, b string) int {
		return cmp.Or(cmp.Compare(untilByNode[a], untilByNode[b]), strings.Compare(a, b))
	})
	for _, node := range nodes[:min(len(nodes), maxLagCandidates)] {
		until := untilByNode[node]
		sender.nodeConditions = []match.Condition{match.In(match.Node, node)}
		schedule, err := v.inferScheduleAt(&sender, until)
		if err != nil {
			return Lag{}, err
		}
		interval := cmp.Or(schedule.intervalSeconds, schedule.cycleSeconds)
		if interval > 0 && until+2*interval <= end {
			return Lag{node, interval, until}, nil
		}
		if interval > 0 && len(nodes) > maxLagCandidates { // in a fleet, the next nodes are of the same kind
			break
		}
	}
	return Lag{}, nil
}

// readLiveUntil returns the time up to which each node of s is live, for the lag of a window. The caller may modify
// the result.
func (v *evaluation) readLiveUntil(s *resolvedSelector, from, end int64) (map[string]int64, error) {
	// The selectors of a ratio mostly have the same targets.
	key := fmt.Sprint(s.seriesKey(), from, end)
	if key == v.lastLiveUntil.key {
		return maps.Clone(v.lastLiveUntil.byNode), nil
	}

	// Series that stopped long ago matter only if no sender is up to date.
	upToDate := end - livenessGapSeconds
	recent := window.Span{From: min(from, upToDate-maxLagSeconds), To: window.MaxTime}
	byNode, err := v.Source.LiveUntil(v.ctx, s.storageFilter(recent), window.MaxTime)
	if err == nil && !slices.ContainsFunc(slices.Collect(maps.Values(byNode)), func(until int64) bool { return until >= upToDate }) {
		byNode, err = v.Source.LiveUntil(v.ctx, s.storageFilter(window.Span{}), window.MaxTime)
	}
	if err != nil {
		return nil, err
	}

	v.lastLiveUntil = liveUntilResult{key, byNode}
	return maps.Clone(byNode), nil
}

// liveUntilResult is a result of readLiveUntil, with a key for its arguments.
type liveUntilResult struct {
	key    string
	byNode map[string]int64
}

// startIfRemote returns a function that gives the result of read. With a remote source, read starts at
// once, so that its round trips overlap with those of the scan. It must not change v.
func startIfRemote[T any](v *evaluation, read func() (T, error)) func() (T, error) {
	if v.Remote == nil {
		return read
	}
	var (
		result T
		err    error
		done   = make(chan struct{})
	)
	v.background.Go(func() {
		defer close(done)
		result, err = read()
	})
	return func() (T, error) {
		<-done
		return result, err
	}
}

// planMissingNodesNote returns a function that warns about nodes that have no values in the last window,
// or else about a sender's lag. Its argument is the completeness that the scan has reported, if any.
func (v *evaluation) planMissingNodesNote(r *sketchQuery, windows []window.Span) func(*window.Completeness) error {
	last := windows[len(windows)-1]
	span := window.Span{From: max(window.MinTime, min(last.From, last.To-missingAfterSeconds)), To: last.To}
	key := fmt.Sprint(r.seriesKey(), span)
	if v.isCheckedForMissingNodes[key] || r.resultKind == kindPresence {
		return func(*window.Completeness) error { return nil }
	}
	v.isCheckedForMissingNodes[key] = true
	q := r.storageQuery(window.Query{})
	q.Windows = []window.Span{span}
	query := func() (storage.WindowsPart, error) {
		return v.Source.QueryNumbers(v.ctx, q, evaluate.Numbers{OnSeries: func(evaluate.Series) error { return nil }})
	}
	if span != last || windows[0] != last { // the scan cannot report this window
		query = startIfRemote(v, query)
	}
	findLag := v.planLagCheck(r, last)
	return func(c *window.Completeness) error {
		if c == nil || span != last {
			a, err := query()
			if err != nil {
				return ignoreUnknownMetric(err)
			}
			c = a.Completeness
			v.Merge(Notes{Warnings: a.Warnings})
		}
		if c != nil && c.Missing > c.Replaced && !r.areNodesGone(c, span) {
			v.warnMissingNodes(c)
			return nil
		}
		lag, err := findLag()
		if lag.Node != "" {
			v.Warn("the newest values of %s are missing: the sender of %s is behind or has stopped; it sent every %d s until %s",
				r.name, lag.Node, lag.IntervalSeconds, window.FormatTime(lag.Until))
		}
		return err
	}
}

// areNodesGone reports whether the upstream has no samples of the missing nodes in span either.
func (r *sketchQuery) areNodesGone(c *window.Completeness, span window.Span) bool {
	lost, named := c.Lost()
	if r.coverage == nil || len(named) < lost {
		return false
	}
	return !slices.ContainsFunc(named, func(n window.MissingNode) bool {
		return !r.coverage.HasAllOf(n.Node, span)
	})
}

func (v *evaluation) warnMissingNodes(c *window.Completeness) {
	lost, named := c.Lost()
	var names []string
	for _, n := range named[:min(maxListedMissingNodes, len(named))] {
		names = append(names, n.Node)
	}
	if len(names) < lost {
		names = append(names, "..")
	}
	expected := strconv.Itoa(c.Expected)
	if c.NodesUpperBound {
		expected = "at most " + expected
	}
	v.Warn("%d of %s nodes are missing at the end: %s", lost, expected, strings.Join(names, ", "))
}

// ignoreUnknownMetric returns err, or nil if err is window.ErrUnknownMetric. A metric that was
// found earlier can still be unknown: it may have been deleted since, or may have no values.
func ignoreUnknownMetric(err error) error {
	if errors.Is(err, window.ErrUnknownMetric) {
		return nil
	}
	return err
}
