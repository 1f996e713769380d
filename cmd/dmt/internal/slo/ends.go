package slo

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/window"
)

// Ends counts the values of a group and node that may or may not belong to the requested window. An answer
// includes those in Surplus, and omits those in Lacking.
type Ends struct{ Surplus, Lacking Bounds }

// Bounds are upper bounds of the numbers of good and bad values.
type Bounds struct{ Good, Bad uint64 }

// CountEnds reads the buckets between each end of the requested window and that of an answer to q, by SeriesKey.
// If rule is not nil, its failed requests are bad.
func CountEnds(ctx context.Context, c Cluster, q window.Query, answer window.Answer, rule *failure.Rule, now time.Time) (map[string]Ends, error) {
	if answer.Asked.IsAll() || len(answer.Results) == 0 {
		return nil, nil
	}

	// Rounding to the finest buckets is no doubt, or every window that ends now would have one. Nor is the lack of a start.
	covered := answer.Span
	asked := answer.Asked.Outward(window.StandardTiers().Base())
	if answer.Asked.From == window.MinTime {
		asked.From = covered.From
	}
	if answer.Asked.To > now.Add(-time.Minute).Unix() {
		asked.To = covered.To
	}

	ends := make(map[string]Ends)
	for _, pair := range [][2]int64{{asked.From, covered.From}, {asked.To, covered.To}} {
		between := over(q, window.Span{From: min(pair[0], pair[1]), To: max(pair[0], pair[1])})
		between.Counts = q.Counts
		between.DateOffsets = nil // the end would move again
		if between.Span.Empty() {
			continue
		}

		part, err := query(ctx, c, between)
		if err == nil && rule != nil && len(part.Results) > 0 {
			var f Failures
			f, err = CountFailures(ctx, c, between, part, *rule)
			part = f.Answer
		}
		if err != nil {
			return nil, err
		}

		for _, r := range part.Results {
			key := SeriesKey(r.Labels, r.Node)
			e := ends[key]
			side := &e.Lacking
			if covered.Overlaps(between.Span) {
				side = &e.Surplus
			}
			side.Good += r.Counts[0].Upper
			side.Bad += r.Count - r.Counts[0].Lower
			ends[key] = e
		}
	}
	return ends, nil
}
