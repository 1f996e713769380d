package promql

import (
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file chooses where the windows near the present end.
//
// By default, a window ends with the last whole bucket before its evaluation time. If an expression has a
// short count of periodic senders, all its windows end deliveryDelaySeconds earlier, so that a rate does not
// sag while a scrape is in flight.
//
// The windows of rate functions then move on over the buckets for which all external series have delivered,
// up to and including the bucket of the present. They move together, so that a ratio of two rates stays
// correct. Long windows and tests of presence do not follow the arrivals, so they can end earlier.

// Durations in seconds that determine where query windows end.
const (
	// clockSkewSeconds is how far an evaluation time may be ahead of the member's clock and still
	// be treated as the present.
	clockSkewSeconds = 60

	// requestDelaySeconds is how far it may be behind. With a larger value, a result can include later
	// scrapes. With a smaller one, a client that states the time misses scrapes that have arrived.
	requestDelaySeconds = 2

	// deliveryDelaySeconds is how long after its end a time bucket may still receive values from
	// periodic senders. Prometheus sends a sample up to 5 s after its scrape.
	deliveryDelaySeconds = 10
)

// windowEnds limits the ends of the windows near the present. Both times are bucket boundaries.
type windowEnds struct {
	settled int64 // no sender is expected to add values before this time
	arrived int64 // the same for the selected series, or window.MinTime unless they are predictable
}

// windowEnd returns the end of r's window for the evaluation time t, after its offset.
func (v *evaluation) windowEnd(r *sketchQuery, t int64) int64 {
	end := v.Tiers.Base().Floor(t)
	if t > v.Now.Unix()+clockSkewSeconds {
		return end
	}

	end = min(end, v.ends.settled)
	if r.followsArrivals() {
		end = max(end, min(v.latestWindowEnd(t), v.ends.arrived))
	}
	return end
}

func (r *sketchQuery) followsArrivals() bool { return r.rateFunction != "" && !r.hasLongWindow() }

// latestWindowEnd returns the end of a window at t if no scrape is outstanding. The bucket of the present
// can be read whole, because it has no later values yet.
func (v *evaluation) latestWindowEnd(t int64) int64 {
	if t >= v.Now.Unix()-requestDelaySeconds {
		return v.Tiers.Base().Ceil(t)
	}
	return v.Tiers.Base().Floor(t)
}

// openSpan returns the buckets that windows may or may not include, depending on the arrivals.
func (v *evaluation) openSpan() window.Span {
	base, now := v.Tiers.Base(), v.Now.Unix()
	return window.Span{From: base.Floor(now - deliveryDelaySeconds), To: base.Floor(now) + int64(base)}
}

// keepMovable returns the queries whose last window can depend on the arrivals.
func (v *evaluation) keepMovable(queries []*sketchQuery) []*sketchQuery {
	settled := v.Tiers.Base().Floor(v.Now.Unix())
	if slices.ContainsFunc(queries, (*sketchQuery).dependsOnSchedule) {
		settled = v.openSpan().From
	}

	return slices.DeleteFunc(slices.Clone(queries), func(r *sketchQuery) bool {
		if !r.followsArrivals() || r.matchesNothing || r.instants.Len() == 0 {
			return true
		}
		last := r.applyTimeModifiers(r.instants.At(r.instants.Len() - 1))
		return v.latestWindowEnd(last) <= min(settled, last)
	})
}

// planArrivals returns a function that describes the series of r at the present. Each selector is read once.
func (v *evaluation) planArrivals(r *sketchQuery) func() (federation.Arrivals, error) {
	key := r.seriesKey()
	if v.arrivalsByKey[key] == nil {
		filter := r.storageFilter(v.openSpan())
		read := startIfRemote(v, func() (federation.Arrivals, error) { return v.Source.Arrivals(v.ctx, filter) })
		v.arrivalsByKey[key] = sync.OnceValues(read)
	}
	return v.arrivalsByKey[key]
}

// arrivedUntil returns windowEnds.arrived for some queries.
func (v *evaluation) arrivedUntil(queries []*sketchQuery) (int64, error) {
	until := window.MaxTime
	for _, r := range queries {
		summary, err := v.planArrivals(r)()
		if err != nil {
			return 0, err
		}
		until = min(until, summary.Until)
	}

	if until == window.MaxTime {
		return window.MinTime, nil
	}
	return v.Tiers.Base().Floor(until), nil
}
