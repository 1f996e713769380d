package receiver

import (
	"math"

	"github.com/distributed-median-tracker/dmt/window"
)

// These numbers were fitted to the state files of imports.
const (
	// seriesDiskBytes is the size of a series in the catalogue and its indexes, without its name.
	seriesDiskBytes = 100

	// A row takes this share of the size of a delta in the log. It grows with the logarithm of the number of
	// deltas that it merges, by rowGrowth for each doubling.
	rowShareOfDelta = 0.7
	rowGrowth       = 0.15
)

// estimateDiskBytes estimates the bytes that the series of a slice add to the state file, after expiry. It assumes that
// they continue in the neighbouring slices.
func estimateDiskBytes(series []importedSeries, span window.Span, tiers window.Tiers, now int64) uint64 {
	nodesByMetric := make(map[window.Metric]float64)
	for _, s := range series {
		nodesByMetric[s.Metric]++
	}

	var total float64
	for _, s := range series {
		if len(s.LeadIn) == 0 {
			total += seriesDiskBytes + float64(len(s.Metric))/nodesByMetric[s.Metric]
		}

		for _, tier := range tiers {
			shareOfBucket := min(1, float64(span.Seconds())/float64(tier.Width))
			for rest := s.deltas; len(rest) > 0; {
				start := tier.Width.Floor(rest[0].Start)
				var deltas, sizeBytes float64
				for ; len(rest) > 0 && rest[0].Start < start+int64(tier.Width); rest = rest[1:] {
					deltas++
					sizeBytes += float64(len(rest[0].Sketch))
				}

				// The fleet row of a single node is also its node row.
				var rows float64
				if start >= tier.FleetHorizon(now) {
					rows += 1 / nodesByMetric[s.Metric]
				}
				if start >= tier.Horizon(now) && nodesByMetric[s.Metric] > 1 {
					rows++
				}
				total += rows * shareOfBucket * rowShareOfDelta * sizeBytes / deltas * (1 + rowGrowth*math.Log2(deltas))
			}
		}
	}
	return uint64(total)
}
