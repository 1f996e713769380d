package slo_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slo"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// This file extends the model of the calendar by the failed requests and the empty days of "dmt slo".

// reportThreshold lies inside a bin, so some counts are not exact.
const reportThreshold = 2001

// randomOutages returns the time in which each node sends nothing. Some of it is common to all.
func (m *calendarModel) randomOutages() map[string]spanset.Set {
	outages := make(map[string]spanset.Set)
	all := []string{"n0", "n1", "n2"}
	for _, nodes := range [][]string{all, all, all, all[:1], all[1:2], all[1:]} {
		from := m.randomTime()
		span := window.Span{From: from, To: from + 3600*(50+m.random.Int64N(100))}
		for _, node := range nodes {
			outages[node] = spanset.Add(outages[node], span)
		}
	}
	return outages
}

// withoutGroups is a cluster for which any group is too many.
type withoutGroups struct{ slo.Cluster }

func (c withoutGroups) Query(ctx context.Context, q window.Query, o clienthook.QueryOptions) (window.Answer, error) {
	if len(q.GroupBy) > 0 {
		return window.Answer{}, &client.RefusedError{Reason: window.ReasonTooMany, Field: "group_by"}
	}
	return c.Cluster.Query(ctx, q, o)
}

// checkPresence wants the runs of steps with values to cover the same selected time as the results of a.
func (m *calendarModel) checkPresence(cluster *client.Client, q window.Query, a window.Answer) {
	selected, err := q.Spans(a.Span)
	if err != nil {
		m.t.Fatal(err)
	}
	timeByNode := func(a window.Answer) map[string]spanset.Set {
		sets := make(map[string]spanset.Set)
		for _, r := range a.Results {
			sets[r.Node] = spanset.AddAll(sets[r.Node], slices.Collect(spanset.Within(selected, r.Span)))
		}
		return sets
	}

	runs, err := clienthook.Of(cluster).Query(m.t.Context(), q, clienthook.QueryOptions{PresenceOnly: true})
	if err != nil || runs.Span != a.Span || runs.UTCUntil != a.UTCUntil || !maps.EqualFunc(timeByNode(runs), timeByNode(a), slices.Equal) {
		m.t.Errorf("the runs are %+v with the error %v, want those of %+v", runs, err, a)
	}
}

// checkReport compares the failed requests, the good values and the days with values with the raw values.
func (m *calendarModel) checkReport(cluster *client.Client, q window.Query, c referenceCalendar) {
	if q.Rolls() { // "dmt slo" has no sliding windows
		return
	}

	ctx := m.t.Context()
	q.Counts = []window.Range{window.AtMost(sketch.Int(reportThreshold).Real())}
	q, err := q.Check(calendarNow, 1)
	if err != nil {
		m.t.Fatal(err)
	}

	a, err := cluster.Query(ctx, q)
	if errors.Is(err, client.ErrNoData) {
		return
	}
	if err != nil {
		m.t.Errorf("the query of a report fails with %v", err)
		return
	}

	m.checkPresence(cluster, q, a)

	rule, err := failure.Parse([]string{`status=~"5..",error_type=""`, `error_type!=""`})
	if err != nil {
		m.t.Fatal(err)
	}
	source := clienthook.Of(cluster)
	f, err := slo.CountFailures(ctx, oneOf[slo.Cluster](m.random, source, source, withoutGroups{source}), q, a, rule)
	if err != nil || len(f.Failed) != len(a.Results) {
		m.t.Errorf("CountFailures returns %d of %d results, and %v", len(f.Failed), len(a.Results), err)
		return
	}
	for i, r := range f.Answer.Results {
		m.checkFailures(q, c, r, f.Failed[i])
	}

	now := time.Now()
	coverage, err := slo.FindCoverage(ctx, source, q, a, now)
	if err != nil || coverage.IsUpperBound {
		m.t.Errorf("FindCoverage returns the upper bound %v, and %v", coverage.IsUpperBound, err)
		return
	}
	for i, r := range a.Results {
		if i == 0 || r.Node != a.Results[i-1].Node {
			m.checkCoverage(q, c, a.Span, r.Node, coverage, now.Unix())
		}
	}
}

