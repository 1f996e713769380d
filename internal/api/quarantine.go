package api

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// QuarantineFromProto validates a QuarantineRequest, and returns the metric, nodes and span that it
// selects. Errors are *window.InputErrors.
func QuarantineFromProto(r *dmtv1.QuarantineRequest, now time.Time) (Deletion, error) {
	d, _, err := selectionFromProto(r, now)
	return d, err
}

// OpenSpanToProto converts a span, with nil for an unbounded end.
func OpenSpanToProto(s window.Span) (from, to *timestamppb.Timestamp) {
	if s.From != window.MinTime {
		from = &timestamppb.Timestamp{Seconds: s.From}
	}
	if s.To != window.MaxTime {
		to = &timestamppb.Timestamp{Seconds: s.To}
	}
	return from, to
}

// OpenSpanFromProto is the inverse of OpenSpanToProto.
func OpenSpanFromProto(from, to *timestamppb.Timestamp) window.Span {
	s := window.Span{From: window.MinTime, To: window.MaxTime}
	if from != nil {
		s.From = from.GetSeconds()
	}
	if to != nil {
		s.To = to.GetSeconds()
	}
	return s
}
