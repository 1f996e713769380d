// Package pending encodes the records of the pending list: the replicated copy of the samples that the leader has
// acknowledged, but not yet committed as points of classic histograms. See DESIGN.md.
//
// All times are Unix nanoseconds. They are stored in milliseconds, the resolution of remote write.
package pending

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// Series identifies a classic histogram, and the Prometheus replica that scrapes it.
type Series struct {
	Metric  window.Metric
	Node    string
	Stream  stream.Identity // only Key, Sender.ID, Group and OwnsSeries are stored
	Replica uint64
}

// History holds the effects of a histogram's earlier samples on its waiting scrapes.
type History struct {
	// FirstSampleAt is the time of the first sample of a histogram without a checkpoint, and otherwise 0.
	FirstSampleAt int64
	// MayBeOlder is true if samples before FirstSampleAt may have been missed.
	MayBeOlder bool
	// LastConflictAt is the time of the newest scrape that mixed different histograms, or 0.
	LastConflictAt int64
}

// Scrape holds samples of one histogram at one time.
type Scrape struct {
	Start, At int64    // Start is 0 if unknown
	Samples   []Sample // in ascending order of Edge

	// HasDisagreement is true if a series has delivered two different samples. MaxDifference is
	// the largest such difference between counts.
	HasDisagreement bool
	MaxDifference   float64
}

// Sample is the value of one series at one scrape.
type Sample struct {
	Edge    float64 // the le label, or -Inf for the sum
	Value   float64 // ignored for a stale marker
	IsStale bool
	IsCount bool // the sample is from _count, and its Edge is +Inf
}

// Total returns the number of values up to the scrape. It returns false if the scrape lacks a valid
// total or all buckets, and so could add no values as it is.
func (sc *Scrape) Total() (uint64, bool) {
	isBucket := func(v Sample) bool { return !v.IsStale && !v.IsCount && !math.IsInf(v.Edge, -1) }
	if !slices.ContainsFunc(sc.Samples, isBucket) {
		return 0, false
	}

	last := sc.Samples[len(sc.Samples)-1]
	if last.IsStale || !math.IsInf(last.Edge, 1) {
		return 0, false
	}
	return intake.RoundCount(last.Value)
}

// Histogram holds the waiting scrapes of one Series.
type Histogram struct {
	Series
	History
	Scrapes []Scrape // oldest first

	// Siblings holds the time of the newest sample of other streams with the same target, replica
	// and metric name. Such histograms share the map.
	Siblings map[stream.Key]int64
}
