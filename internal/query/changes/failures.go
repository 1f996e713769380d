package changes

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// failureBase is the number of steps with requests that give the usual share of failures. With fewer, an earlier
	// incident would become usual sooner. With more, so would a share that has long been fixed.
	failureBase = 60

	// The share of failures has clearly risen if its odds have grown by the factor minFailureOdds, and the share itself by
	// minFailureRise. Lower values would list the drift of a steady share, and higher ones would miss one broken route.
	minFailureOdds = 3
	minFailureRise = 0.01

	// minFailing is the least length of a rise, unless it has as many failures as a total outage of minTotalFailure. With
	// less, the errors of a roll-out would be listed. With more, an outage would be listed later.
	minFailing      = minEnded
	minTotalFailure = 2 * int64(window.Minute)
)

// raiseShare returns the least share of failures that exceeds another by a factor of the odds, and by a difference.
func raiseShare(share, odds, difference float64) float64 {
	return max(odds*share/(1+(odds-1)*share), share+difference)
}

// FindFailures returns the times in which the share of failed requests has clearly risen, unless it regularly does. They
// are ascending, and do not overlap.
func (t *Traffic) FindFailures() (failures []Disruption) {
	for _, d := range t.findFailureRuns(t.trials()) {
		share := shareOf(d.After)
		if t.isRegular(d, func(t *Traffic, i int) bool { return t.failed[i] > t.requests[i]*share/2 }) {
			continue
		}

		// A rise within another one replaces it if it is much worse. Otherwise hours of a few errors would dilute an outage.
		last := len(failures) - 1
		switch {
		case last < 0 || failures[last].to <= d.from:
			failures = append(failures, d)
		case share >= minFailureOdds*shareOf(t.sum(failures[last].from, d.from)) && (failures[last].HasEnded || !d.HasEnded):
			failures[last] = d
		}
	}
	return failures
}

func shareOf(r window.Requests) float64 { return float64(r.Failed) / float64(r.Count) }

// findFailureRuns returns the rises of the share of failures that pass the test for chance in a number of trials. They may
// overlap.
func (t *Traffic) findFailureRuns(trials float64) (runs []Disruption) {
	// Steps without requests say nothing of the share.
	var steps []int
	for i, n := range t.requests {
		if n > 0 {
			steps = append(steps, i)
		}
	}

	for first := minTrafficBase; first < len(steps); first++ {
		share, previous := t.failedShare(steps[first]), t.failedShare(steps[first-1])
		if share <= max(previous, minFailureRise/2) {
			continue
		}

		// Single steps are noisy, so they need to rise only half as far as the whole run.
		base := findFailureBase(steps[:first], runs)
		usual := t.usualFailures(base)
		limit := raiseShare(usual.share(), (1+minFailureOdds)/2, minFailureRise/2)
		if share <= limit {
			continue
		}

		// Within a rise, only a jump begins another one.
		if len(runs) > 0 && steps[first] < runs[len(runs)-1].to && share < minFailureOdds*previous {
			continue
		}

		rise, hasEnded := t.followRise(steps[first:], limit)
		during := t.tally(rise)
		if !t.isClearRise(usual, rise) || !shareExceedsChance(usual.failed, usual.requests, during.failed, during.requests, trials) {
			continue
		}

		// The figures before a rise must not include an earlier one that is over.
		since := base[0]
		for _, earlier := range runs {
			if earlier.to <= steps[first-2] {
				since = max(since, earlier.to)
			}
		}

		// The failures have also ended if the requests have. Rare ones get as much time as their steps usually are apart.
		d := t.describe(window.DisruptionFailing, since, rise[0], rise[len(rise)-1]+1)
		spacing := d.After.Span.Seconds() / int64(len(rise))
		d.HasEnded = hasEnded || t.search.Span.To-d.After.Span.To > max(minStop, minEnded*spacing)
		runs = append(runs, d)
	}
	return runs
}

// findFailureBase returns those of some steps that give the usual share of failures for the next one. It leaves out the
// last step, which may have the first failures.
func findFailureBase(steps []int, rises []Disruption) []int {
	last := len(steps) - 1
	latest := func(steps []int) []int { return steps[max(0, len(steps)-failureBase+1):] }
	dropEndedRises := func(earlier []int) []int {
		return slices.DeleteFunc(slices.Clone(earlier), func(step int) bool {
			return slices.ContainsFunc(rises, func(d Disruption) bool { return d.from <= step && step < d.to && d.to <= steps[last] })
		})
	}

	// usualFailures leaves out a short incident, but would take a long one for the usual state.
	base := latest(steps[:last])
	if len(rises) > 0 && 3*len(dropEndedRises(base)) < 2*len(base) {
		return latest(dropEndedRises(steps[:last]))
	}
	return base
}

// followRise returns the rise with which some steps begin. It has ended when the share has been at most limit for a while.
func (t *Traffic) followRise(steps []int, limit float64) (rise []int, hasEnded bool) {
	length := 1
	for i := 1; i < min(len(steps), length+minEnded); i++ {
		if t.failedShare(steps[i]) > limit {
			length = i + 1
		}
	}
	rise = steps[:length]
	hasEnded = length+minEnded <= len(steps)

	// A stray failure just before or after an outage is no part of it.
	stray := t.tally(rise).share() / 4
	for t.failedShare(rise[0]) < stray {
		rise = rise[1:]
	}
	for hasEnded && t.failedShare(rise[len(rise)-1]) < stray {
		rise = rise[:len(rise)-1]
	}
	return rise, hasEnded
}

// isClearRise reports whether the failures of some steps are far enough above the usual ones, for long enough.
func (t *Traffic) isClearRise(usual tally, rise []int) bool {
	during := t.tally(rise)
	if during.share() < raiseShare(usual.share(), minFailureOdds, minFailureRise) {
		return false
	}

	// The share also rises if only the successful requests become fewer, as at night.
	length := during.steps / usual.steps
	if during.requests < length*usual.requests/2 && during.failed < minFailureOdds*length*usual.failed {
		return false
	}

	// The noise around a short burst must not make it look long.
	excess := during.share() - usual.share()
	var raised int
	var seconds int64
	for _, i := range rise {
		seconds += t.span(i, i+1).Seconds()
		if t.failedShare(i) > usual.share()+excess/3 {
			raised++
		}
	}
	return raised >= minFailing || excess*float64(seconds) >= float64(minTotalFailure)
}

func (t *Traffic) failedShare(step int) float64 { return t.failed[step] / t.requests[step] }

// tally is the sum of some steps.
type tally struct{ steps, requests, failed float64 }

func (s tally) share() float64 { return s.failed / s.requests }

func (t *Traffic) tally(steps []int) (sum tally) {
	for _, i := range steps {
		sum.steps++
		sum.requests += t.requests[i]
		sum.failed += t.failed[i]
	}
	return sum
}

// usualFailures returns the sum of some steps with requests, without those of an incident.
func (t *Traffic) usualFailures(steps []int) tally {
	// The median of rare failures is 0, so a few of them do not make an incident.
	const strayFailures = 5
	if !slices.ContainsFunc(steps, func(i int) bool { return t.failed[i] > strayFailures }) {
		return t.tally(steps)
	}

	shares := make([]float64, len(steps))
	for i, step := range steps {
		shares[i] = t.failedShare(step)
	}
	typical := median(shares)

	return t.tally(slices.DeleteFunc(slices.Clone(steps), func(i int) bool {
		return t.failed[i] > minFailureOdds*typical*t.requests[i]+strayFailures
	}))
}
