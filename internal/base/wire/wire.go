// Package wire reads and writes the fields of protobuf messages. The generated code for those of
// Prometheus would link a second protobuf runtime into dmt.
package wire

import (
	"math"

	"google.golang.org/protobuf/encoding/protowire"
)

// Message is an encoded message. Its methods append a field, like append.
type Message []byte

// Varint appends an unsigned integer, an int64 or an enum.
func (m Message) Varint(n protowire.Number, v uint64) Message {
	return protowire.AppendVarint(protowire.AppendTag(m, n, protowire.VarintType), v)
}

// Signed appends a sint32 or sint64.
func (m Message) Signed(n protowire.Number, v int64) Message {
	return m.Varint(n, protowire.EncodeZigZag(v))
}

// Double appends a double.
func (m Message) Double(n protowire.Number, v float64) Message {
	return protowire.AppendFixed64(protowire.AppendTag(m, n, protowire.Fixed64Type), math.Float64bits(v))
}

// Bytes appends bytes or a message.
func (m Message) Bytes(n protowire.Number, v []byte) Message {
	return protowire.AppendBytes(protowire.AppendTag(m, n, protowire.BytesType), v)
}

// Text appends a string.
func (m Message) Text(n protowire.Number, v string) Message {
	return protowire.AppendString(protowire.AppendTag(m, n, protowire.BytesType), v)
}

// Doubles appends a packed list of doubles, unless it is empty.
func (m Message) Doubles(n protowire.Number, list []float64) Message {
	if len(list) == 0 {
		return m
	}

	m = protowire.AppendVarint(protowire.AppendTag(m, n, protowire.BytesType), uint64(8*len(list)))
	for _, v := range list {
		m = protowire.AppendFixed64(m, math.Float64bits(v))
	}
	return m
}

// Signeds appends a packed list of sint64, unless it is empty.
func (m Message) Signeds(n protowire.Number, list []int64) Message {
	if len(list) == 0 {
		return m
	}

	packed := make([]byte, 0, 256)
	for _, v := range list {
		packed = protowire.AppendVarint(packed, protowire.EncodeZigZag(v))
	}
	return m.Bytes(n, packed)
}

// Field is a field of a message. Its wire type determines whether it has a value, and which.
type Field struct {
	Number protowire.Number
	Type   protowire.Type
	Varint uint64 // also the bits of a fixed64
	Bytes  []byte // points into the message
}

// HasTag reports whether the field has a number and a wire type.
func (f *Field) HasTag(n protowire.Number, kind protowire.Type) bool {
	return f.Number == n && f.Type == kind
}

// EachField calls f for each field of a message, in order. Fields that are not varint, fixed64 or
// length-delimited are passed without a value.
func EachField(b []byte, f func(Field) error) error {
	for len(b) > 0 {
		number, kind, n := protowire.Number(b[0]>>3), protowire.Type(b[0]&7), 1
		if b[0] >= 0x80 || number == 0 {
			if number, kind, n = protowire.ConsumeTag(b); n < 0 {
				return protowire.ParseError(n)
			}
		}
		b = b[n:]
		var bits uint64
		var bytes []byte
		switch kind {
		case protowire.VarintType:
			bits, n = protowire.ConsumeVarint(b)
		case protowire.Fixed64Type:
			bits, n = protowire.ConsumeFixed64(b)
		case protowire.BytesType:
			bytes, n = protowire.ConsumeBytes(b)
		default:
			n = protowire.ConsumeFieldValue(number, kind, b)
		}
		if n < 0 {
			return protowire.ParseError(n)
		}
		b = b[n:]
		if err := f(Field{number, kind, bits, bytes}); err != nil {
			return err
		}
	}
	return nil
}

// ReadFields stores each field of a message at the index of its number, if byNumber is long enough.
func ReadFields(b []byte, byNumber []Field) error {
	return EachField(b, func(f Field) error {
		if int(f.Number) < len(byNumber) {
			byNumber[f.Number] = f
		}
		return nil
	})
}
