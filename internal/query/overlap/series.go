package overlap

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// bucketCost is the size of a bucket without its bins, in the unit of Series.MaxBins.
const bucketCost = 8

// Series collects values of one node in bounded memory. It widens its buckets as they become too many.
type Series struct {
	// Widths lists the widths to use, finest first. Beyond the last one, the width doubles.
	Widths []window.Width

	// MaxBins is the size above which the buckets are widened, unless there are only two.
	MaxBins int

	sketchBySpan map[window.Span]*sketch.Sketch
	bins         int
	last         Bucket // spares most rows of a sorted file the lookup
}

// Add calls add with the sketch for values that were measured in span.
func (s *Series) Add(span window.Span, add func(*sketch.Sketch)) {
	s.addToBucket(span, add)

	for s.bins > s.MaxBins && len(s.sketchBySpan) > 2 && int64(s.Widths[0]) < maxWidthSeconds {
		finer := s.Buckets()
		s.sketchBySpan, s.bins = nil, 0
		s.last = Bucket{}
		if len(s.Widths) > 1 {
			s.Widths = s.Widths[1:]
		} else {
			s.Widths = []window.Width{2 * s.Widths[0]}
		}

		for _, b := range finer {
			s.addToBucket(b.Span, func(to *sketch.Sketch) { to.Merge(b.Sketch) })
		}
	}
}

// maxWidthSeconds keeps the width of a bucket within 32 bits.
const maxWidthSeconds = 1 << 29

func (s *Series) addToBucket(span window.Span, add func(*sketch.Sketch)) {
	width := s.Widths[0]
	span = window.Span{From: width.Floor(span.From), To: width.Floor(span.To-1) + int64(width)}
	if span != s.last.Span {
		s.last = Bucket{span, s.sketchBySpan[span]}
	}

	if s.last.Sketch == nil {
		if s.sketchBySpan == nil {
			s.sketchBySpan = make(map[window.Span]*sketch.Sketch)
		}
		s.last.Sketch = new(sketch.Sketch)
		s.sketchBySpan[span] = s.last.Sketch
		s.bins += bucketCost
	}

	s.bins -= s.last.Sketch.NumBins()
	add(s.last.Sketch)
	s.bins += s.last.Sketch.NumBins()
}

// Buckets returns the values in time order. The sketches remain those of s.
func (s *Series) Buckets() []Bucket {
	buckets := make([]Bucket, 0, len(s.sketchBySpan))
	for span, values := range s.sketchBySpan {
		buckets = append(buckets, Bucket{span, values})
	}
	slices.SortFunc(buckets, byStart)
	return buckets
}
