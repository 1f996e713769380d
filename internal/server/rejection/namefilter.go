package rejection

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"
)

const (
	// MaxFilterBytes is the size of the largest NameFilter. It mistakes 0.02 % of other names for one of 4,096, 1 % for one
	// of 12,000, and most for one of 100,000. A larger filter would take more of the links between members.
	MaxFilterBytes = 16 << 10

	// filterBytesPerName makes a filter that is below that size mistake about one name in 100,000.
	filterBytesPerName = 8
)

// NameFilter is a Bloom filter of metric names. It lets a row that adds up many names warn only in queries of those.
// Its length is a power of two. Members exchange it, so the positions of a name's bits must not change: they are the first
// four little-endian uint32 of the SHA-256 of its RowName, modulo the number of bits. Bit 0 is the lowest of byte 0.
type NameFilter []byte

// NewNameFilter returns an empty filter for a number of names.
func NewNameFilter(names int) NameFilter {
	size := filterBytesPerName
	for size < MaxFilterBytes && size < names*filterBytesPerName {
		size *= 2
	}
	return make(NameFilter, size)
}

func (f NameFilter) positionsOf(name string) (positions [4]uint32) {
	sum := sha256.Sum256([]byte(RowName(name)))
	for i := range positions {
		positions[i] = binary.LittleEndian.Uint32(sum[4*i:]) % uint32(8*len(f))
	}
	return positions
}

// Add adds a name. The filter must not be empty.
func (f NameFilter) Add(name string) {
	for _, p := range f.positionsOf(name) {
		f[p/8] |= 1 << (p % 8)
	}
}

// MayHave is true for every name that was added, and for a few others.
func (f NameFilter) MayHave(name string) bool {
	if len(f) == 0 {
		return false
	}

	positions := f.positionsOf(name)
	return !slices.ContainsFunc(positions[:], func(p uint32) bool { return f[p/8]&(1<<(p%8)) == 0 })
}

// Halve returns a filter of half the length with the same names, and more false ones. It reuses the memory of f.
func (f NameFilter) Halve() NameFilter {
	half := f[:len(f)/2]
	half.addAll(f[len(f)/2:])
	return half
}

// addAll adds the names of a filter that is empty or of the same length.
func (f NameFilter) addAll(other NameFilter) {
	for i, b := range other {
		f[i] |= b
	}
}

// recentNames remembers each name for at least the time Recent. A Bloom filter cannot forget a name, so it has two,
// and drops the older one in turn.
type recentNames struct {
	current, previous NameFilter
	currentSince      time.Time
}

func (n *recentNames) add(name string, now time.Time) {
	if age := now.Sub(n.currentSince); age >= Recent {
		n.previous = n.current
		if age >= 2*Recent {
			n.previous = nil
		}
		n.current = make(NameFilter, MaxFilterBytes)
		n.currentSince = now
	}
	n.current.Add(name)
}

func (n *recentNames) mayHave(name string) bool {
	return n.current.MayHave(name) || n.previous.MayHave(name)
}

// filter returns a new filter of all names.
func (n *recentNames) filter() NameFilter {
	all := slices.Clone(n.current)
	all.addAll(n.previous)
	return all
}
