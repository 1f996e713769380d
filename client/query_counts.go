package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/window"
)

// errNeedsQuery means that only an ordinary query gives the right counts, or the right rejection.
var errNeedsQuery = errors.New("the counts need an ordinary query")

// queryCounts answers a query as clienthook.WithCountsOnly allows. It asks a member in the way that a gateway
// does, which merges no sketches and encodes no estimates. It returns errNeedsQuery if that way is closed, as
// on a gateway or an old member.
func (c *Client) queryCounts(ctx context.Context, request *dmtv1.QueryRequest) (window.Answer, error) {
	answer, err := callQueryOrCommand(ctx, c, func(ctx context.Context, m *member) (*window.Answer, error) {
		return readCounts(ctx, m, request)
	})
	switch {
	case errors.As(err, new(*RefusedError)), err == nil && answer == nil:
		return window.Answer{}, errNeedsQuery
	case err != nil:
		return window.Answer{}, err
	case len(answer.Results) == 0:
		return *answer, ErrNoData
	}
	return *answer, nil
}

// readCounts returns nil if the member would read the request differently from an ordinary query.
func readCounts(ctx context.Context, m *member, request *dmtv1.QueryRequest) (*window.Answer, error) {
	federation := dmtv1connect.NewFederationClient(m, m.baseURL, connect.WithReadMaxBytes(api.MaxResponseBytes))
	begun, err := federation.Begin(ctx, connect.NewRequest(&dmtv1.BeginRequest{Read: request.GetRead(), MaxStaleness: request.GetMaxStaleness()}))
	if err != nil {
		return nil, err
	}

	// Only an ordinary query resolves the old spellings of names.
	for old := range begun.Msg.GetSpellings() {
		if strings.Contains(request.GetMetric(), old) || slices.Contains(request.GetGroupBy(), old) {
			return nil, nil
		}
	}

	stream, err := federation.Read(ctx, connect.NewRequest(&dmtv1.ReadRequest{
		Kind:      dmtv1.ReadRequest_PARTIALS,
		ClusterId: begun.Msg.GetClusterId(),
		MinIndex:  begun.Msg.GetAppliedIndex(),
		Grid:      begun.Msg.GetRetained(),
		Precision: begun.Msg.GetPrecision(),
		Query:     request,
		Partials:  &dmtv1.PartialsOptions{CountsOnly: true},
	}))
	if err != nil {
		return nil, err
	}
	defer func() { _ = stream.Close() }() // the stream has ended, or its rest is not needed

	answer := new(window.Answer)
	var r window.Result
	for stream.Receive() {
		if head := stream.Msg().GetHead(); head != nil {
			if head.GetUnknown() != "" || api.CalendarField(request) != "" && !head.GetAppliedCalendar() {
				return nil, nil
			}
			answer.Span = window.Span{From: head.GetResultSpan().GetFrom(), To: head.GetResultSpan().GetTo()}
			answer.UTCUntil = head.GetUtcDaysUntil()
		}

		for _, row := range stream.Msg().GetRows() {
			if !row.GetSameSeries() {
				if len(row.GetLabels()) != len(request.GetGroupBy()) {
					return nil, nil
				}
				r = window.Result{Node: row.GetNode()}
				for i, name := range request.GetGroupBy() {
					r.Labels = append(r.Labels, window.Label{Name: name, Value: row.GetLabels()[i]})
				}
			}
			r.Span = window.Span{From: row.GetFrom(), To: row.GetTo()}
			r.Count = row.GetCount()
			answer.Results = append(answer.Results, r)
		}

		if stream.Msg().GetEnd() != nil {
			return answer, nil
		}
	}
	return nil, cmp.Or(stream.Err(), errNoFinalMessage)
}
