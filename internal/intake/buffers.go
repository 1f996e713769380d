package intake

import (
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// chunkBins is the unit in which Buffers allocates bins. A larger one wastes more for a
	// small request, and a smaller one leaves more histograms to allocate their own.
	chunkBins = 4096

	// MaxReusedPoints is the size of the largest request whose memory serves the next one. It is
	// twice the default batch of a Collector. With more, a rare request leaves more memory in use.
	MaxReusedPoints = 16384

	// maxReusedChunks is MaxReusedPoints for bins, 8 MiB.
	maxReusedChunks = 128
)

// Buffers holds the points of one request and their bins. These are most of the bytes that a
// point needs, and the collector's work grows with them, so requests reuse them. The zero
// value is ready for use. It is not safe for concurrent use.
type Buffers struct {
	points []Point

	chunks []*[chunkBins]sketch.ExponentialBin
	used   int                     // chunks
	free   []sketch.ExponentialBin // the rest of the last used chunk
}

var bufferPool = sync.Pool{New: func() any { return new(Buffers) }}

// AcquireBuffers returns empty buffers. The caller should release them.
func AcquireBuffers() *Buffers { return bufferPool.Get().(*Buffers) }

// Release gives the buffers to a later request. Their points and bins must not be used afterwards.
func (b *Buffers) Release() {
	if len(b.points) > MaxReusedPoints || len(b.chunks) > maxReusedChunks {
		return
	}
	clear(b.points)
	b.points, b.used, b.free = b.points[:0], 0, nil
	bufferPool.Put(b)
}

// Add appends a point.
func (b *Buffers) Add(p *Point) { b.points = Append(b.points, *p) }

// Points returns the points that were added. The caller may change them.
func (b *Buffers) Points() []Point { return slices.Clip(b.points) }

// Bins returns an empty slice with room for n bins, or nil if n is 0.
func (b *Buffers) Bins(n int) []sketch.ExponentialBin {
	switch {
	case n == 0:
		return nil
	case n > chunkBins/8:
		return make([]sketch.ExponentialBin, 0, n)
	case n > len(b.free):
		if b.used == len(b.chunks) {
			b.chunks = append(b.chunks, new([chunkBins]sketch.ExponentialBin))
		}
		b.free, b.used = b.chunks[b.used][:], b.used+1
	}
	bins := b.free[:0:n]
	b.free = b.free[n:]
	return bins
}

// Append is append for the elements of a request. It doubles the capacity: growing a long list
// by a quarter at a time would allocate five times its size.
func Append[T any](list []T, v T) []T {
	if len(list) == cap(list) {
		list = slices.Grow(list, len(list)+1)
	}
	return append(list, v)
}
