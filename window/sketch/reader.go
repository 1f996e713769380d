package sketch

import (
	"encoding/binary"
	"math"
)

// byteReader decodes fields from the front of its input. After the first invalid field, firstError
// describes the problem, and all further fields read as zero.
type byteReader struct {
	unread     []byte
	firstError string
}

func (r *byteReader) fail(problem string) {
	if r.firstError == "" {
		r.firstError = problem
	}
	r.unread = nil
}

// err returns an ErrCorrupt for the first invalid field, or nil.
func (r *byteReader) err() error {
	if r.firstError == "" {
		return nil
	}
	return corruptError(r.firstError)
}

func (r *byteReader) readByte() byte {
	if len(r.unread) == 0 {
		r.fail("input is truncated")
		return 0
	}
	v := r.unread[0]
	r.unread = r.unread[1:]
	return v
}

// readBytes returns the next n bytes without copying them.
func (r *byteReader) readBytes(n uint64) []byte {
	if n > uint64(len(r.unread)) {
		r.fail("input is truncated")
		return nil
	}
	b := r.unread[:n:n]
	r.unread = r.unread[n:]
	return b
}

func (r *byteReader) readUvarint() uint64 {
	v, n := binary.Uvarint(r.unread)
	if n <= 0 || n > 1 && r.unread[n-1] == 0 {
		r.fail("malformed number")
		return 0
	}
	r.unread = r.unread[n:]
	return v
}

func (r *byteReader) readVarint() int64 {
	u := r.readUvarint()
	return int64(u>>1) ^ -int64(u&1)
}

func (r *byteReader) readUvarint128() (v int128) {
	for shift := uint(0); shift < 126; shift += 7 {
		c := r.readByte()
		low := uint64(c & 0x7f)
		// These 7 bits may straddle the two words. In Go, a shift by 64 or more gives zero.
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
		return Int(r.readVarint())
	}
	if len(r.unread) < 8 {
		r.fail("input is truncated")
		return Number{}
	}
	f := math.Float64frombits(binary.LittleEndian.Uint64(r.unread))
	r.unread = r.unread[8:]
	if !isFinite(f) || !finiteNumber(f).isFloat {
		r.fail("number encoded as float64 is not finite, or is an integer")
	}
	return finiteNumber(f)
}