func (m *calendarModel) checkFailures(q window.Query, c referenceCalendar, r window.Result, failed uint64) {
	var count, wantFailed, good uint64
	for _, v := range m.selected(q, c, r.Node, r.Span) {
		count++
		switch {
		case v.hasFailed:
			wantFailed++
		case v.value <= reportThreshold:
			good++
		}
	}

	got := r.Counts[0]
	if r.Count != count || failed != wantFailed || got.Lower > good || got.Upper < good || got.Upper > count-failed {
		m.t.Errorf("%v has %d values, %d failed and %d to %d good; want %d, %d and %d",
			r.Span, r.Count, failed, got.Lower, got.Upper, count, wantFailed, good)
	}
	if failed > 0 {
		m.outcomes["failures"]++
	}
}

// referenceDay is a day or an hour that has selected time.
type referenceDay struct {
	name      string
	hasValues bool
}

// checkCoverage names the day of every minute by the clocks. Where old buckets may have moved days to UTC, it
// only wants each gap to be empty, and each long silence to be a gap.
func (m *calendarModel) checkCoverage(q window.Query, c referenceCalendar, span window.Span, node string, got slo.Coverage, now int64) {
	values := m.selected(q, c, node, span)
	p := got.Presence(nil, node, span)
	for _, g := range p.Gaps {
		if inside := m.selected(q, c, node, g.Span); len(inside) > 0 || g.Span.To > now {
			m.t.Errorf("the gap %v of node %s has %d values, or is not past", g.Span, node, len(inside))
		}
	}

	nameOf := func(t int64) string { return time.Unix(t, 0).In(c.zone).Format(time.DateOnly) }
	_, offset := time.Unix(span.From, 0).In(c.zone).Zone()
	if got.Unit == slo.Hour {
		nameOf = func(t int64) string { return time.Unix(t+int64(offset)%3600, 0).UTC().Format("2006-01-02 15") }
	}
	if (got.Unit == slo.Hour) != (span.Seconds() < 2*86400) && !m.maySplit(q, window.Day.Floor(span.From)+3600) {
		m.t.Errorf("the unit of %v is %v", span, got.Unit)
	}

	var days []referenceDay
	for t := span.From; t < min(span.To, now); t = window.Minute.Floor(t) + 60 {
		if !c.selects(t) {
			continue
		}
		if name := nameOf(t); len(days) == 0 || days[len(days)-1].name < name {
			days = append(days, referenceDay{name: name})
		}
		for ; len(values) > 0 && values[0].at <= t; values = values[1:] {
			days[len(days)-1].hasValues = true
		}
	}
	days = slices.DeleteFunc(days, func(d referenceDay) bool { return !d.hasValues && d.name == nameOf(now) })

	var withValues, gap, longest int64
	for _, d := range days {
		gap++
		if d.hasValues {
			withValues++
			gap = 0
		}
		longest = max(longest, gap)
	}

	// A local day overlaps two UTC days, and the reverse.
	gotLongest, _ := p.LongestGap()
	_, laterOffset := time.Unix(span.To, 0).In(c.zone).Zone()
	_, earlierOffset := time.Unix(span.From-86400, 0).In(c.zone).Zone()
	hoursMove := got.Unit == slo.Hour && (laterOffset-earlierOffset)%3600 != 0 // on Lord Howe
	if hoursMove || m.maySplitMidnights(q, span.From, span.To) {
		if longest >= 3 && gotLongest.Steps == 0 {
			m.t.Errorf("node %s has no gap in %v, although %d local days or hours in a row are empty", node, span, longest)
		}
		return
	}

	if p.WithValues != withValues || p.Selected() != int64(len(days)) || gotLongest.Steps != longest {
		m.t.Errorf("node %s has values in %d of %d steps of %v in %v, and a gap of %d; want %d of %d, and %d",
			node, p.WithValues, p.Selected(), got.Unit, span, gotLongest.Steps, withValues, len(days), longest)
	}
	switch {
	case longest == 0:
		m.outcomes["no empty days"]++
	case q.OmitsTime():
		m.outcomes["empty days among selected ones"]++
	default:
		m.outcomes["empty days"]++
	}
}

// maySplitMidnights reports whether any local midnight between two times may lie inside a retained bucket.
func (m *calendarModel) maySplitMidnights(q window.Query, from, to int64) bool {
	days := window.Query{Step: slo.Day, Zone: q.Zone}.Steps(nil)
	for t := days.At(from).From; t <= to; t = days.At(t).To {
		if m.maySplit(q, t) {
			return true
		}
	}
	return false
}
