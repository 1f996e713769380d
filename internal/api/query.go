package api

import (
	"cmp"
	"fmt"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeWord is the one value of QueryRequest.by.
const nodeWord = "node"

// QueryFromProto reads a question. Ages are counted back from now. With from
// alone the span ends now, with to alone it begins with time. What can be
// checked without the cluster has been, and the metric is canonical; the span
// of last stays relative until the caller's Check, which knows the base width.
// Errors are *window.InputErrors.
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

// QueryIn is QueryFromProto with a zone in place of the one that r names.
func QueryIn(r *dmtv1.QueryRequest, now time.Time, l *time.Location) (window.Query, error) {
	return queryFromProto(r, now, l, window.ZoneOf(l))
}

// queryFromProto reads times without a zone in l, and cuts days in zone.
func queryFromProto(r *dmtv1.QueryRequest, now time.Time, l *time.Location, zone window.Zone) (window.Query, error) {
	q := window.Query{
		Metric:    window.Metric(r.GetMetric()),
		Quantiles: r.GetQuantiles(),
		Nodes:     r.GetNodes(),
		Exclude:   r.GetExclude(),
		GroupBy:   r.GetGroupBy(),
		Zone:      zone,

		Quarantined: r.GetQuarantined(),
	}
	var errs [9]error
	q.Span, errs[0] = spanFromText(r.GetLast(), r.GetFrom(), r.GetTo(), now, l)
	q.ByNode, errs[1] = byFromText(r.GetBy())
	q.Step, errs[2] = positive("step", r.GetStep())
	q.Range, errs[3] = positive("range", r.GetRange())
	q.Offset, errs[4] = positive("offset", r.GetOffset())
	q.Align, errs[5] = window.ParseAlign(r.GetAlign())
	q.Read, q.MaxStaleness, errs[6] = ReadFromProto(r.GetRead(), r.GetMaxStaleness())
	q.Vote, q.MaxShare, errs[7] = voteFromText(r.GetVote(), r.GetMaxShare())
	q.NodeSyntax, errs[8] = window.ParseNodeSyntax(r.GetNodeSyntax())
	if err := cmp.Or(cmp.Or(errs[:]...), shapeFromProto(r, &q)); err != nil {
		return window.Query{}, err
	}
	// One second divides every base width, so this refuses nothing that the
	// caller's Check would accept.
	checked, err := q.Check(now, 1)
	if err != nil {
		return window.Query{}, err
	}
	checked.Span, checked.Offset = q.Span, q.Offset
	return checked, nil
}

func byFromText(by string) (byNode bool, err error) {
	if by == "" || by == nodeWord {
		return by != "", nil
	}
	return false, &window.InputError{
		Field: "by", Reason: window.ReasonUnknown, Limit: nodeWord,
		Message: fmt.Sprintf("%.40q is not %q", by, nodeWord),
	}
}

// ReadFromProto reads the freshness of a question: read and max_staleness.
func ReadFromProto(read, maxStaleness string) (window.Read, time.Duration, error) {
	r, err := window.ParseRead(read)
	if err != nil {
		return 0, 0, err
	}
	d, err := positive("max_staleness", maxStaleness)
	if err != nil {
		return 0, 0, err
	}
	if d > 0 && r != window.Stale {
		return 0, 0, &window.InputError{
			Field: "max_staleness", Reason: window.ReasonConflict,
			Message: fmt.Sprintf("it needs read stale, this is %s", r),
		}
	}
	return r, d, nil
}

// spanFromText reads the three time fields of a question. Times without a zone are in
// the one given.
func spanFromText(last, from, to string, now time.Time, zone *time.Location) (window.Span, error) {
	if last != "" {
		if from != "" || to != "" {
			return window.Span{}, &window.InputError{
				Field: "last", Reason: window.ReasonConflict,
				Message: "it excludes from and to",
			}
		}
		d, err := positive("last", last)
		return window.Last(d), err
	}
	if from == "" && to == "" {
		return window.All(), nil
	}
	first, end := time.Unix(window.MinTime, 0), time.Unix(now.Unix()+1, 0) // the present second is part of it
	var err error
	if from != "" {
		if first, _, err = window.ReadTime(from, now, zone); err != nil {
			return window.Span{}, window.InField(err, "from")
		}
	}
	if to != "" {
		if end, _, err = window.ReadTime(to, now, zone); err != nil {
			return window.Span{}, window.InField(err, "to")
		}
	}
	return window.Between(time.Unix(first.Unix(), 0), time.Unix(end.Unix(), 0)), nil
}

// positive reads a duration above zero; the empty text is zero.
func positive(field, s string) (time.Duration, error) {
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

// QueryToProto writes a question, which need not have been checked.
func QueryToProto(q window.Query) *dmtv1.QueryRequest {
	r := &dmtv1.QueryRequest{
		Metric:    string(q.Metric),
		Quantiles: q.Quantiles,
		GroupBy:   q.GroupBy,
		Read:      q.Read.String(),
		Align:     q.Align.String(),

		Quarantined: q.Quarantined,
	}
	r.Nodes, r.NodeSyntax = NodesToProto(q.NodeSyntax, q.Nodes)
	r.Exclude, _ = NodesToProto(q.NodeSyntax, q.Exclude)
	if last, ok := q.Span.Relative(); ok {
		r.Last = window.FormatDuration(last)
	} else if !q.Span.IsAll() {
		r.From = window.FormatTime(q.Span.From)
		r.To = window.FormatTime(min(q.Span.To, window.MaxTime-1)) // no text has the year 10000
	}
	if q.ByNode {
		r.By = nodeWord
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
	zoneToRequest(q, r)
	voteToRequest(q, r)
	shapeToRequest(q, r)
	return r
}
