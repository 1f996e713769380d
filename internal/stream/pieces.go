package stream

import (
	"encoding/binary"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// exactPieces is how many of its newest points a delta stream keeps apart although they
// are adjacent. Each costs about six bytes in every write. With fewer, a short job that
// arrives late beside a long one of the same identity is mistaken for a repeat sooner.
const exactPieces = 8

// piece is a counted interval. Unless it is merged, it is exactly one point.
type piece struct {
	interval
	merged bool
}

// nextPiece is nextDelta with knowledge of the single points. A point that overlaps
// counted time, but starts where no counted point can have started, is of another
// process: its verdict is Concurrent.
func nextPiece(remembered []byte, p Point) (*sketch.Sketch, []byte, Verdict, error) {
	pieces, err := decodePieces(remembered)
	if err != nil {
		return nil, nil, 0, err
	}
	adds, err := p.values()
	if err != nil || adds.Empty() {
		return nil, remembered, Repeated, err
	}
	in := intervalOf(p)
	if !slices.ContainsFunc(pieces, func(c piece) bool { return c.start < in.end && in.start < c.end }) {
		return adds, encodePieces(insertPiece(pieces, in)), Counted, nil
	}
	mayShareStart := func(c piece) bool { return c.start == in.start || c.merged && c.start < in.start && in.start < c.end }
	if in.start == p.Start && !slices.ContainsFunc(pieces, mayShareStart) {
		return nil, remembered, Concurrent, nil
	}
	_, what := cover(joinPieces(pieces), in)
	return nil, remembered, what, nil
}

// insertPiece adds a point that overlaps no piece, and merges old pieces.
func insertPiece(pieces []piece, in interval) []piece {
	at := slices.IndexFunc(pieces, func(c piece) bool { return c.start >= in.end })
	if at < 0 {
		at = len(pieces)
	}
	pieces = slices.Insert(pieces, at, piece{interval: in})
	kept := pieces[:1]
	for i, c := range pieces[1:] {
		// The piece from time 0 is no evidence of a repeat, and must not absorb any.
		if last := &kept[len(kept)-1]; last.end == c.start && last.start > 0 && i+1 < len(pieces)-exactPieces {
			last.end, last.merged = c.end, true
		} else {
			kept = append(kept, c)
		}
	}
	if len(kept) > maxIntervals {
		kept = kept[1:]
		kept[0].start, kept[0].merged = 0, true
	}
	return kept
}

// joinPieces returns the covered time as intervals, of which only the one from time 0 may
// touch another.
func joinPieces(pieces []piece) (covered []interval) {
	for _, c := range pieces {
		if last := len(covered) - 1; last >= 0 && covered[last].end == c.start && covered[last].start > 0 {
			covered[last].end = c.end
		} else {
			covered = append(covered, c.interval)
		}
	}
	return covered
}

// encodePieces writes the state of a delta stream at cluster format 2: pieces by time, which
// do not overlap. gap is twice the time since the end of the last piece, or since 1970, plus
// one for a merged piece. All numbers are shortest uvarints, and lengths are at least 1.
//
//	0      1
//	+------+-----+--------+-----+--------+---
//	| 0x12 | gap | length | gap | length | ...
//	+------+-----+--------+-----+--------+---
func encodePieces(pieces []piece) []byte {
	b := []byte{piecesVersion}
	end := int64(0)
	for _, c := range pieces {
		gap := uint64(c.start-end) << 1
		if c.merged {
			gap++
		}
		b = binary.AppendUvarint(binary.AppendUvarint(b, gap), uint64(c.end-c.start))
		end = c.end
	}
	return b
}

// decodePieces also reads the intervals of format 1, as merged pieces.
func decodePieces(b []byte) (pieces []piece, err error) {
	if len(b) == 0 || b[0] != piecesVersion {
		covered, err := decodeIntervals(b)
		for _, in := range covered {
			pieces = append(pieces, piece{in, true})
		}
		return pieces, err
	}
	r := newReader(b[1:])
	end := int64(0)
	for r.Err == nil && len(r.Rest) > 0 {
		gap := r.Uvarint("gap")
		c := piece{interval{start: end + int64(gap>>1)}, gap&1 == 1}
		r.check(c.start >= end)
		c.end = r.time(max(0, c.start))
		r.check(c.start < c.end && len(pieces) < maxIntervals)
		pieces, end = append(pieces, c), c.end
	}
	if r.Err != nil || len(pieces) == 0 {
		return nil, ErrCorrupt
	}
	return pieces, nil
}
