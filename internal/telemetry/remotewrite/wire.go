package remotewrite

import (
	"encoding/binary"
	"errors"
	"slices"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
)

// protoField is one field of a protobuf message. Its wire type determines whether numericValue or
// bytes is set.
type protoField struct {
	number       protowire.Number
	wireType     protowire.Type
	numericValue uint64 // the value, for VarintType and Fixed64Type
	bytes        []byte // the value, for BytesType
}

func (f *protoField) hasTag(n protowire.Number, kind protowire.Type) bool {
	return f.number == n && f.wireType == kind
}

// eachField calls f for each field of a message, in order. Fields that are not varint, fixed64 or
// length-delimited are passed without a value.
func eachField(b []byte, f func(protoField) error) error {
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
		if err := f(protoField{number, kind, bits, bytes}); err != nil {
			return err
		}
	}
	return nil
}

// unsafeString returns b as a string without copying it.
func unsafeString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// appendVarints appends the values of a repeated varint field, which may be packed or unpacked.
func (f *protoField) appendVarints(to []uint64) ([]uint64, error) {
	switch f.wireType {
	case protowire.VarintType:
		return append(to, f.numericValue), nil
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
	return nil, errors.New("a repeated varint field has the wrong wire type")
}

// appendFixed64s appends the bits of each value of a repeated double field, which may be packed or
// unpacked.
func (f *protoField) appendFixed64s(to []uint64) ([]uint64, error) {
	switch {
	case f.wireType == protowire.Fixed64Type:
		return append(to, f.numericValue), nil
	case f.wireType != protowire.BytesType || len(f.bytes)%8 != 0:
		return nil, errors.New("a repeated double field has the wrong wire type or length")
	}
	to = slices.Grow(to, len(f.bytes)/8)
	for b := range slices.Chunk(f.bytes, 8) {
		to = append(to, binary.LittleEndian.Uint64(b))
	}
	return to, nil
}
