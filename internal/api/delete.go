package api

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

// Deletion is the selection of values in a DeleteRequest.
type Deletion struct {
	Metric     window.Metric
	Nodes      []string
	NodeSyntax window.NodeSyntax
	// Span may be relative or absolute; the zero Span is all time.
	Span  window.Span
	Align window.Align

	AllowCoarsening bool
}

// DeletionFromProto validates and converts a DeleteRequest. The returned selector is canonical, and
// the nodes pass NodeSyntax.Check. Errors are *window.InputErrors.
//
// By default, the span must not split a bucket, and a span given in the field "last" alone is widened to
// whole buckets. The field "align" overrides this default.
func DeletionFromProto(r *dmtv1.DeleteRequest, now time.Time) (Deletion, error) {
	d, all, err := selectionFromProto(r, now)
	if err != nil {
		return Deletion{}, err
	}
	if whole := d.Span.IsAll() && all; whole != r.GetWholeMetric() {
		e := &window.InputError{Field: "whole_metric", Reason: window.ReasonConflict, Limit: fmt.Sprint(whole)}
		e.Message = "cannot be combined with nodes, last, from or to"
		if whole {
			e.Message = "must be set to confirm deleting the whole metric, since the request has no nodes, last, from or to"
		}
		return Deletion{}, e
	}
	return d, nil
}

// selectionRequest is implemented by requests that select values by metric, nodes and time.
type selectionRequest interface {
	GetMetric() string
	GetOnly() bool
	GetNodes() []string
	GetNodeSyntax() string
	GetLast() string
	GetFrom() string
	GetTo() string
	GetAlign() string
	GetAllowCoarsening() bool
}

// selectionFromProto validates and converts the metric, nodes and span of a request. all reports
// whether the request selects every node.
func selectionFromProto(r selectionRequest, now time.Time) (d Deletion, all bool, err error) {
	d = Deletion{Nodes: r.GetNodes(), Align: window.Strict, AllowCoarsening: r.GetAllowCoarsening()}
	selector := r.GetMetric()
	if r.GetOnly() {
		selector = match.FromStored(selector) // unlike SelectorOf, this keeps a *
	}
	if d.Metric, err = CanonicalSelector(selector); err != nil {
		return Deletion{}, false, err
	}
	if d.NodeSyntax, err = window.ParseNodeSyntax(r.GetNodeSyntax()); err != nil {
		return Deletion{}, false, err
	}
	if all, err = d.NodeSyntax.Check(d.Nodes); err != nil {
		return Deletion{}, false, err
	}
	if d.Span, err = ParseSpan(r.GetLast(), r.GetFrom(), r.GetTo(), now, time.UTC); err != nil {
		return Deletion{}, false, err
	}

	_, relative := d.Span.Relative()
	switch {
	case r.GetAlign() != "":
		if d.Align, err = window.ParseAlign(r.GetAlign()); err != nil {
			return Deletion{}, false, err
		}
	case relative:
		d.Align = window.Outward // a span that ends now splits a bucket, so it must be widened
	}
	if relative && d.Align == window.Strict {
		return Deletion{}, false, &window.InputError{Field: "last", Reason: window.ReasonConflict, Message: "the current time falls inside a bucket, so align strict requires from and to"}
	}
	d.Span, err = resolveSelectionSpan(d.Span, r, now)
	return d, all, err
}

// resolveSelectionSpan makes s absolute. If the request has a start time but no end time, the span
// extends to the end of time. It then also covers values with timestamps in the near future.
func resolveSelectionSpan(s window.Span, r selectionRequest, now time.Time) (window.Span, error) {
	if r.GetFrom() != "" && r.GetTo() == "" {
		s = window.Between(time.Unix(s.From, 0), time.Unix(window.MaxTime, 0))
	}
	return s.At(now)
}

// RemovalResponse has the fields that delete and quarantine responses share.
type RemovalResponse interface {
	GetFrom() *timestamppb.Timestamp
	GetTo() *timestamppb.Timestamp
	GetValues() uint64
	GetRows() uint64
	GetNodes() int32
	GetLost() []*dmtv1.LostResolution
	GetAppliedIndex() uint64
	GetUncounted() bool
	proto.Message
}
