package stream

import (
	"encoding/binary"
	"slices"
)

// MaxSenderAttributes bounds Sender.Attributes. Each takes four bytes in the log for every
// new stream of the sender.
const MaxSenderAttributes = 128

// Sender is a process or a scrape target.
type Sender struct {
	// ID is a hash of everything that identifies the sender. It is not 0.
	ID uint64

	// Attributes are hashes of the identifying attributes, ascending and distinct. They are
	// empty if the protocol has none, or if there are more than MaxSenderAttributes.
	Attributes []uint32
}

// senderRecord is the stored knowledge about a sender. It exists as long as the sender
// has a checkpoint. Times are point times in Unix nanoseconds.
type senderRecord struct {
	since   int64  // first point
	replica uint64 // that sent the first point

	floor     int64 // newest point that the cluster had forgotten when the record was created
	forgotten int64 // newest point of the sender's streams that were forgotten since, or 0
	restarted int64 // newest point that has shown a restart of a scraped process, or 0

	attributes []uint32
}

// horizon returns the time up to which a point of an unknown stream may be a replay.
func (s *senderRecord) horizon() int64 { return max(s.floor, s.forgotten) }

// SenderKey returns the key of a sender's record.
func SenderKey(id uint64) (k Key) {
	binary.BigEndian.PutUint64(k[:], id)
	copy(k[8:], senderKeySuffix)
	return k
}

const senderKeySuffix = "\xffsender\xff"

// IsSenderKey reports whether k is the key of a sender's record.
func IsSenderKey(k Key) bool { return string(k[8:]) == senderKeySuffix }

// encode writes the record. Times are uvarints.
//
//	0      1
//	+------+---------------+-------+-------+-----------+-----------+-----------------------+
//	| 0x51 | replica, 8 BE | since | floor | forgotten | restarted | attributes, 4 BE each |
//	+------+---------------+-------+-------+-----------+-----------+-----------------------+
func (s *senderRecord) encode() []byte {
	b := binary.BigEndian.AppendUint64([]byte{senderVersion}, s.replica)
	for _, t := range []int64{s.since, s.floor, s.forgotten, s.restarted} {
		b = binary.AppendUvarint(b, uint64(t))
	}
	for _, a := range s.attributes {
		b = binary.BigEndian.AppendUint32(b, a)
	}
	return b
}

func decodeSender(b []byte) (senderRecord, error) {
	r := newReader(b)
	r.check(r.Byte("version") == senderVersion)
	s := senderRecord{replica: r.Uint64("replica"), since: r.time(0), floor: r.time(0), forgotten: r.time(0), restarted: r.time(0)}
	for r.Err == nil && len(r.Rest) > 0 {
		a, n := r.uint32(), len(s.attributes)
		r.check(n < MaxSenderAttributes && (n == 0 || s.attributes[n-1] < a))
		s.attributes = append(s.attributes, a)
	}
	if r.Err != nil {
		return senderRecord{}, ErrCorrupt
	}
	return s, nil
}

// nested reports whether one set of attributes is a proper, non-empty subset of the other.
func nested(a, b []uint32) bool {
	if len(a) > len(b) {
		a, b = b, a
	}
	if len(a) == 0 || len(a) == len(b) {
		return false
	}
	for _, x := range a {
		if _, found := slices.BinarySearch(b, x); !found {
			return false
		}
	}
	return true
}
