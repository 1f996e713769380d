package api

import (
	"cmp"
	"fmt"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

// QueryFromProto converts a request to a query with a canonical metric, and performs all validation
// that needs no cluster state. Errors are *window.InputErrors.
//
// Ages such as "90m" are relative to now. The field "to" defaults to now, and without the field
// "from" the span has no start. A span given in the field "last" alone stays relative, until the caller
// runs Query.Check with the width of a base bucket. A period is resolved at once.
func QueryFromProto(r *dmtv1.QueryRequest, now time.Time) (window.Query, error) {
	if len(r.GetTzOffsets()) > 0 {
		zone, err := zoneFromOffsets(r)
		if err != nil {
			return window.Query{}, err
		}
		return queryFromProto(r, now, time.UTC, zone)
	}
	l, err := LoadZone(r.GetTz())
	if err != nil {
		return window.Query{}, err
	}
	return QueryIn(r, now, l)
}

// QueryIn validates a request and converts it to a query, using the time zone l instead of the
// request's. See QueryFromProto.
func QueryIn(r *dmtv1.QueryRequest, now time.Time, l *time.Location) (window.Query, error) {
	return queryFromProto(r, now, l, window.ZoneOf(l))
}

// queryFromProto implements QueryFromProto. The location l applies to times that are written
// without a time zone. The argument zone decides where the steps of a day or more begin.
func queryFromProto(r *dmtv1.QueryRequest, now time.Time, l *time.Location, zone window.Zone) (window.Query, error) {
	q := window.Query{
		Metric:    window.Metric(SelectorOf(r, r.GetMetric())),
		Quantiles: r.GetQuantiles(),
		Nodes:     r.GetNodes(),
		Exclude:   r.GetExclude(),
		GroupBy:   r.GetGroupBy(),
		Zone:      zone,
		Period:    window.CalendarPeriod(r.GetPeriod()),
		Hours:     r.GetHours(),

		Quarantined: r.GetQuarantined(),
		DateOffsets: r.GetDateOffsets(),
	}
	for _, s := range r.GetOnlySeries() {
		q.OnlySeries = append(q.OnlySeries, window.ResultSeries{Values: s.GetValues(), Node: s.GetNode()})
	}

	var errs [10]error
	q.Span, errs[0] = ParseSpan(r.GetLast(), r.GetFrom(), r.GetTo(), now, l)
	errs[1] = parseBy(r.GetBy(), &q)
	q.Step, q.CalendarStep, errs[2] = parseStep(r.GetStep())
	q.Range, errs[3] = parsePositiveDuration("range", r.GetRange())
	q.Offset, errs[4] = parsePositiveDuration("offset", r.GetOffset())
	q.Align, errs[5] = window.ParseAlign(r.GetAlign())
	q.Read, q.MaxStaleness, errs[6] = ReadFromProto(r.GetRead(), r.GetMaxStaleness())
	q.Vote, q.MaxShare, errs[7] = parseVote(r.GetVote(), r.GetMaxShare())
	q.NodeSyntax, errs[8] = window.ParseNodeSyntax(r.GetNodeSyntax())
	q.Except, errs[9] = parseExcept(r.GetExcept(), now, l)
	if err := cmp.Or(cmp.Or(errs[:]...), distributionQueryFromProto(r, &q)); err != nil {
		return window.Query{}, err
	}
	// Query.Check needs the width of a base bucket, which is unknown here. Pass one second, which
	// divides every width, so that no valid query is rejected. The caller checks the query again
	// with the real width.
	checked, err := q.Check(now, 1)
	if err != nil {
		return window.Query{}, withSelectorText(err, r.GetMetric())
	}
	if q.Period == "" {
		checked.Span, checked.Offset = q.Span, q.Offset
	}
	return checked, nil
}

// ReadFromProto parses the consistency level of a query from the request fields "read" and
// "max_staleness".
func ReadFromProto(read, maxStaleness string) (window.Read, time.Duration, error) {
	r, err := window.ParseRead(read)
	if err != nil {
		return 0, 0, err
	}
	d, err := parsePositiveDuration("max_staleness", maxStaleness)
	if err != nil {
		return 0, 0, err
	}
	if d > 0 && r != window.Stale {
		return 0, 0, &window.InputError{
			Field: "max_staleness", Reason: window.ReasonConflict,
			Message: fmt.Sprintf("applies only to stale reads, but the read level is %s", r),
		}
	}
	return r, d, nil
}

// ParseSpan parses the three time fields of a query. Times that specify no zone are interpreted
// in zone. It also applies CheckWindowSlips.
func ParseSpan(last, from, to string, now time.Time, zone *time.Location) (window.Span, error) {
	if last != "" && from != "" {
		return window.Span{}, &window.InputError{Field: "last", Reason: window.ReasonConflict, Message: "cannot be combined with from"}
	}
	length, err := parsePositiveDuration("last", last)
	if err != nil || last != "" && to == "" {
		return window.Last(length), err
	}
	if from == "" && to == "" {
		return window.All(), nil
	}
	if slip := CheckWindowSlips(from, to, now, zone); slip != nil {
		return window.Span{}, slip
	}

	first, end := time.Unix(window.MinTime, 0), time.Unix(now.Unix()+1, 0) // include the current second
	if from != "" {
		if first, _, err = timetext.Read(from, now, zone); err != nil {
			return window.Span{}, window.InField(err, "from")
		}
	}
	if to != "" {
		if end, _, err = timetext.Read(to, now, zone); err != nil {
			return window.Span{}, window.InField(err, "to")
		}
	}
	if last != "" {
		first = end.Truncate(time.Second).Add(-length)
	}
	return window.Between(time.Unix(first.Unix(), 0), time.Unix(end.Unix(), 0)), nil
}

// parsePositiveDuration parses a duration greater than zero. It returns 0 for the empty string.
func parsePositiveDuration(field, s string) (time.Duration, error) {
	if s == "" {
		return 0, nil
	}
	d, err := window.ParseDuration(s)
	if err != nil {
		return 0, window.InField(err, field)
	}
	if d == 0 {
		return 0, &window.InputError{Field: field, Reason: ReasonRange, Message: "zero is not a positive duration"}
	}
	return d, nil
}

// QueryToProto converts a query to its request. The query need not have been validated.
func QueryToProto(q window.Query) *dmtv1.QueryRequest {
	r := &dmtv1.QueryRequest{
		Metric:    match.ToStored(q.Metric),
		Only:      new(true),
		Quantiles: q.Quantiles,
		GroupBy:   q.GroupBy,
		By:        formatBy(q),
		Read:      q.Read.String(),
		Align:     q.Align.String(),

		Quarantined: q.Quarantined,
		DateOffsets: q.DateOffsets,
	}
	r.Nodes, r.NodeSyntax = NodesToProto(q.NodeSyntax, q.Nodes)
	r.Exclude, _ = NodesToProto(q.NodeSyntax, q.Exclude)
	if last, ok := q.Span.Relative(); ok {
		r.Last = window.FormatDuration(last)
	} else if !q.Span.IsAll() {
		r.From = window.FormatTime(q.Span.From)
		r.To = window.FormatTime(min(q.Span.To, window.MaxTime-1)) // RFC 3339 cannot express the year 10000
	}
	if q.Step != 0 {
		r.Step = window.FormatDuration(q.Step)
	}
	if q.Range != 0 {
		r.Range = window.FormatDuration(q.Range)
	}
	if q.Offset != 0 {
		r.Offset = window.FormatDuration(q.Offset)
	}
	if q.MaxStaleness != 0 {
		r.MaxStaleness = window.FormatDuration(q.MaxStaleness)
	}
	for _, s := range q.OnlySeries {
		r.OnlySeries = append(r.OnlySeries, &dmtv1.ResultSeries{Values: s.Values, Node: s.Node})
	}
	calendarToRequest(q, r)
	zoneToRequest(q, r)
	voteToRequest(q, r)
	distributionQueryToRequest(q, r)
	return r
}
