package api

import (
	"errors"
	"fmt"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/distributed-median-tracker/dmt/window"
)

// protoCodec is a binary protobuf codec that counts list elements before it allocates them. Two
// bytes on the wire can decode to a hundred in memory, so MaxRequestBytes alone would let one
// request allocate a gigabyte.
type protoCodec struct{}

func (protoCodec) Name() string { return "proto" }

func (protoCodec) Marshal(v any) ([]byte, error) {
	return proto.Marshal(v.(proto.Message))
}

// MarshalAppend saves Connect a copy of every response.
func (protoCodec) MarshalAppend(b []byte, v any) ([]byte, error) {
	return proto.MarshalOptions{}.MarshalAppend(b, v.(proto.Message))
}

// MarshalStable lets Connect put a request into the URL of a GET.
func (protoCodec) MarshalStable(v any) ([]byte, error) {
	return proto.MarshalOptions{Deterministic: true}.Marshal(v.(proto.Message))
}

// IsBinary reports that the encoding is binary.
func (protoCodec) IsBinary() bool { return true }

// Unmarshal decodes binary protobuf. It stores a validation error inside the message instead of
// returning it, and deferredErrorInterceptor returns the error later.
func (protoCodec) Unmarshal(b []byte, v any) error {
	m := v.(proto.Message)
	err := Unmarshal(b, m)
	if in, ok := errors.AsType[*window.InputError](err); ok {
		storeDeferredError(m, in)
		return nil
	}
	return err
}

// Unmarshal decodes binary protobuf. If the message has more list elements than a request may, it
// returns a *window.InputError that names the list.
func Unmarshal(b []byte, m proto.Message) error {
	if remaining := maxElements; len(b) > remaining { // every element takes at least one byte
		if err := countElements(b, m.ProtoReflect().Descriptor(), &remaining); err != nil {
			return err
		}
	}
	return proto.Unmarshal(b, m)
}

// maxMessageFields exceeds the number of fields of every message in the API.
const maxMessageFields = 48

// countElements limits the number of list elements in the encoded message b. It decrements
// *remaining for each element, and fails if *remaining drops below 0. It leaves malformed protobuf
// for proto.Unmarshal to report.
func countElements(b []byte, d protoreflect.MessageDescriptor, remaining *int) error {
	fields := d.Fields()
	// An error names a list element by its index, as in batches[3]. positions holds the index of
	// the next element of each list field.
	var positions [maxMessageFields]int
	for len(b) > 0 {
		num, typ, n := protowire.ConsumeTag(b)
		if n < 0 {
			return nil
		}
		size := protowire.ConsumeFieldValue(num, typ, b[n:])
		if size < 0 {
			return nil
		}
		value := b[n : n+size]
		b = b[n+size:]
		f := fields.ByNumber(num)
		if f == nil {
			continue
		}
		if f.IsList() || f.IsMap() {
			if *remaining -= countFieldElements(f, typ, value); *remaining < 0 {
				return &window.InputError{
					Field: string(f.Name()), Reason: ReasonTooManyEntries, Limit: fmt.Sprint(maxElements),
					Message: fmt.Sprintf("more than %d elements in one request", maxElements),
				}
			}
		}
		inner := f.Message()
		if inner == nil || typ != protowire.BytesType || !hasRepeatedFields(inner) {
			continue
		}
		inside, _ := protowire.ConsumeBytes(value) // ConsumeFieldValue has validated value
		if err := countElements(inside, inner, remaining); err != nil {
			at := string(f.Name())
			if f.IsList() {
				at = fmt.Sprintf("%s[%d]", at, positions[f.Index()])
			}
			return prefixField(at+".", err)
		}
		positions[f.Index()]++
	}
	return nil
}

// countFieldElements returns the number of elements that one wire field adds to the list f.
func countFieldElements(f protoreflect.FieldDescriptor, typ protowire.Type, value []byte) int {
	if typ != protowire.BytesType {
		return 1
	}
	packed, n := protowire.ConsumeBytes(value)
	if n < 0 {
		return math.MaxInt32 // unreachable: ConsumeFieldValue has validated value
	}
	switch f.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind, protoreflect.StringKind, protoreflect.BytesKind:
		return 1
	case protoreflect.DoubleKind, protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		return len(packed) / 8
	case protoreflect.FloatKind, protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind:
		return len(packed) / 4
	}
	elements := 0
	for _, c := range packed {
		if c < 0x80 { // the last byte of a varint
			elements++
		}
	}
	return elements
}
