package api

import (
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxSafeInteger is the largest integer up to which every JSON parser is exact.
const maxSafeInteger = 1 << 53

// numberToProto converts n without loss: integers beyond 2^53, which a float64 cannot hold, become
// strings.
func numberToProto(n sketch.Number) *structpb.Value {
	if i, ok := n.Int64(); ok && (i > maxSafeInteger || i < -maxSafeInteger) {
		return structpb.NewStringValue(n.String())
	}
	return structpb.NewNumberValue(n.Float64())
}

func numberFromProto(field string, v *structpb.Value) (sketch.Number, error) {
	var n sketch.Number
	var err error
	switch kind := v.GetKind().(type) {
	case *structpb.Value_NumberValue:
		n, err = sketch.Float(kind.NumberValue)
	case *structpb.Value_StringValue:
		n, err = sketch.ParseNumber(kind.StringValue)
	default:
		return n, &window.InputError{Field: field, Reason: ReasonEmpty, Message: "must be a number or a numeric string"}
	}
	if err != nil {
		return n, &window.InputError{Field: field, Reason: ReasonNotFinite, Message: err.Error()}
	}
	return n, nil
}

// SpanToProto converts an absolute span. It returns nil for all time and for the empty span.
func SpanToProto(s window.Span) (from, to *timestamppb.Timestamp) {
	if s.IsAll() || s.Empty() {
		return nil, nil
	}
	return TimeToProto(s.From), TimeToProto(s.To)
}

// SpanFromProto is the inverse of SpanToProto. Two nil timestamps give the zero Span.
func SpanFromProto(from, to *timestamppb.Timestamp) (window.Span, error) {
	if from == nil && to == nil {
		return window.Span{}, nil
	}
	for _, t := range []struct {
		field string
		time  *timestamppb.Timestamp
	}{{"from", from}, {"to", to}} {
		if err := t.time.CheckValid(); err != nil {
			return window.Span{}, &window.InputError{Field: t.field, Reason: ReasonBadTime, Message: err.Error()}
		}
	}
	if from.Seconds >= to.Seconds {
		return window.Span{}, &window.InputError{Field: "from", Reason: ReasonRange, Message: "must be earlier than to"}
	}
	return window.Span{From: from.Seconds, To: to.Seconds}, nil
}

// TimeToProto converts Unix seconds to a Timestamp, clamped to the years 1 to 9999.
func TimeToProto(unix int64) *timestamppb.Timestamp {
	return &timestamppb.Timestamp{Seconds: min(max(unix, window.MinTime), window.MaxTime-1)}
}

// prefixField prepends prefix to the field path of err, if err is a *window.InputError.
func prefixField(prefix string, err error) error {
	if in, ok := errors.AsType[*window.InputError](err); ok {
		return window.InField(err, prefix+in.Field)
	}
	return err
}

// TimeToProtoOrNil converts t to a protobuf timestamp, or to nil if t is zero.
func TimeToProtoOrNil(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}
