package rows

import "slices"

// Each allocation of a Slab is twice as large as the previous one, up to maxSlabBytes. A larger limit
// wastes more unused space; a smaller one is more work for the garbage collector.
const (
	firstSlabBytes = 4 << 10
	maxSlabBytes   = 1 << 20
)

// Slab copies small byte slices into large allocations. An allocation stays in memory as long as
// any of its slices.
type Slab struct {
	buf     []byte
	isSmall bool // allocations do not grow
}

// Copy returns a copy of b that later calls do not overwrite.
func (s *Slab) Copy(b []byte) []byte { return s.commit(append(s.reserve(len(b)), b...)) }

// reserve returns an empty slice with capacity for n bytes. Pass the filled slice to commit to keep
// it.
func (s *Slab) reserve(n int) []byte {
	if n > cap(s.buf)-len(s.buf) {
		if s.isSmall {
			s.buf = nil
		}
		s.buf = make([]byte, 0, max(firstSlabBytes, min(2*cap(s.buf), maxSlabBytes), n))
	}
	return s.buf[len(s.buf):]
}

func (s *Slab) commit(b []byte) []byte {
	s.buf = s.buf[:len(s.buf)+len(b)]
	return slices.Clip(b)
}
