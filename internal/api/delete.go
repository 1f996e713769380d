package api

import (
	"fmt"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Deletion is what a DeleteRequest asks for.
type Deletion struct {
	Metric     window.Metric
	Nodes      []string
	NodeSyntax window.NodeSyntax
	// Span is relative or not; the zero Span is all time.
	Span  window.Span
	Align window.Align
}

// DeletionFromProto reads a DeleteRequest. The metric is canonical, the nodes
// pass NodeSyntax.Check. With last the span is widened to whole buckets, else it is refused when
// it cuts some, unless align says what to do. Errors are *window.InputErrors.
func DeletionFromProto(r *dmtv1.DeleteRequest, now time.Time) (Deletion, error) {
	d, all, err := selectionFromProto(r, now)
	if err != nil {
		return Deletion{}, err
	}
	if whole := d.Span.IsAll() && all; whole != r.GetWholeMetric() {
		e := &window.InputError{Field: "whole_metric", Reason: window.ReasonConflict, Limit: fmt.Sprint(whole)}
		e.Message = "it excludes nodes, last, from and to"
		if whole {
			e.Message = "without nodes, last, from and to the whole metric is deleted, which has to be said here too"
		}
		return Deletion{}, e
	}
	return d, nil
}

// selection is how requests say which values they are about.
type selection interface {
	GetMetric() string
	GetNodes() []string
	GetNodeSyntax() string
	GetLast() string
	GetFrom() string
	GetTo() string
	GetAlign() string
}

// selectionFromProto reads a selection, and whether it is about every node.
func selectionFromProto(r selection, now time.Time) (d Deletion, all bool, err error) {
	d = Deletion{Nodes: r.GetNodes(), Align: window.Strict}
	if d.Metric, err = window.ParseMetric(r.GetMetric()); err != nil {
		return Deletion{}, false, err
	}
	if d.NodeSyntax, err = window.ParseNodeSyntax(r.GetNodeSyntax()); err != nil {
		return Deletion{}, false, err
	}
	if all, err = d.NodeSyntax.Check(d.Nodes); err != nil {
		return Deletion{}, false, err
	}
	if d.Span, err = spanFromText(r.GetLast(), r.GetFrom(), r.GetTo(), now, time.UTC); err != nil {
		return Deletion{}, false, err
	}
	_, relative := d.Span.Relative()
	switch {
	case r.GetAlign() != "":
		if d.Align, err = window.ParseAlign(r.GetAlign()); err != nil {
			return Deletion{}, false, err
		}
	case relative:
		d.Align = window.Outward // the present is inside a bucket
	}
	if relative && d.Align == window.Strict {
		return Deletion{}, false, &window.InputError{Field: "last", Reason: window.ReasonConflict, Message: "the present lies inside a bucket: align strict needs from and to"}
	}
	d.Span, err = openEnds(d.Span, r, now)
	return d, all, err
}

// openEnds makes a span without to reach to the end of all time: what was counted
// for the next minutes goes too.
func openEnds(s window.Span, r selection, now time.Time) (window.Span, error) {
	if r.GetFrom() != "" && r.GetTo() == "" {
		s = window.Between(time.Unix(s.From, 0), time.Unix(window.MaxTime, 0))
	}
	return s.At(now)
}
