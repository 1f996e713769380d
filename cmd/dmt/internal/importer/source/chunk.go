package source

import (
	"fmt"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// Chunk holds compressed samples. Only those from MinMs to MaxMs, inclusive, belong to it.
type Chunk struct {
	MinMs, MaxMs int64
	Data         chunkenc.Chunk
}

// Sample is a float, unless it has one of the histograms.
type Sample struct {
	AtMs           int64
	Value          float64 // for a histogram, its count or the stale marker
	Histogram      *histogram.Histogram
	FloatHistogram *histogram.FloatHistogram
}

// IsHistogram reports whether s is a native histogram.
func (s *Sample) IsHistogram() bool { return s.Histogram != nil || s.FloatHistogram != nil }

// IsStale reports whether s is a stale marker.
func (s *Sample) IsStale() bool { return value.IsStaleNaN(s.Value) }

// HasFallenFrom reports whether a count is lower than in an earlier sample. Both must be native histograms.
func (s *Sample) HasFallenFrom(previous *Sample) bool {
	if s.Histogram != nil && s.Histogram.CounterResetHint == histogram.NotCounterReset { // saves the conversions
		return false
	}
	h, before := s.toFloat(), previous.toFloat()
	return h.Validate() != nil || before.Validate() != nil || h.DetectReset(before)
}

func (s *Sample) toFloat() *histogram.FloatHistogram {
	if s.Histogram != nil {
		return s.Histogram.ToFloat(nil)
	}
	return s.FloatHistogram
}

// Each yields the samples in time order, until yield returns false.
func (c Chunk) Each(yield func(Sample) bool) (err error) {
	// Prometheus' decoders trust their input.
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
		if err != nil {
			err = fmt.Errorf("the source has sent a damaged chunk: %w", err)
		}
	}()

	it := c.Data.Iterator(nil)
	for {
		var s Sample
		switch it.Next() {
		case chunkenc.ValFloat:
			s.AtMs, s.Value = it.At()
		case chunkenc.ValHistogram:
			s.AtMs, s.Histogram = it.AtHistogram(nil)
			s.Value = countOrStale(float64(s.Histogram.Count), s.Histogram.Sum)
		case chunkenc.ValFloatHistogram:
			s.AtMs, s.FloatHistogram = it.AtFloatHistogram(nil)
			s.Value = countOrStale(s.FloatHistogram.Count, s.FloatHistogram.Sum)
		default:
			return it.Err()
		}

		if s.AtMs > c.MaxMs || s.AtMs >= c.MinMs && !yield(s) {
			return nil
		}
	}
}

func countOrStale(count, sum float64) float64 {
	if value.IsStaleNaN(sum) {
		return sum
	}
	return count
}

// HasHistograms reports whether the samples are native histograms.
func (c Chunk) HasHistograms() (has bool, err error) {
	err = c.Each(func(s Sample) bool {
		has = s.IsHistogram()
		return false
	})
	return has, err
}
