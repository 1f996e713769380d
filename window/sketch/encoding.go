package sketch

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"sync"
)

// codecBuffers is the pooled working memory for encoding and decoding.
type codecBuffers struct {
	decodedSketch
	scratch  [2]scratchBuffers
	sections layeredSections

	binsToPack     []bin    // the bins of a sketch that is being packed
	unpackedLayers layerSet // buffer into which AppendExpanded decodes a bit-packed sketch
}

var codecBufferPool = sync.Pool{New: func() any { return new(codecBuffers) }}

// AppendBinary appends the encoded sketch to b. The bytes depend only on the values and the
// precision, and end in a checksum. The error is always nil.
func (s *Sketch) AppendBinary(b []byte) ([]byte, error) {
	buf := codecBufferPool.Get().(*codecBuffers)
	defer codecBufferPool.Put(buf)
	if s.layerSet != nil {
		return appendChecksum(s.appendLayered(append(b, layeredVersion), &buf.scratch[0]), len(b)), nil
	}
	return appendChecksum(s.appendBody(append(b, version), &buf.scratch[0]), len(b)), nil
}

// appendBody appends the values that are not in a layer, in encoding version 1, without the version
// byte and checksum.
func (s *Sketch) appendBody(b []byte, tmp *scratchBuffers) []byte {
	negatives := totalCount(s.negative)
	b = s.appendHeader(b, negatives)
	b = s.appendBinsOfSign(b, true, s.negative, negatives, tmp)
	return s.appendBinsOfSign(b, false, s.positive, s.count-s.zeroCount-negatives, tmp)
}

// appendChecksum appends the CRC-32C of b[start:].
func appendChecksum(b []byte, start int) []byte {
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[start:], castagnoli))
}

// maxEncodedSize returns the maximum size in bytes of an encoding of version v.
func maxEncodedSize(v byte) int {
	if v == layeredVersion {
		return maxLayeredSize
	}
	return MaxEncodedSize
}

// verifiedBody verifies the length, version and checksum of an encoding. It returns the body,
// between the version byte and the checksum.
func verifiedBody(b []byte) ([]byte, error) {
	switch {
	case len(b) < minBodySize+1+checksumSize:
		return nil, corruptError("too short")
	case len(b) > maxEncodedSize(b[0]):
		return nil, corruptError("too long")
	case b[0] != version && b[0] != layeredVersion:
		return nil, fmt.Errorf("%w: unknown version %d", ErrCorrupt, b[0])
	}
	end := len(b) - checksumSize
	if crc32.Checksum(b[:end], castagnoli) != binary.LittleEndian.Uint32(b[end:]) {
		return nil, corruptError("wrong checksum")
	}
	return b[1:end], nil
}

// MarshalBinary returns the encoded sketch. The error is always nil.
func (s *Sketch) MarshalBinary() ([]byte, error) { return s.AppendBinary(nil) }

// UnmarshalBinary replaces the sketch with the encoded one. It accepts only bytes that AppendBinary
// could have produced. For any others it returns ErrCorrupt and leaves the sketch unchanged. It
// keeps no reference to b.
func (s *Sketch) UnmarshalBinary(b []byte) error {
	buf := codecBufferPool.Get().(*codecBuffers)
	defer codecBufferPool.Put(buf)
	if isLayeredEncoding(b) {
		return s.unmarshalLayered(b, buf)
	}
	if err := buf.verifyAndDecode(b, &buf.scratch); err != nil {
		return err
	}
	buf.copyTo(s)
	return nil
}

// UnmarshalTrusted is a faster UnmarshalBinary for bytes that an encoder wrote. It may accept all that
// Accumulator.MergeBinary does.
func (s *Sketch) UnmarshalTrusted(b []byte) error {
	body, err := verifiedBody(b)
	if err != nil || isLayeredEncoding(b) {
		return s.UnmarshalBinary(b)
	}

	buf := codecBufferPool.Get().(*codecBuffers)
	defer codecBufferPool.Put(buf)
	if err := buf.decode(body, &buf.scratch, false); err != nil {
		return err
	}
	buf.copyTo(s)
	return nil
}

