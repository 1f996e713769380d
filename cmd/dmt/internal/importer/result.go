package importer

import (
	"maps"
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// Result describes an import as far as it has come. For a dry run, its figures are forecasts.
type Result struct {
	Names []*NameResult
	// Unmatched lists the selectors for which the source has no histogram.
	Unmatched []string
}

// NameResult describes the import of one name.
type NameResult struct {
	Name                      string // as the source spells it
	Series                    uint64 // in the source; estimated above maxExactSeries
	Points, Values, DiskBytes uint64
	Span                      window.Span // of the stored points
	LacksLiveData             bool

	// Outcomes lists the points that were left out or are in doubt. Points is 0 for those that were not read.
	Outcomes []*dmtv1.ImportOutcome
}

func (r *NameResult) skip(reason outcome.Reason, points uint64) {
	r.addOutcome(reason.Kind.String(), reason.Code, reason.Remedy, points)
}

func (r *NameResult) addOutcome(kind, reason, remedy string, points uint64) {
	i := slices.IndexFunc(r.Outcomes, func(o *dmtv1.ImportOutcome) bool { return o.Outcome == kind && o.Reason == reason })
	if i < 0 {
		i = len(r.Outcomes)
		r.Outcomes = append(r.Outcomes, &dmtv1.ImportOutcome{Outcome: kind, Reason: reason, Remedy: remedy})
	}
	r.Outcomes[i].Points += points
}

func (r *NameResult) addResponse(res *dmtv1.ImportResponse) {
	r.Span = spanset.Enclosing(r.Span, api.ImportSpanFromProto(res.GetSpan()))
	r.Points += res.GetPoints()
	r.Values += res.GetValues()
	r.DiskBytes += res.GetDiskBytes()
	for _, o := range res.GetOutcomes() {
		r.addOutcome(o.GetOutcome(), o.GetReason(), o.GetRemedy(), o.GetPoints())
	}
}

// maxExactSeries bounds the memory of a distinctCounter. Its standard error beyond is about 0.5 %.
const maxExactSeries = 1 << 16

// distinctCounter counts distinct hashes. It keeps those that end in level zero bits.
type distinctCounter struct {
	sample map[uint64]struct{}
	level  int
}

func (c *distinctCounter) add(hash uint64) {
	if bits.TrailingZeros64(hash) < c.level {
		return
	}
	if c.sample == nil {
		c.sample = make(map[uint64]struct{})
	}

	c.sample[hash] = struct{}{}
	if len(c.sample) > maxExactSeries {
		c.level++
		maps.DeleteFunc(c.sample, func(h uint64, _ struct{}) bool { return bits.TrailingZeros64(h) < c.level })
	}
}

func (c *distinctCounter) count() uint64 { return uint64(len(c.sample)) << c.level }
