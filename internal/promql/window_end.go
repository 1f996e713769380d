package promql

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// This file chooses where the windows near the present end. All queries of an expression share that
// choice, so that a ratio of two rates stays correct.
//
// By default, a window ends with the last whole bucket before its evaluation time. The counts of periodic
// senders end deliveryDelaySeconds earlier, so that a rate does not sag while a scrape is in flight.
// Windows then move on over the buckets for which all imported series have delivered, up to and
// including the bucket of the present.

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
	arrived int64 // the same for the selected series, if they are imported; never before settled
}

// windowEnd returns the end of r's window for the evaluation time t, after its offset.
func (v *evaluation) windowEnd(r *sketchQuery, t int64) int64 {
	end := v.Tiers.Base().Floor(t)
	switch {
	case t > v.Now.Unix()+clockSkewSeconds:
		return end
	case r.rateFunction == "":
		return min(end, v.ends.settled)
	}
	return min(v.latestWindowEnd(t), v.ends.arrived)
}

// latestWindowEnd returns the end of a window at t if no scrape is outstanding. The bucket of the present
// can be read whole, because it has no later values yet.
func (v *evaluation) latestWindowEnd(t int64) int64 {
	if t >= v.Now.Unix()-requestDelaySeconds {
		return v.Tiers.Base().Ceil(t)
	}
	return v.Tiers.Base().Floor(t)
}

// planArrivalCheck returns a function that gives the time up to which the series of the queries have
// delivered all their points. That time is window.MinTime if it is unknown or of no use.
func (v *evaluation) planArrivalCheck(queries []*sketchQuery) func() (int64, error) {
	base, now := v.Tiers.Base(), v.Now.Unix()
	open := window.Span{From: base.Floor(now), To: base.Floor(now) + int64(base)}
	if slices.ContainsFunc(queries, (*sketchQuery).dependsOnSchedule) {
		open.From = base.Floor(now - deliveryDelaySeconds)
	}

	reads := make(map[string]func() (int64, error))
	for _, r := range queries {
		if r.rateFunction == "" || r.matchesNothing || r.instants.Len() == 0 || r.hasLongWindow() {
			continue
		}
		key := r.seriesKey()
		last := r.applyTimeModifiers(r.instants.At(r.instants.Len() - 1))
		if reads[key] != nil || v.latestWindowEnd(last) <= open.From {
			continue
		}

		filter := r.storageFilter(open)
		reads[key] = startIfRemote(v, func() (int64, error) { return v.Source.ArrivedUntil(v.ctx, filter) })
	}

	return func() (int64, error) {
		arrived := window.MaxTime
		for _, read := range reads {
			until, err := read()
			if err != nil {
				return 0, err
			}
			arrived = min(arrived, until)
		}

		if arrived == window.MaxTime {
			return window.MinTime, nil
		}
		return base.Floor(arrived), nil
	}
}