// Check validates an encoded sketch as UnmarshalBinary does, and returns its header or ErrCorrupt.
func Check(b []byte) (Header, error) {
	buf := codecBufferPool.Get().(*codecBuffers)
	defer codecBufferPool.Put(buf)
	if isLayeredEncoding(b) {
		return buf.checkLayered(b, func(encodedSection) {})
	}
	if err := buf.verifyAndDecode(b, &buf.scratch); err != nil {
		return Header{}, err
	}
	return buf.metadata.header(), nil
}

// Indexes for arrays that have one element per sign.
const (
	negativeSign = iota
	positiveSign
)

// decodedSketch is the result of decoding one sketch or layer.
type decodedSketch struct {
	metadata Sketch // count, extremes, sum and scales; its bins are unused
	// indexed by negativeSign and positiveSign; valueCount is 0 for a sign without values
	binsBySign [2]decodedSignBins
}

// copyTo overwrites s with the decoded and validated sketch, and reuses the memory of s.
func (d *decodedSketch) copyTo(s *Sketch) {
	negative, positive := s.negative[:0], s.positive[:0]
	*s = d.metadata
	s.negative, s.positive = d.binsBySign[negativeSign].appendTo(negative), d.binsBySign[positiveSign].appendTo(positive)
}

// releaseInput drops the references to bitmaps, which point into the caller's encoded bytes.
func (d *decodedSketch) releaseInput() {
	for sign := range d.binsBySign {
		d.binsBySign[sign].eliasFanoBitmap = nil
	}
}

// verifyAndDecode verifies the checksum of a complete encoding of version 1, and then decodes and
// validates its body.
func (d *decodedSketch) verifyAndDecode(b []byte, tmp *[2]scratchBuffers) error {
	body, err := verifiedBody(b)
	if err != nil {
		return err
	}
	return d.decodeAndValidate(body, tmp)
}

// decode decodes the body of an encoded sketch, and stores its bins in tmp. It rejects fields and
// codes that are not canonical; decodeAndValidate does the remaining checks. If forMerge is set, it
// may save time by not grouping the values into bins.
func (d *decodedSketch) decode(b []byte, tmp *[2]scratchBuffers, forMerge bool) error {
	d.metadata = Sketch{}
	rest, negatives, err := d.metadata.readHeader(b)
	if err != nil {
		return err
	}
	counts := [2]uint64{negatives, d.metadata.count - d.metadata.zeroCount - negatives}
	for sign, n := range counts {
		p := &d.binsBySign[sign]
		if n == 0 {
			p.valueCount, p.bins = 0, nil
			continue
		}
		if rest, err = d.metadata.readBinsOfSign(p, rest, sign == negativeSign, n, &tmp[sign], forMerge); err != nil {
			return err
		}
	}
	if len(rest) > 0 {
		return corruptError("trailing bytes")
	}
	return nil
}

// decodeAndValidate decodes b, and accepts only bytes that AppendBinary could have produced.
// TestCheck_EqualsEncodingAgain verifies this by re-encoding.
func (d *decodedSketch) decodeAndValidate(b []byte, tmp *[2]scratchBuffers) error {
	if err := d.decode(b, tmp, false); err != nil {
		return err
	}
	if err := d.checkConsistency(); err != nil {
		return err
	}
	// decode has rejected all non-canonical header fields and codes. Only the choice of the payload
	// format and the layout of frames remain to be checked.
	for sign := range d.binsBySign {
		if p := &d.binsBySign[sign]; p.valueCount > 2 && p.encodedIndexSpan > 0 && !p.hasCanonicalPayload(&tmp[sign]) {
			return corruptError("payload format is not the canonical one for these bins")
		}
	}
	return nil
}
