package sketch

import (
	"encoding/binary"
	"math"
)

// byteReader decodes fields from the front of b. After the first invalid field, problem describes it,
// and all further fields read as zero.
type byteReader struct {
	b          []byte
	firstError string
}

func (r *byteReader) fail(problem string) {
	if r.firstError == "" {
		r.firstError = problem
	}
	r.b = nil
}

// err returns an ErrCorrupt for the first invalid field, or nil.
func (r *byteReader) err() error {
	if r.firstError == "" {
		return nil
	}
	return corruptError(r.firstError)
}

func (r *byteReader) byte() byte {
	if len(r.b) == 0 {
		r.fail("truncated")
		return 0
	}
	v := r.b[0]
	r.b = r.b[1:]
	return v
}

// bytes returns the next n bytes without copying them.
func (r *byteReader) bytes(n uint64) []byte {
	if n > uint64(len(r.b)) {
		r.fail("truncated")
		return nil
	}
	b := r.b[:n:n]
	r.b = r.b[n:]
	return b
}

func (r *byteReader) uvarint() uint64 {
	v, n := binary.Uvarint(r.b)
	if n <= 0 || n > 1 && r.b[n-1] == 0 {
		r.fail("malformed number")
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *byteReader) varint() int64 {
	u := r.uvarint()
	return int64(u>>1) ^ -int64(u&1)
}

func (r *byteReader) uvarint128() (v int128) {
	for shift := uint(0); shift < 126; shift += 7 {
		c := r.byte()
		low := uint64(c & 0x7f)
		// Shifts by 64 or more give zero, so each group of 7 bits lands only in the right word.
		v.low |= low << shift
		if shift < 64 {
			v.high |= low >> (64 - shift)
		} else {
			v.high |= low << (shift - 64)
		}
		if c < 0x80 {
			if c == 0 && shift > 0 {
				break
			}
			return v
		}
	}
	r.fail("malformed number")
	return int128{}
}

func (r *byteReader) readNumber(float bool) Number {
	if !float {
		return Int(r.varint())
	}
	if len(r.b) < 8 {
		r.fail("truncated")
		return Number{}
	}
	f := math.Float64frombits(binary.LittleEndian.Uint64(r.b))
	r.b = r.b[8:]
	if !isFinite(f) || !finiteNumber(f).isFloat {
		r.fail("float64 is not finite, or is an integer")
	}
	return finiteNumber(f)
}
