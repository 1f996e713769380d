package remotewrite

import (
	"encoding/binary"
	"errors"
	"slices"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
)

// unsafeString returns b as a string without copying it.
func unsafeString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// appendVarints appends the values of a repeated varint field, which may be packed or unpacked.
func appendVarints(f *wire.Field, to []uint64) ([]uint64, error) {
	switch f.Type {
	case protowire.VarintType:
		return append(to, f.Varint), nil
	case protowire.BytesType:
		for b := f.Bytes; len(b) > 0; {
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
func appendFixed64s(f *wire.Field, to []uint64) ([]uint64, error) {
	switch {
	case f.Type == protowire.Fixed64Type:
		return append(to, f.Varint), nil
	case f.Type != protowire.BytesType || len(f.Bytes)%8 != 0:
		return nil, errors.New("a repeated double field has the wrong wire type or length")
	}
	to = slices.Grow(to, len(f.Bytes)/8)
	for b := range slices.Chunk(f.Bytes, 8) {
		to = append(to, binary.LittleEndian.Uint64(b))
	}
	return to, nil
}
