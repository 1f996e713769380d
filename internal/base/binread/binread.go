// Package binread decodes the fields of a binary record from a byte slice. It checks
// every length against the input, so it is safe on corrupt data, and allocates only
// to report an error.
package binread

import (
	"encoding/binary"
	"fmt"
	"math"
)

// Reader consumes fields from the front of Rest. The first failure sets Err and
// empties Rest. Later reads return zero values, so a decoder can check once, with
// Done. The field argument of each method names the field in the error.
type Reader struct {
	Rest []byte // unread input
	Err  error  // first decoding error

	// AllowOverlong accepts varints that are not in their shortest form. By default
	// they are rejected, so that each value has exactly one encoding.
	AllowOverlong bool
}

// Fail records an error, unless there already is one, and discards the input.
func (r *Reader) Fail(format string, args ...any) {
	if r.Err == nil {
		r.Err = fmt.Errorf(format, args...)
	}
	r.Rest = nil
}

// Done returns the first error. Unread input is an error too.
func (r *Reader) Done() error {
	if len(r.Rest) > 0 {
		r.Fail("%d unexpected bytes after the last field", len(r.Rest))
	}
	return r.Err
}

// Uvarint reads an unsigned varint.
func (r *Reader) Uvarint(field string) uint64 { return r.Number(field, math.MaxUint64) }

// Varint reads a zigzag-encoded varint.
func (r *Reader) Varint(field string) int64 {
	v := r.Number(field, math.MaxUint64)
	return int64(v>>1) ^ -int64(v&1)
}

// Number reads an unsigned varint and fails if it exceeds limit.
func (r *Reader) Number(field string, limit uint64) uint64 {
	v, n := binary.Uvarint(r.Rest)
	switch {
	case n <= 0:
		r.Fail("%s: varint is truncated or too large", field)
	case n > 1 && r.Rest[n-1] == 0 && !r.AllowOverlong:
		r.Fail("%s: varint is not in its shortest form", field)
	case v > limit:
		r.Fail("%s: %d exceeds the limit of %d", field, v, limit)
	default:
		r.Rest = r.Rest[n:]
		return v
	}
	return 0
}

// Byte reads one byte.
func (r *Reader) Byte(field string) byte {
	if b := r.Next(field, 1); b != nil {
		return b[0]
	}
	return 0
}

// Uint64 reads a big-endian integer of eight bytes.
func (r *Reader) Uint64(field string) uint64 {
	if b := r.Next(field, 8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// Bytes reads a varint length of at most limit, and then that many bytes. The result aliases the
// input.
func (r *Reader) Bytes(field string, limit int) []byte {
	return r.Next(field, int(r.Number(field, uint64(limit))))
}

// Next reads n bytes. The result aliases the input but has no spare capacity, so
// appending to it is safe.
func (r *Reader) Next(field string, n int) []byte {
	if uint(n) > uint(len(r.Rest)) {
		r.Fail("%s: need %d bytes, but only %d are left", field, n, len(r.Rest))
		return nil
	}
	b := r.Rest[:n:n]
	r.Rest = r.Rest[n:]
	return b
}

// AppendBytes appends s to b in the form that Reader.Bytes decodes: its length as a uvarint, and then
// its bytes.
func AppendBytes[B ~string | ~[]byte](b []byte, s B) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}
