package intake

import (
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// binsPerChunk is the number of bins that Buffers allocates at a time. Larger chunks waste
	// memory on small requests. With smaller chunks, more histograms need a separate allocation.
	binsPerChunk = 4096

	// MaxReusedPoints limits the size of pooled buffers: a buffer that held more points is
	// discarded after its request. The limit is twice the default batch size of an OpenTelemetry
	// Collector. With a larger limit, a rare large request would pin more memory.
	MaxReusedPoints = 16384

	// maxReusedChunks limits the memory for histogram bins in pooled buffers, to 8 MiB. A buffer
	// with more chunks of bins is discarded after its request.
	maxReusedChunks = 128
)

// Buffers holds the points of one request and their bins. These make up most of a request's
// allocations, so they are pooled to reduce garbage collection. The zero value is ready for use. It
// is not safe for concurrent use.
type Buffers struct {
	points []Point

	binChunks     []*[binsPerChunk]sketch.ExponentialBin
	numUsedChunks int
	freeBins      []sketch.ExponentialBin // unused remainder of the current chunk
}

var bufferPool = sync.Pool{New: func() any { return new(Buffers) }}

// AcquireBuffers returns empty buffers. The caller should release them.
func AcquireBuffers() *Buffers { return bufferPool.Get().(*Buffers) }

// Release returns the buffers to the pool. Their points and bins must not be used afterwards.
func (b *Buffers) Release() {
	if len(b.points) > MaxReusedPoints || len(b.binChunks) > maxReusedChunks {
		return
	}
	clear(b.points)
	b.points, b.numUsedChunks, b.freeBins = b.points[:0], 0, nil
	bufferPool.Put(b)
}

// Add appends a point.
func (b *Buffers) Add(p *Point) { b.points = lists.AppendDoubling(b.points, *p) }

// Points returns the points that were added. The caller may change them.
func (b *Buffers) Points() []Point { return slices.Clip(b.points) }

// Bins returns an empty slice with capacity for n bins, or nil if n is 0.
func (b *Buffers) Bins(n int) []sketch.ExponentialBin {
	switch {
	case n == 0:
		return nil
	case n > binsPerChunk/8:
		return make([]sketch.ExponentialBin, 0, n)
	case n > len(b.freeBins):
		if b.numUsedChunks == len(b.binChunks) {
			b.binChunks = append(b.binChunks, new([binsPerChunk]sketch.ExponentialBin))
		}
		b.freeBins, b.numUsedChunks = b.binChunks[b.numUsedChunks][:], b.numUsedChunks+1
	}
	bins := b.freeBins[:0:n]
	b.freeBins = b.freeBins[n:]
	return bins
}
