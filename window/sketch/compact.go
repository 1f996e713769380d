package sketch

import "fmt"

// The compact form of a sketch omits the checksum and the length. It is for containers that store
// both themselves. The first byte identifies the encoding:
//
//	0x01, 0x02   standard encoding, version 1 or 2
//	0x41, 0x42   compact, general: the body of version 1 or 2 follows, without a checksum
//	0x80 - 0xff  compact, bit-packed: see packed.go
//
// The bit-packed form is used whenever possible, so a sketch has exactly one compact form.
const (
	tagGeneral = 0x40
	tagPacked  = 0x80
)

func isPackedEncoding(b []byte) bool { return len(b) > 0 && b[0]&tagPacked != 0 }

func isUnpackedCompactEncoding(b []byte) bool {
	return len(b) > 0 && (b[0] == tagGeneral|version || b[0] == tagGeneral|layeredVersion)
}

// encodingBody returns the version of an encoded sketch and its body, which excludes the first byte
// and any checksum. It verifies the checksum if there is one. b must not be bit-packed.
func encodingBody(b []byte) (v byte, body []byte, err error) {
	if !isUnpackedCompactEncoding(b) {
		if body, err = verifiedBody(b); err != nil {
			return 0, nil, err
		}
		return b[0], body, nil
	}
	v, body = b[0]&^tagGeneral, b[1:]
	if len(body) < minBodySize || len(b)+checksumSize > maxEncodedSize(v) {
		return 0, nil, corruptError("compact sketch is too short or too long")
	}
	return v, body, nil
}

// AppendCompact appends the compact form of an encoded sketch to dst. That form is canonical and
// lossless. It has no checksum and does not record its length. The caller must protect both,
// because a corrupt or truncated compact form may decode as another sketch. Only the functions with
// Compact or Expanded in their name accept it.
//
// If b is already compact, it is copied. Otherwise its version and checksum are verified, but not
// its contents; see Check. On error the result is dst and ErrCorrupt.
func AppendCompact(dst, b []byte) ([]byte, error) {
	if isPackedEncoding(b) || isUnpackedCompactEncoding(b) {
		return append(dst, b...), nil
	}
	body, err := verifiedBody(b)
	if err != nil {
		return dst, err
	}
	if isLayeredEncoding(b) && body[0]&^flagPrecisionShift == 1<<flagLayersShift {
		if out, ok := appendPackedFromBody(dst, body); ok {
			return out, nil
		}
	}
	return append(append(dst, tagGeneral|b[0]), body...), nil
}

// appendPackedFromBody converts the body of an encoded layered sketch to the bit-packed form, and
// appends the result to dst. It returns false if that form cannot hold the sketch. It also returns
// false for an invalid body, which unpacking could not reproduce.
func appendPackedFromBody(dst, body []byte) ([]byte, bool) {
	buf := codecBufferPool.Get().(*codecBuffers)
	defer codecBufferPool.Put(buf)
	x, layer := &buf.sections, &buf.metadata
	defer x.releaseInput()
	if x.splitBody(body) != nil || len(x.sections) != 1 || buf.decodeAndValidate(x.sections[0].body, &buf.scratch) != nil {
		return dst, false
	}
	buf.binsToPack = buf.binsBySign[positiveSign].appendTo(buf.binsToPack[:0])
	return appendPacked(dst, layer, buf.binsToPack, &x.sum)
}

