package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/window"
)

// MarshalJSON returns the canonical JSON of m: snake_case keys in the order of the .proto file, no
// whitespace, and default values for all fields except absent messages. The unbounded end of an
// interval is written as "inf" or "-inf". Equal messages give equal bytes.
func MarshalJSON(m proto.Message) ([]byte, error) {
	loose, err := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(withJSONOpenEnds(m))
	if err != nil {
		return nil, fmt.Errorf("encode %s as JSON: %w", m.ProtoReflect().Descriptor().Name(), err)
	}
	// protojson inserts random whitespace to discourage relying on its exact output.
	var b bytes.Buffer
	b.Grow(len(loose))
	if err := json.Compact(&b, loose); err != nil {
		return nil, fmt.Errorf("encode %s as JSON: %w", m.ProtoReflect().Descriptor().Name(), err)
	}
	return b.Bytes(), nil
}

// UnmarshalJSON is the inverse of MarshalJSON. Absent keys get default values, and keys may also be
// in lowerCamelCase, as in standard protobuf JSON. Unknown or duplicate keys, null and values of
// the wrong type are rejected with a *window.InputError that names the field. After an error, m is
// undefined.
func UnmarshalJSON(b []byte, m proto.Message) error {
	b, err := checkJSON(b, m.ProtoReflect().Descriptor())
	if err != nil {
		return err
	}
	// checkJSON has caught the common errors. The remaining ones are rare, such as a time in the
	// year 10000.
	if err := protojson.Unmarshal(b, m); err != nil {
		return &window.InputError{Field: "body", Reason: ReasonBadJSON, Message: err.Error()}
	}
	return nil
}

// Codecs returns handler options that install a strict JSON codec and a protobuf codec. Connect's
// own JSON codec would discard unknown keys. The protobuf codec limits the decoded size of a
// request. A rejected request fails with invalid_argument and an error detail.
func Codecs() []connect.HandlerOption {
	return []connect.HandlerOption{
		connect.WithCodec(protoCodec{}),
		connect.WithCodec(deferredErrorCodec{jsonCodec{name: "json"}}),
		connect.WithCodec(deferredErrorCodec{jsonCodec{name: "json; charset=utf-8"}}),
		connect.WithInterceptors(deferredErrorInterceptor{}),
	}
}

// JSON makes a client use JSON instead of binary protobuf.
func JSON() connect.ClientOption { return connect.WithCodec(jsonCodec{name: "json"}) }

// jsonCodec adapts MarshalJSON and UnmarshalJSON to connect.Codec.
type jsonCodec struct{ name string }

func (c jsonCodec) Name() string { return c.name }

func (jsonCodec) Marshal(v any) ([]byte, error) {
	return MarshalJSON(v.(proto.Message))
}

func (jsonCodec) Unmarshal(b []byte, v any) error {
	return UnmarshalJSON(b, v.(proto.Message))
}

// MarshalStable lets Connect put a request into the URL of a GET.
func (c jsonCodec) MarshalStable(v any) ([]byte, error) { return c.Marshal(v) }

// IsBinary reports that the encoding is text.
func (jsonCodec) IsBinary() bool { return false }

// deferredErrorCodec is a jsonCodec that defers validation errors. Connect wraps an error from
// Unmarshal in its own, which would lose the error detail. So the error is stored in the message as
// an unknown field, and deferredErrorInterceptor returns it. A binary request that forges this
// field only causes its own rejection.
type deferredErrorCodec struct{ jsonCodec }

// deferredErrorField is the protobuf field number under which a validation error is stored in a
// message. It is the largest valid number. The field occurs four times, for the Field, Reason,
// Message and Limit of an InputError.
const deferredErrorField = protowire.MaxValidNumber

func (c deferredErrorCodec) Unmarshal(b []byte, v any) error {
	err := c.jsonCodec.Unmarshal(b, v)
	var in *window.InputError
	if !errors.As(err, &in) {
		return err
	}
	storeDeferredError(v.(proto.Message), in) // UnmarshalJSON has already asserted this type
	return nil
}

// storeDeferredError resets m and stores the error in its unknown fields.
func storeDeferredError(m proto.Message, in *window.InputError) {
	proto.Reset(m)
	var kept []byte
	for _, s := range []string{in.Field, in.Reason, in.Message, in.Limit} {
		kept = protowire.AppendTag(kept, deferredErrorField, protowire.BytesType)
		kept = protowire.AppendString(kept, sanitiseText(s, maxErrorTextBytes))
	}
	m.ProtoReflect().SetUnknown(kept)
}

// deferredErrorInterceptor fails a request that carries a deferred validation error.
type deferredErrorInterceptor struct{}

func (deferredErrorInterceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		if m, ok := r.Any().(proto.Message); ok && !r.Spec().IsClient {
			if in := loadDeferredError(m.ProtoReflect().GetUnknown()); in != nil {
				return nil, InputError(in)
			}
		}
		return next(ctx, r)
	}
}

func (deferredErrorInterceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (deferredErrorInterceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return next(ctx, deferredErrorConn{conn})
	}
}

// deferredErrorConn fails the Receive of a message that carries a deferred validation error.
type deferredErrorConn struct{ connect.StreamingHandlerConn }

func (c deferredErrorConn) Receive(v any) error {
	if err := c.StreamingHandlerConn.Receive(v); err != nil {
		return err
	}
	if m, ok := v.(proto.Message); ok {
		if in := loadDeferredError(m.ProtoReflect().GetUnknown()); in != nil {
			return InputError(in)
		}
	}
	return nil
}

// loadDeferredError returns the error that storeDeferredError put in the unknown fields, or nil.
func loadDeferredError(unknown []byte) *window.InputError {
	var parts []string
	for len(unknown) > 0 {
		num, typ, n := protowire.ConsumeField(unknown)
		if n < 0 { // unreachable: proto.Unmarshal keeps only complete fields
			return nil
		}
		if num == deferredErrorField && typ == protowire.BytesType {
			_, _, tag := protowire.ConsumeTag(unknown)
			s, _ := protowire.ConsumeString(unknown[tag:n]) // ConsumeField has validated the field
			parts = append(parts, s)
		}
		unknown = unknown[n:]
	}
	if len(parts) != 4 {
		return nil
	}
	return &window.InputError{Field: parts[0], Reason: parts[1], Message: parts[2], Limit: parts[3]}
}
