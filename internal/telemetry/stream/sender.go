package stream

import (
	"encoding/binary"
	"slices"
)

// MaxSenderAttributes limits the length of Sender.Attributes. Each attribute takes four bytes in
// the log for every new stream of the sender.
const MaxSenderAttributes = 128

// Sender is a process or a scrape target.
type Sender struct {
	// ID is a hash of everything that identifies the sender. It is not 0.
	ID uint64

	// Attributes holds a hash of each resource attribute that identifies the sender, sorted and
	// without duplicates. It is empty if the protocol has no such attributes, or if there are more
	// than MaxSenderAttributes.
	Attributes []uint32
}

// senderRecord is the stored state of a sender. It exists as long as any stream of the sender has a
// checkpoint. Its times are point timestamps in Unix nanoseconds.
type senderRecord struct {
	firstPointAt     int64
	firstReplicaHash uint64 // Prometheus replica that sent the first point

	// watermarkAtCreation is the cluster's watermark at the time when this record was
	// created. The watermark is the time of the newest point of any stream whose checkpoint has
	// been evicted.
	watermarkAtCreation  int64
	newestEvictedPointAt int64 // time of the newest point of this sender's evicted streams, or 0
	lastRestartAt        int64 // time of the newest point that revealed a restart of the process, or 0

	attributeHashes []uint32
}

// possibleDuplicateCutoff returns the time up to which a point of a stream without a checkpoint may
// be a duplicate. Such a point may have been ingested before the stream's checkpoint was evicted.
func (s *senderRecord) possibleDuplicateCutoff() int64 {
	return max(s.watermarkAtCreation, s.newestEvictedPointAt)
}

// SenderKey returns the key of a sender's record.
func SenderKey(id uint64) (k Key) {
	binary.BigEndian.PutUint64(k[:], id)
	copy(k[8:], senderKeySuffix)
	return k
}

const senderKeySuffix = "\xffsender\xff"

// IsSenderKey reports whether k is the key of a sender's record.
func IsSenderKey(k Key) bool { return string(k[8:]) == senderKeySuffix }

// encode returns the stored form of the record. The four times are uvarints: firstPointAt,
// watermarkAtCreation, newestEvictedPointAt and lastRestartAt.
//
//	0      1
//	+------+---------------+-------+-----------+---------+---------+-----------------------+
//	| 0x51 | replica, 8 BE | first | watermark | evicted | restart | attributes, 4 BE each |
//	+------+---------------+-------+-----------+---------+---------+-----------------------+
func (s *senderRecord) encode() []byte {
	b := binary.BigEndian.AppendUint64([]byte{senderVersion}, s.firstReplicaHash)
	for _, t := range []int64{s.firstPointAt, s.watermarkAtCreation, s.newestEvictedPointAt, s.lastRestartAt} {
		b = binary.AppendUvarint(b, uint64(t))
	}
	for _, a := range s.attributeHashes {
		b = binary.BigEndian.AppendUint32(b, a)
	}
	return b
}

func decodeSender(b []byte) (senderRecord, error) {
	r := newDecoder(b)
	r.failUnless(r.Byte("version") == senderVersion)
	s := senderRecord{firstReplicaHash: r.Uint64("replica"), firstPointAt: r.readTime(0), watermarkAtCreation: r.readTime(0), newestEvictedPointAt: r.readTime(0), lastRestartAt: r.readTime(0)}
	for r.Err == nil && len(r.Rest) > 0 {
		a, n := r.readUint32(), len(s.attributeHashes)
		r.failUnless(n < MaxSenderAttributes && (n == 0 || s.attributeHashes[n-1] < a))
		s.attributeHashes = append(s.attributeHashes, a)
	}
	if r.Err != nil {
		return senderRecord{}, ErrCorrupt
	}
	return s, nil
}

// isProperSubsetOrSuperset reports whether either set of attributes is a proper, non-empty subset
// of the other.
func isProperSubsetOrSuperset(a, b []uint32) bool {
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
