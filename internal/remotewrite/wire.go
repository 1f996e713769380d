package remotewrite

import (
	"encoding/binary"
	"errors"
	"slices"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
)

// field is one field of a message. Which of its values is set follows from its type.
type field struct {
	number protowire.Number
	kind   protowire.Type
	bits   uint64 // VarintType, Fixed64Type
	bytes  []byte // BytesType
}

func (f *field) is(n protowire.Number, kind protowire.Type) bool {
	return f.number == n && f.kind == kind
}

// eachField calls f for each field of a message, in order. Fields of other types are left out.
func eachField(b []byte, f func(field) error) error {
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
		if err := f(field{number, kind, bits, bytes}); err != nil {
			return err
		}
	}
	return nil
}

// cutShortField returns the content of the field that b begins with, if that has a number
// below 16 and under 128 bytes.
func cutShortField(b []byte, number byte) (content, rest []byte, ok bool) {
	if len(b) < 2 || b[0] != number<<3|byte(protowire.BytesType) || b[1] >= 0x80 || int(b[1]) > len(b)-2 {
		return nil, nil, false
	}
	return b[2:][:b[1]], b[2:][b[1]:], true
}

// textOf returns part of a request as a string without copying it.
func textOf(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// appendVarints appends the values of a repeated number, which may come packed or one by one.
func (f *field) appendVarints(to []uint64) ([]uint64, error) {
	switch f.kind {
	case protowire.VarintType:
		return append(to, f.bits), nil
	case protowire.BytesType:
		for b := f.bytes; len(b) > 0; {
			v, n := uint64(b[0]), 1
			if v >= 0x80 {
				if v, n = protowire.ConsumeVarint(b); n < 0 {
					return nil, protowire.ParseError(n)
				}
			}
			to, b = append(to, v), b[n:]
		}
		return to, nil
	}
	return nil, errors.New("a repeated number of another type")
}

// appendFixed64s is appendVarints for the bits of a repeated double.
func (f *field) appendFixed64s(to []uint64) ([]uint64, error) {
	switch {
	case f.kind == protowire.Fixed64Type:
		return append(to, f.bits), nil
	case f.kind != protowire.BytesType || len(f.bytes)%8 != 0:
		return nil, errors.New("a repeated double of another type or length")
	}
	to = slices.Grow(to, len(f.bytes)/8)
	for b := range slices.Chunk(f.bytes, 8) {
		to = append(to, binary.LittleEndian.Uint64(b))
	}
	return to, nil
}
