// Package idfilter implements a Bloom filter of random 16-byte IDs. Clients and members of different
// releases exchange such filters, so the positions of the bits must not change.
package idfilter

import (
	"encoding/binary"
	"math"
	"math/bits"
)

const (
	// FalseMatches bounds the expected number of other IDs that pass a filter. Halving it adds 1.44 bits
	// to the filter for each of its IDs.
	FalseMatches = 128

	// maxHashes bounds the work that a received filter can cause. It suffices for two billion IDs.
	maxHashes = 24
)

// Fingerprint returns the part of an ID that a Filter uses. No filter can reveal the other 96 bits.
func Fingerprint(id [16]byte) uint32 { return binary.BigEndian.Uint32(id[12:]) }

// Filter is a Bloom filter. All values are valid, and the zero value passes every ID.
type Filter struct {
	Bits   []byte
	Hashes uint32 // number of bits that each ID sets
}

// New returns a filter that passes ids, and few of the total IDs to which it will be applied.
func New(ids [][16]byte, total uint64) Filter {
	// Half of the bits end up set, so each hash halves the false matches.
	hashes := min(bits.Len64(total/FalseMatches), maxHashes)
	sizeBytes := math.Ceil(float64(len(ids)*hashes) / math.Ln2 / 8)
	f := Filter{Bits: make([]byte, int(sizeBytes)), Hashes: uint32(hashes)}

	for _, id := range ids {
		for i := range f.Hashes {
			index, mask := f.locateBit(id, i)
			f.Bits[index] |= mask
		}
	}
	return f
}

// Passes reports whether id may be one of the filter's IDs.
func (f Filter) Passes(id [16]byte) bool {
	if len(f.Bits) == 0 {
		return true
	}

	for i := range min(f.Hashes, maxHashes) {
		if index, mask := f.locateBit(id, i); f.Bits[index]&mask == 0 {
			return false
		}
	}
	return true
}

// locateBit returns the position of the ith bit of an ID. The hash is the finaliser of SplitMix64.
func (f Filter) locateBit(id [16]byte, i uint32) (index uint64, mask byte) {
	h := uint64(i)<<32 | uint64(Fingerprint(id))
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	h ^= h >> 31

	index, _ = bits.Mul64(h, uint64(len(f.Bits)))
	return index, 1 << (h % 8)
}