// AppendExpanded reverses AppendCompact: it appends the standard encoding of a compact sketch to
// dst. If the input already is a standard encoding, it verifies the version and checksum, and
// copies it. On error it returns dst and ErrCorrupt.
func AppendExpanded(dst, compact []byte) ([]byte, error) {
	if !isPackedEncoding(compact) {
		v, body, err := encodingBody(compact)
		if err != nil {
			return dst, err
		}
		return appendChecksum(append(append(dst, v), body...), len(dst)), nil
	}
	buf := codecBufferPool.Get().(*codecBuffers)
	defer codecBufferPool.Put(buf)
	var p packedSketch
	if !p.decode(compact, &buf.scratch[1]) {
		return dst, errMalformedPacked
	}
	e := &buf.unpackedLayers
	e.layers, e.sum = append(e.layers[:0], Sketch{}), exactSum{}
	p.setLayerMetadata(&e.layers[0])
	e.layers[0].positive = coarsenBinsBy(p.bins, 0)
	p.addSumTo(&e.sum)
	s := Sketch{layerSet: e, precisionShift: p.precisionShift}
	return appendChecksum(s.appendLayered(append(dst, layeredVersion), &buf.scratch[0]), len(dst)), nil
}

// ReadCompactHeader returns the header of a compact sketch or a standard encoding, without decoding
// the bins. It verifies the checksum of a standard encoding.
func ReadCompactHeader(b []byte) (Header, error) {
	if !isPackedEncoding(b) {
		v, body, err := encodingBody(b)
		if err != nil {
			return Header{}, err
		}
		return readBodyHeader(v, body)
	}
	var p packedSketch
	if _, ok := p.readHeader(b); !ok {
		return Header{}, errMalformedPacked
	}
	var layer Sketch
	p.setLayerMetadata(&layer)
	h := layer.header()
	h.Layered = true
	return h, nil
}

// CompactCount returns the number of values in a compact sketch or a standard encoding. It verifies
// the checksum of a standard encoding, but may ignore everything after the count.
func CompactCount(b []byte) (uint64, error) {
	if isPackedEncoding(b) {
		var p packedSketch
		if _, ok := p.readCount(b); !ok {
			return 0, errMalformedPacked
		}
		return p.count, nil
	}
	v, body, err := encodingBody(b)
	if err != nil {
		return 0, err
	}
	if v == layeredVersion {
		h, err := readLayeredHeader(body)
		return h.Count, err
	}
	var s Sketch
	r := byteReader{unread: body}
	s.readFlags(&r)
	count := r.readUvarint()
	if count > maxTotalCount {
		return 0, corruptError("count too large")
	}
	return count, r.err()
}

// MergeCompact merges a compact sketch or a standard encoding, and returns the same errors as
// MergeBinary. On error the accumulator is unchanged. It keeps no reference to b.
func (a *Accumulator) MergeCompact(b []byte) error {
	if !isPackedEncoding(b) {
		v, body, err := encodingBody(b)
		if err != nil {
			return err
		}
		return a.mergeEncodedBody(v, body)
	}
	var p packedSketch
	if !p.decode(b, &a.scratch[0]) {
		return errMalformedPacked
	}
	if p.precisionShift != a.metadata.precisionShift {
		return fmt.Errorf("%w: %d, want %d", ErrPrecision, maxScale-p.precisionShift, a.metadata.Precision())
	}
	var head Sketch
	p.setLayerMetadata(&head)
	e := a.mutableLayers()
	layer := e.layer(p.binShift)
	layer.mergeMetadata(&head)
	layer.binsBySign[positiveSign].addBins(p.bins, layer.metadata.binShift-p.binShift)
	e.valueCount += p.count
	p.addSumTo(&e.sum)
	return nil
}

// AppendCompact appends the compact form of the merged values to dst. It is equivalent to applying
// the function AppendCompact to the result of AppendBinary.
func (a *Accumulator) AppendCompact(dst []byte) []byte {
	if !a.isLayered() {
		return a.appendBody(append(dst, tagGeneral|version))
	}
	s := a.asSketch()
	if e := s.layerSet; s.count == 0 && len(e.layers) == 1 && e.ranges.count == 0 {
		if out, ok := appendPacked(dst, &e.layers[0], e.layers[0].positive, &e.sum); ok {
			return out
		}
	}
	return s.appendLayered(append(dst, tagGeneral|layeredVersion), &a.scratch[0])
}
