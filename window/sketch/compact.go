package sketch

import "fmt"

// The compact form of a sketch is for containers that have a checksum of their own and
// record the length of each sketch. The first byte tells its kinds from each other and
// from the standard encodings:
//
//	0x01, 0x02   standard: versions 1 and 2
//	0x41, 0x42   general: the body of version 1 or 2 follows, without a checksum
//	0x80 - 0xff  packed: see packed.go
//
// A sketch is packed whenever it can be, so it has one compact form.
const (
	tagGeneral = 0x40
	tagPacked  = 0x80
)

func isPacked(b []byte) bool { return len(b) > 0 && b[0]&tagPacked != 0 }

func isGeneral(b []byte) bool {
	return len(b) > 0 && (b[0] == tagGeneral|version || b[0] == tagGeneral|layeredVersion)
}

// bodyOf returns version and body of a general compact form, or of a standard encoding,
// whose checksum it verifies.
func bodyOf(b []byte) (v byte, body []byte, err error) {
	if !isGeneral(b) {
		if body, err = unseal(b); err != nil {
			return 0, nil, err
		}
		return b[0], body, nil
	}
	v, body = b[0]&^tagGeneral, b[1:]
	if len(body) < minBodySize || len(b)+checksumSize > maxSize(v) {
		return 0, nil, corrupt("too short or too long")
	}
	return v, body, nil
}

// AppendCompact appends the compact form of an encoded sketch to dst. That form is a
// function of the sketch alone and loses nothing. It has no checksum and does not record
// its length: the caller must protect both, because a damaged or truncated compact form
// may read as another sketch. Only the functions with Compact or Expanded in their name
// accept it.
//
// If b is compact already, it is copied. Otherwise its version and checksum are verified,
// but not its contents; see Check. On error the result is dst and ErrCorrupt.
func AppendCompact(dst, b []byte) ([]byte, error) {
	if isPacked(b) || isGeneral(b) {
		return append(dst, b...), nil
	}
	body, err := unseal(b)
	if err != nil {
		return dst, err
	}
	if isLayered(b) && body[0]&^flagCoarseness == 1<<flagLayersShift {
		if out, ok := packBody(dst, body); ok {
			return out, nil
		}
	}
	return append(append(dst, tagGeneral|b[0]), body...), nil
}

// packBody appends the packed form of a body with one layer and no ranges, if it has one.
// A body that Check rejects has none, because it would expand to other bytes.
func packBody(dst, body []byte) ([]byte, bool) {
	buf := pool.Get().(*buffers)
	defer pool.Put(buf)
	x, layer := &buf.sections, &buf.head
	defer x.release()
	if x.split(body) != nil || len(x.parts) != 1 || buf.readAndCheck(x.parts[0].body, &buf.tmp) != nil {
		return dst, false
	}
	buf.bins = buf.parts[positiveSide].appendTo(buf.bins[:0])
	return appendPacked(dst, layer, buf.bins, &x.sum)
}

// AppendExpanded appends the standard encoding of a compact sketch to dst: the bytes that
// AppendCompact was given. A standard encoding is copied after its version and checksum
// are verified. On error the result is dst and ErrCorrupt.
func AppendExpanded(dst, compact []byte) ([]byte, error) {
	if !isPacked(compact) {
		v, body, err := bodyOf(compact)
		if err != nil {
			return dst, err
		}
		return seal(append(append(dst, v), body...), len(dst)), nil
	}
	buf := pool.Get().(*buffers)
	defer pool.Put(buf)
	var p packed
	if !p.read(compact, &buf.tmp[1]) {
		return dst, errPacked
	}
	e := &buf.expanded
	e.layers, e.sum = append(e.layers[:0], Sketch{}), ledger{}
	p.describe(&e.layers[0])
	e.layers[0].positive = shrinkBins(p.bins, 0)
	p.addSumTo(&e.sum)
	s := Sketch{extra: e, coarseness: p.coarseness}
	return seal(s.appendLayered(append(dst, layeredVersion), &buf.tmp[0]), len(dst)), nil
}

// ReadCompactHeader is ReadHeader for a compact sketch or a standard encoding.
func ReadCompactHeader(b []byte) (Header, error) {
	if !isPacked(b) {
		v, body, err := bodyOf(b)
		if err != nil {
			return Header{}, err
		}
		return readBodyHeader(v, body)
	}
	var p packed
	if _, ok := p.readHeader(b); !ok {
		return Header{}, errPacked
	}
	var layer Sketch
	p.describe(&layer)
	h := layer.header()
	h.Layered = true
	return h, nil
}

// CompactCount returns the number of values of a compact sketch or a standard encoding.
// It verifies the checksum of the latter, and may not look at anything behind the count.
func CompactCount(b []byte) (uint64, error) {
	if isPacked(b) {
		var p packed
		if _, ok := p.readCount(b); !ok {
			return 0, errPacked
		}
		return p.count, nil
	}
	v, body, err := bodyOf(b)
	if err != nil {
		return 0, err
	}
	if v == layeredVersion {
		h, err := readLayeredHeader(body)
		return h.Count, err
	}
	var s Sketch
	r := reader{b: body}
	s.readFlags(&r)
	count := r.uvarint()
	if count > maxTotal {
		return 0, corrupt("count too large")
	}
	return count, r.err()
}

// MergeCompact is MergeBinary for a compact sketch or a standard encoding. The
// accumulator is unchanged on error, and keeps no reference to b.
func (a *Accumulator) MergeCompact(b []byte) error {
	if !isPacked(b) {
		v, body, err := bodyOf(b)
		if err != nil {
			return err
		}
		return a.mergeBody(v, body)
	}
	var p packed
	if !p.read(b, &a.tmp[0]) {
		return errPacked
	}
	if p.coarseness != a.head.coarseness {
		return fmt.Errorf("%w: %d, want %d", ErrPrecision, maxScale-p.coarseness, a.head.Precision())
	}
	var head Sketch
	p.describe(&head)
	e := a.changeExtra()
	layer := e.layer(p.shift)
	layer.absorb(&head)
	layer.sides[positiveSide].addBins(p.bins, layer.head.shift-p.shift)
	e.count += p.count
	p.addSumTo(&e.sum)
	return nil
}

// AppendCompact appends the compact form of what was merged to dst. The bytes are those
// that the function AppendCompact makes of AppendBinary.
func (a *Accumulator) AppendCompact(dst []byte) []byte {
	if !a.layered() {
		return a.appendBody(append(dst, tagGeneral|version))
	}
	s := a.whole()
	if e := s.extra; s.count == 0 && len(e.layers) == 1 && e.ranges.count == 0 {
		if out, ok := appendPacked(dst, &e.layers[0], e.layers[0].positive, &e.sum); ok {
			return out
		}
	}
	return s.appendLayered(append(dst, tagGeneral|layeredVersion), &a.tmp[0])
}
