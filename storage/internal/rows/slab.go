package rows

import "slices"

// A slab takes twice as much memory each time, up to slabSize. Larger wastes more at the end,
// smaller is more work for the garbage collector.
const (
	firstSlabSize = 4 << 10
	slabSize      = 1 << 20
)

// Slab copies small byte slices into large ones, which live as long as any of them.
type Slab struct{ free []byte }

// Copy returns a copy that stays as it is.
func (s *Slab) Copy(b []byte) []byte { return s.commit(append(s.reserve(len(b)), b...)) }

// reserve returns an empty slice that n bytes can be appended to, and keep keeps what
// was.
func (s *Slab) reserve(n int) []byte {
	if n > cap(s.free)-len(s.free) {
		s.free = make([]byte, 0, max(firstSlabSize, min(2*cap(s.free), slabSize), n))
	}
	return s.free[len(s.free):]
}

func (s *Slab) commit(b []byte) []byte {
	s.free = s.free[:len(s.free)+len(b)]
	return slices.Clip(b)
}
