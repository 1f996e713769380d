package sketch

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"sync"
)

// buffers is what encoding and decoding work in, kept between calls.
type buffers struct {
	decoded
	tmp      [2]scratch
	sections sections

	bins     []bin // of a sketch that is being packed
	expanded extra // of a packed sketch that is being expanded
}

var pool = sync.Pool{New: func() any { return new(buffers) }}

// AppendBinary appends the encoded sketch to b. The bytes are a function of the
// values and the precision alone; they end in a checksum. The error is always nil.
func (s *Sketch) AppendBinary(b []byte) ([]byte, error) {
	buf := pool.Get().(*buffers)
	defer pool.Put(buf)
	if s.extra != nil {
		return seal(s.appendLayered(append(b, layeredVersion), &buf.tmp[0]), len(b)), nil
	}
	return seal(s.appendBody(append(b, version), &buf.tmp[0]), len(b)), nil
}

// appendBody appends the base in version 1, without version and checksum.
func (s *Sketch) appendBody(b []byte, tmp *scratch) []byte {
	negatives := total(s.negative)
	b = s.appendHeader(b, negatives)
	b = s.appendPart(b, true, s.negative, negatives, tmp)
	return s.appendPart(b, false, s.positive, s.count-s.zeros-negatives, tmp)
}

// seal appends the checksum of what was appended from start on.
func seal(b []byte, start int) []byte {
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[start:], castagnoli))
}

// maxSize returns the greatest size of an encoding of a version.
func maxSize(v byte) int {
	if v == layeredVersion {
		return maxLayeredSize
	}
	return MaxEncodedSize
}

// unseal verifies length, version and checksum. It returns the bytes between the last two.
func unseal(b []byte) ([]byte, error) {
	switch {
	case len(b) < minBodySize+1+checksumSize:
		return nil, corrupt("too short")
	case len(b) > maxSize(b[0]):
		return nil, corrupt("too long")
	case b[0] != version && b[0] != layeredVersion:
		return nil, fmt.Errorf("%w: unknown version %d", ErrCorrupt, b[0])
	}
	end := len(b) - checksumSize
	if crc32.Checksum(b[:end], castagnoli) != binary.LittleEndian.Uint32(b[end:]) {
		return nil, corrupt("wrong checksum")
	}
	return b[1:end], nil
}

// MarshalBinary returns the encoded sketch. The error is always nil.
func (s *Sketch) MarshalBinary() ([]byte, error) { return s.AppendBinary(nil) }

// UnmarshalBinary replaces the sketch with the encoded one. It accepts exactly
// the bytes that AppendBinary gives, and returns ErrCorrupt for any other; the
// sketch is unchanged then. It keeps no reference to b.
func (s *Sketch) UnmarshalBinary(b []byte) error {
	buf := pool.Get().(*buffers)
	defer pool.Put(buf)
	if isLayered(b) {
		return s.unmarshalLayered(b, buf)
	}
	if err := buf.unsealAndCheck(b, &buf.tmp); err != nil {
		return err
	}
	buf.copyTo(s)
	return nil
}

// Check returns the header of an encoded sketch that UnmarshalBinary accepts, and
// ErrCorrupt for any other.
func Check(b []byte) (Header, error) {
	buf := pool.Get().(*buffers)
	defer pool.Put(buf)
	if isLayered(b) {
		return buf.checkLayered(b, func(section) {})
	}
	if err := buf.unsealAndCheck(b, &buf.tmp); err != nil {
		return Header{}, err
	}
	return buf.head.header(), nil
}

// The sides of sketches that are being merged or read.
const (
	negativeSide = iota
	positiveSide
)

// decoded is an encoded sketch that was read.
type decoded struct {
	head  Sketch  // all but the bins
	parts [2]part // by side; count is 0 where there is none
}

// copyTo replaces s with a sketch that was read and checked, in the memory of s.
func (d *decoded) copyTo(s *Sketch) {
	negative, positive := s.negative[:0], s.positive[:0]
	*s = d.head
	s.negative, s.positive = d.parts[negativeSide].appendTo(negative), d.parts[positiveSide].appendTo(positive)
}

// release drops the bitmaps, which are part of the encoded bytes.
func (d *decoded) release() {
	for side := range d.parts {
		d.parts[side].bitmap = nil
	}
}

// unsealAndCheck is readAndCheck for a whole encoding of version 1.
func (d *decoded) unsealAndCheck(b []byte, tmp *[2]scratch) error {
	body, err := unseal(b)
	if err != nil {
		return err
	}
	return d.readAndCheck(body, tmp)
}

// read reads a body, with the bins in tmp. Everything in it has but one form then, but
// for the choice between the payloads, and what the bins say must fit is not
// looked at. If it is to be merged only, it may be read as values, see part.
func (d *decoded) read(b []byte, tmp *[2]scratch, merging bool) error {
	d.head = Sketch{}
	rest, negatives, err := d.head.readHeader(b)
	if err != nil {
		return err
	}
	counts := [2]uint64{negatives, d.head.count - d.head.zeros - negatives}
	for side, n := range counts {
		p := &d.parts[side]
		if n == 0 {
			p.count, p.bins = 0, nil
			continue
		}
		if rest, err = d.head.readPart(p, rest, side == negativeSide, n, &tmp[side], merging); err != nil {
			return err
		}
	}
	if len(rest) > 0 {
		return corrupt("trailing bytes")
	}
	return nil
}

// readAndCheck reads b and refuses it unless AppendBinary gives these bytes for
// some values.
//
// What reads well may still not be canonical. The fields of the header and the
// codes of the payloads have one form each, and every other is refused where it
// is read; an Elias-Fano payload follows from its bins but for the padding. What is
// left is the choice between the payloads, and how frames are written: see
// part.chosen. TestCheck_EqualsEncodingAgain compares this with encoding again.
func (d *decoded) readAndCheck(b []byte, tmp *[2]scratch) error {
	if err := d.read(b, tmp, false); err != nil {
		return err
	}
	if err := d.check(); err != nil {
		return err
	}
	for side := range d.parts {
		if p := &d.parts[side]; p.count > 2 && p.span > 0 && !p.chosen(&tmp[side]) {
			return corrupt("not the payload that is preferred")
		}
	}
	return nil
}
