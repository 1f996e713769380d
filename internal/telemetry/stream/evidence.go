package stream

import "encoding/binary"

// evidence is the part of a checkpoint that describes earlier points, and so tells a restart or a
// retry from a second sender. The zero value means that nothing is known, as for a checkpoint from
// before cluster format 7 or from Salvage.
type evidence struct {
	// peakRate is one more than the highest recent rate in values per second, or 0 if unknown.
	peakRate uint64
	// formerTotal is the total before the last restart, or the highest that a doubtful stream has left.
	formerTotal uint64

	// These fields encode counterState.doubt and counterState.other.
	doubtedAt  int64
	other      *histogram
	otherSince int64

	held heldValues
	// series is stored only with held values. Only Stream.Change and the encoding use it.
	series heldSeries

	// contentHashes has one hash for each of the newest intervals of a delta stream, or 0 for an
	// interval with unknown content.
	contentHashes []uint32
}

// maxEvidenceHistogramBytes limits a histogram in the evidence, so that the checkpoint still fits
// into the store. A larger histogram is not kept, so its values cannot be held; see holdRise.
const maxEvidenceHistogramBytes = 8 << 10

func (h *histogram) fitsEvidence() bool { return h.sizeHint() <= maxEvidenceHistogramBytes }

// forEvidence returns a copy of the histogram, or nil if it is too large for the evidence.
func (h *histogram) forEvidence() *histogram {
	if !h.fitsEvidence() {
		return nil
	}
	return new(h.clone())
}

// Flags for the optional parts of encoded evidence.
const (
	flagHasRate = 1 << iota
	flagHasDoubt
	flagHasOther
	flagHasHeld
	flagHasHashes
	flagHasSeries
)

// flags returns the parts of the evidence that are not zero.
func (e *evidence) flags() (flags byte) {
	hasDoubt := e.formerTotal != 0 || e.doubtedAt != 0 || e.otherSince != 0
	hasHeld := e.held.kind != notHeld
	hasSeries := hasHeld && !e.held.isRoutine && e.series.metric != ""
	for i, present := range []bool{e.peakRate != 0, hasDoubt, e.other != nil, hasHeld, len(e.contentHashes) > 0, hasSeries} {
		if present {
			flags |= 1 << i
		}
	}
	return flags
}

// appendTo appends the stored form of the evidence, which is empty for the zero value. Each part is
// present only if its flag is set. Numbers without a size are uvarints.
//
//	+-------+------+-------+-----------------+------+--------+-------------------+
//	| flags | rate | doubt | other histogram | held | series | hashes, 4 BE each |
//	+-------+------+-------+-----------------+------+--------+-------------------+
//
//	doubt   formerTotal | doubtedAt | otherSince
//	held    kind | since | at - since | replica, 8 BE | histogram
//	series  length | metric | length | node | owns series, 0 or 1
//
// All steps are stored as heldForNextPoint. A step has no replica, so that field holds 1 for
// heldOldRise and 2 for heldReturn.
func (e *evidence) appendTo(b []byte) []byte {
	flags := e.flags()
	if flags == 0 {
		return b
	}
	b = append(b, flags)
	if flags&flagHasRate != 0 {
		b = binary.AppendUvarint(b, e.peakRate)
	}
	if flags&flagHasDoubt != 0 {
		for _, n := range []uint64{e.formerTotal, uint64(e.doubtedAt), uint64(e.otherSince)} {
			b = binary.AppendUvarint(b, n)
		}
	}
	if flags&flagHasOther != 0 {
		b = e.other.appendTo(b)
	}
	h := e.held
	if h.kind > heldForNextPoint {
		h.kind, h.replicaHash = heldForNextPoint, uint64(h.kind-heldForNextPoint)
	}
	if flags&flagHasHeld != 0 {
		for _, n := range []uint64{uint64(h.kind), uint64(h.since), uint64(h.at - h.since)} {
			b = binary.AppendUvarint(b, n)
		}
		b = h.values.appendTo(binary.BigEndian.AppendUint64(b, h.replicaHash))
	}
	if flags&flagHasSeries != 0 {
		b = e.series.appendTo(b)
	}
	for _, hash := range e.contentHashes {
		b = binary.BigEndian.AppendUint32(b, hash)
	}
	return b
}

func decodeEvidence(b []byte) (e evidence, err error) {
	if len(b) == 0 {
		return e, nil
	}
	r, flags := newDecoder(b[1:]), b[0]
	if flags&flagHasRate != 0 {
		e.peakRate = r.Uvarint("rate")
	}
	if flags&flagHasDoubt != 0 {
		e.formerTotal, e.doubtedAt, e.otherSince = r.Number("total", maxTotalCount), r.readTime(0), r.readTime(0)
	}
	if flags&flagHasOther != 0 {
		e.other = new(r.readHistogram())
	}
	h := &e.held
	if flags&flagHasHeld != 0 {
		h.kind, h.since = heldKind(r.Number("kind", uint64(heldForNextPoint))), r.readTime(0)
		h.at, h.replicaHash, h.values = r.readTime(h.since), r.Uint64("replica"), new(r.readHistogram())
	}
	if flags&flagHasSeries != 0 {
		e.series = r.readHeldSeries()
	}
	h.isRoutine = h.kind == heldForEarlierScrape && flags&flagHasSeries == 0
	if h.isStep() && h.replicaHash <= uint64(heldReturn-heldForNextPoint) {
		h.kind, h.replicaHash = h.kind+heldKind(h.replicaHash), 0
	}
	for r.Err == nil && len(r.Rest) > 0 && len(e.contentHashes) < numUnmergedPoints {
		e.contentHashes = append(e.contentHashes, r.readUint32())
	}
	if r.Err != nil || len(r.Rest) > 0 || flags == 0 || flags != e.flags() {
		return evidence{}, ErrCorrupt
	}
	return e, nil
}
