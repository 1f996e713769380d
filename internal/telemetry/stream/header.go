package stream

import (
	"encoding/binary"
	"math"
	"time"
)

// Key is the key of a checkpoint or of a sender record.
type Key = [16]byte

// Header is the part of a checkpoint that the store indexes. Checkpoints written at cluster format
// 1 have no header.
type Header struct {
	// LastMs is the time of the newest point that has changed the checkpoint, in Unix
	// milliseconds, rounded up. It omits points that have left their values to a later point.
	LastMs int64
	// EndedMs is the time of the stream's end marker in Unix milliseconds, or 0 if the stream has
	// not ended.
	EndedMs int64

	// Sender, Family and Group are hashes by which the store finds related streams. Sender
	// identifies the process, and is never 0. Family finds this stream after the sender's
	// attributes change. Group finds the sender's other streams with the same metric name.
	Sender, Family uint64
	Group          uint32
}

// Header flags, which mark the optional fields that are present.
const (
	flagHasGroup = 1 << iota
	flagHasFamily
	flagHasEnd
	flagHasEvidence
	allHeaderFlags = flagHasGroup | flagHasFamily | flagHasEnd | flagHasEvidence
)

// maxTimestampMs is the greatest time in milliseconds whose nanoseconds fit an int64.
const maxTimestampMs = math.MaxInt64 / int64(time.Millisecond)

// encodeWithBody returns a checkpoint that consists of this header, the encoded evidence, and body,
// the state of a delta, cumulative or scraped stream. Times are uvarints, and so is the length that
// precedes the evidence. An optional field is omitted if it is 0 or empty.
//
//	0      1       2
//	+------+-------+--------------+------+-------------+--------------+-------+----------+------+
//	| 0x41 | flags | sender, 8 BE | last | group, 4 BE | family, 8 BE | ended | evidence | body |
//	+------+-------+--------------+------+-------------+--------------+-------+----------+------+
func (h Header) encodeWithBody(evidence, body []byte) []byte {
	b := append(make([]byte, 0, 40+len(evidence)+len(body)), headerVersion, 0)
	b = binary.AppendUvarint(binary.BigEndian.AppendUint64(b, h.Sender), uint64(h.LastMs))
	if h.Group != 0 {
		b[1] |= flagHasGroup
		b = binary.BigEndian.AppendUint32(b, h.Group)
	}
	if h.Family != 0 {
		b[1] |= flagHasFamily
		b = binary.BigEndian.AppendUint64(b, h.Family)
	}
	if h.EndedMs != 0 {
		b[1] |= flagHasEnd
		b = binary.AppendUvarint(b, uint64(h.EndedMs))
	}
	if len(evidence) > 0 {
		b[1] |= flagHasEvidence
		b = append(binary.AppendUvarint(b, uint64(len(evidence))), evidence...)
	}
	return append(b, body...)
}

// Split returns the header and the body of a checkpoint. Without a valid header, it
// returns the zero Header and the whole checkpoint.
func Split(checkpoint []byte) (h Header, body []byte) {
	h, _, body = splitCheckpoint(checkpoint)
	return h, body
}

// splitCheckpoint is like Split, and also returns the encoded evidence.
func splitCheckpoint(checkpoint []byte) (h Header, evidence, body []byte) {
	if len(checkpoint) == 0 || checkpoint[0] != headerVersion {
		return Header{}, nil, checkpoint
	}
	r := newDecoder(checkpoint[1:])
	flags := r.Byte("flags")
	h.Sender = r.Uint64("sender")
	h.LastMs = int64(r.Number("last", uint64(maxTimestampMs)))
	if flags&flagHasGroup != 0 {
		h.Group = r.readUint32()
		r.failUnless(h.Group != 0)
	}
	if flags&flagHasFamily != 0 {
		h.Family = r.Uint64("family")
		r.failUnless(h.Family != 0)
	}
	if flags&flagHasEnd != 0 {
		h.EndedMs = int64(r.Number("ended", uint64(maxTimestampMs)))
		r.failUnless(h.EndedMs != 0)
	}
	if flags&flagHasEvidence != 0 {
		evidence = r.Next("evidence", int(r.Number("length", uint64(len(r.Rest)))))
		r.failUnless(len(evidence) > 0)
	}
	if r.Err != nil || flags&^allHeaderFlags != 0 || h.Sender == 0 || len(r.Rest) == 0 {
		return Header{}, nil, checkpoint
	}
	return h, evidence, r.Rest
}

// ceilMs converts positive Unix nanoseconds to milliseconds, rounding up.
func ceilMs(ns int64) int64 { return (ns-1)/int64(time.Millisecond) + 1 }
