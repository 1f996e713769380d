package assembly

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Whole is a scrape that was assembled at once. At most one field is set, and none for a summary.
type Whole struct {
	Histogram *sketch.Explicit
	IsEnd     bool
	Discarded *outcome.Reason
}

// AssembleWhole applies the checks of an Assembler to all samples of one scrape, for a caller that need not
// wait for any. The samples must include no GaugeMark.
func (s *Series) AssembleWhole(samples []Sample) Whole {
	sc := scrape{samples: make([]scrapeSample, 0, len(samples))}
	for k := range samples {
		v := newScrapeSample(&samples[k])
		if i, found := sc.findSample(v.le); found {
			sc.mergeSample(&sc.samples[i], v)
		} else {
			sc.samples = slices.Insert(sc.samples, i, v)
		}
	}

	switch event := sc.validate(Complete); {
	case sc.isEndMarker():
		return Whole{IsEnd: true}
	case event == Complete:
		return Whole{Histogram: sc.toExplicitBuckets()}
	case sc.hasBuckets():
		return Whole{Discarded: new(s.discardReason(event))}
	}
	return Whole{}
}
