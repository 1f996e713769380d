package changes

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// minStop is the time that a stop must exceed. With less, the points of a sender that lags would count as missing.
	// With more, an outage of five minutes, which may have only four whole steps, would be missed.
	minStop = 4 * int64(window.Minute)

	// stopBase is the number of steps that give the usual traffic. With more, a steep evening would look like a stop.
	// With fewer, so would the end of a burst.
	stopBase = 30

	// minSteadyRate is the least number of requests a second that counts as steady traffic. With fewer, one client that
	// takes a break would be an outage. A higher one would leave more small services unwatched.
	minSteadyRate = 0.05

	// A lull begins with a step that has at most lullShare of the usual requests, and ends before one that has more than
	// returnShare. It is a stop if it has at most stopShare as a whole. Higher shares would list a service that has only
	// shed some load, and lower ones would miss one that still gets its health checks.
	stopShare   = 0.15
	lullShare   = 1.0 / 3
	returnShare = 0.5

	// halvedShare is the most that may remain of the traffic after the loss of most nodes, with room for noise. A higher
	// share would read the history of more healthy series, and a lower one would miss the loss of six nodes in ten.
	halvedShare = 0.65

	// maxDips is the number of steps of the base in which steady traffic may have halved. With more, a pool of workers
	// would seem to lose its nodes. With fewer, a restart would hide a loss that follows it.
	maxDips = 2

	// oftenQuietShare is the share of the earlier time in pauses from which a series counts as a job, unless earlier days
	// show otherwise. With a lower one, a long outage would hide the next. With a higher one, more jobs would be listed.
	oftenQuietShare = 0.3

	// A pause of an earlier day counts as the same if it began up to an hour earlier, or up to one of these later. The
	// longer time is for series that are often quiet. Longer times hide more outages just before closing time, and shorter
	// ones list jobs whose length varies.
	dailySlack      = 30 * int64(window.Minute)
	quietDailySlack = 2 * int64(window.Hour)
)

// findLulls returns the times in which steady traffic has clearly fallen for long enough. They may overlap.
func (t *Traffic) findLulls() (lulls []Disruption) {
	busiest := 0.0
	for from := 1; from < len(t.requests); from++ {
		// This rules out most steps without the cost of a median.
		busiest = max(busiest, t.requests[from-1])
		if t.requests[from] > lullShare*busiest || t.requests[from] >= t.requests[from-1] {
			continue
		}

		base, usual := t.findBase(from)
		if usual < minSteadyRate*float64(t.step) || t.requests[from] > lullShare*usual {
			continue
		}

		// Within a lull, another one begins only when its traffic has become the usual one.
		if len(lulls) > 0 && from < lulls[len(lulls)-1].to && t.requests[from-1] <= lullShare*usual {
			continue
		}

		to := from + 1
		for to < len(t.requests) && t.requests[to] <= returnShare*usual {
			to++
		}

		// The newest points of a lull that lasts may still be on their way.
		span := t.span(from, to)
		hasEnded := to < len(t.requests)
		if span.Seconds() < max(minStop, t.step) || !hasEnded && span.Seconds() == minStop {
			continue
		}

		d := t.describe(window.DisruptionStopped, base, from, to)
		d.HasEnded = hasEnded
		d.usual = usual
		lulls = append(lulls, d)
	}
	return lulls
}

// findBase returns the first of the steps that give the usual traffic before a step, and their usual requests. They
// begin after an incident that is over, since that can fill most of stopBase.
func (t *Traffic) findBase(from int) (base int, usual float64) {
	base = max(0, from-stopBase)
	since := max(0, from-minTrafficBase)
	latest := usualRequests(t.requests[since:from])
	differs := func(n float64) bool { return min(n, latest) <= halvedShare*max(n, latest) }

	length := 0
	for since > base && length < minTrafficBase {
		since--
		length++
		if !differs(t.requests[since]) {
			length = 0
		}
	}

	// If the latest steps differ from most of the history, they are the incident, such as a burst.
	if length == minTrafficBase && !differs(median(t.requests[:from])) {
		base = since + length
	}
	return base, usualRequests(t.requests[base:from])
}

// usualRequests returns the mean of some steps without their bursts, or 0 if too few have requests. A plain median would
// be 0 for a sender whose interval is several steps.
func usualRequests(steps []float64) float64 {
	busy := slices.DeleteFunc(slices.Clone(steps), func(n float64) bool { return n == 0 })
	if len(busy) < minTrafficBase {
		return 0
	}
	return median(busy) * float64(len(busy)) / float64(len(steps))
}

// FindStops returns the times in which steady traffic has ended or fallen to a small part, unless it regularly does. They
// are ascending, and may overlap. The caller must still rule out each with IsDaily.
func (t *Traffic) FindStops() (stops []Disruption) {
	for _, d := range t.findLulls() {
		steps := float64(t.span(d.from, d.to).Seconds()) / float64(t.step)
		expected := d.usual * steps
		remaining := total(t.requests[d.from:d.to])
		if remaining > stopShare*expected || !fallExceedsChance(float64(d.Before.Count), expected, remaining, t.trials()) {
			continue
		}

		// After a gap, the next cumulative point brings the requests that seemed to be missing.
		next := t.requests[d.to:min(d.to+2, len(t.requests))]
		if d.HasEnded && total(next)-d.usual*float64(len(next)) > expected/2 {
			continue
		}

		// A quiet night is no excuse for silence, so only pauses of about the same depth count.
		d.lull = min(lullShare*d.usual, 3*remaining/steps+d.usual/20)
		if !t.isRegular(d, d.isPaused) {
			d.isOftenQuiet = t.isOftenQuiet(d)
			stops = append(stops, d)
		}
	}
	return stops
}

// isPaused reports whether a step of some traffic is about as quiet as the stop d.
func (d Disruption) isPaused(t *Traffic, step int) bool { return t.requests[step] <= d.lull }

// isOftenQuiet reports whether the series of a stop has paused for so long before that it may be a job.
func (t *Traffic) isOftenQuiet(d Disruption) bool {
	// A pause in which the history begins may have had any length.
	var pauses []run
	quiet := 0
	for _, pause := range t.findRuns(1, func(i int) bool { return d.isPaused(t, i) }) {
		if pause.to <= d.from && (pause.from == 0 || d.isSimilar(pause)) {
			pauses = append(pauses, pause)
			quiet += pause.to - pause.from
		}
	}

	// The first pause of a new job has no earlier one, but is long for the time before it.
	if d.HasEnded && 4*(d.to-d.from) >= 3*d.from {
		return true
	}
	if float64(quiet) < oftenQuietShare*float64(d.from) {
		return false
	}
	if len(pauses) > 1 || pauses[0].from == 0 {
		return true
	}

	// The runs of a job are of similar length. A single pause after a much longer run was an outage.
	return pauses[0].from+t.countBusyBefore(d) <= 2*(d.from-pauses[0].to)
}

// countBusyBefore returns the number of steps without a pause like the stop d that directly precede the traffic.
func (t *Traffic) countBusyBefore(d Disruption) int {
	if t.ReadDay == nil {
		return 0
	}

	// A bucket that is wider than a step may hide a pause.
	since := t.start
	for _, c := range slices.Backward(t.ReadDay()) {
		if c.Span == (window.Span{From: since - t.step, To: since}) && float64(c.Count) > d.lull {
			since = c.Span.From
		}
	}
	return int((t.start - since) / t.step)
}

// FindHalvings returns the sudden falls of steady traffic to about half or less that still last, unless they are regular.
// They are ascending, and overlap. Such a fall is a stop only if lost nodes account for it, and IsDaily does not.
func (t *Traffic) FindHalvings() (falls []Disruption) {
	to := len(t.requests)
	remaining := total(t.requests)
	busiest := 0.0
	for from := 1; t.span(from, to).Seconds() > max(minStop, t.step); from++ {
		remaining -= t.requests[from-1]
		steps := float64(t.span(from, to).Seconds()) / float64(t.step)
		level := max(t.requests[from], remaining/steps)

		// This rules out most steps without the cost of a median.
		busiest = max(busiest, t.requests[from-1])
		if level > halvedShare*busiest || t.requests[from] >= t.requests[from-1] {
			continue
		}

		base, usual := t.findBase(from)
		if usual < minSteadyRate*float64(t.step) || level > halvedShare*usual {
			continue
		}

		// One busier step after a fall does not begin another.
		if min(t.requests[from-1], max(t.requests[from-2], t.requests[from-3])) <= halvedShare*usual {
			continue
		}

		// Traffic that often dips as far is not steady, as in a pool of workers that run only while they have work.
		// Empty steps come from a long interval. One long dip that is over was an incident.
		var dips, length, longest int
		for i := max(0, from-stopBase); i < from; i++ {
			n := t.requests[i]
			if n > 0 && n <= halvedShare*usual && fallExceedsChance(usual*float64(from-base), usual, n, stopBase) {
				dips++
				length++
				continue
			}

			if i <= from-minTrafficBase {
				longest = max(longest, length)
			}
			length = 0
		}
		if longest > maxDips {
			dips -= longest
		}
		if dips > maxDips {
			continue
		}

		d := t.describe(window.DisruptionStopped, base, from, to)
		d.usual = usual
		d.lull = math.Sqrt(usual * max(0, remaining) / steps) // halfway between the two levels, as a factor
		if fallExceedsChance(float64(d.Before.Count), usual*steps, max(0, remaining), t.trials()) && !t.isRegular(d, d.isPaused) {
			d.isOftenQuiet = t.isOftenQuiet(d)
			falls = append(falls, d)
		}
	}
	return falls
}

// fallExceedsChance reports whether a number of requests is further below the expected one than chance would give in any
// of a number of trials. The expectation rests on a base of some requests.
func fallExceedsChance(base, expected, actual, trials float64) bool {
	share := expected / (base + expected) // of all requests, if the rate were unchanged
	logRatio := logLikelihood(actual, base+actual) - actual*math.Log(share) - base*math.Log1p(-share)
	return logRatio > math.Log(trials)
}

func total(values []float64) (sum float64) {
	for _, v := range values {
		sum += v
	}
	return sum
}

// IsDaily reports whether earlier days explain a stop: the series pauses at that time of the day or the week, or it is
// often quiet and no day shows that it should be busy now. read returns the counts of a span, in the steps of t.
func (t *Traffic) IsDaily(stop Disruption, read func(window.Span) ([]window.Requests, error)) (bool, error) {
	const day = int64(window.Day)
	if day%t.step != 0 || t.step == day { // the history has many days already
		return stop.isOftenQuiet, nil
	}

	slack := dailySlack
	if stop.isOftenQuiet {
		slack = quietDailySlack
	}
	minLength := max(1, min((stop.to-stop.from)/2, int(dailySlack/t.step)))
	since := t.span(stop.from, stop.to).From
	today := window.Span{From: since - max(int64(window.Hour), 2*t.step), To: since + slack + int64(minLength)*t.step}
	today = today.Outward(window.Width(t.step))

	// A day that was quiet throughout, such as a Sunday, is neither.
	examine := func(daysAgo int64) (hasPaused, wasBusy bool, _ error) {
		span := window.Span{From: today.From - daysAgo*day, To: today.To - daysAgo*day}
		counts, err := read(span)
		earlier := Search{Span: span}.NewTraffic(counts, span.From, window.Width(t.step))

		firstBusy := slices.IndexFunc(earlier.requests, func(n float64) bool { return n > max(lullShare*stop.usual, stop.lull) })
		if firstBusy < 0 {
			return false, false, err
		}
		pauses := earlier.findRuns(minLength, func(i int) bool { return i > firstBusy && earlier.requests[i] <= stop.lull })
		return len(pauses) > 0, len(pauses) == 0, err
	}

	paused, busy := 0, 0
	for daysAgo := int64(1); daysAgo <= 7; daysAgo++ {
		hasPaused, wasBusy, err := examine(daysAgo)
		if err != nil {
			return false, err
		}

		switch {
		case wasBusy:
			busy++
		case hasPaused && paused > 0:
			return true, nil
		case hasPaused && daysAgo == 7:
			// A single pause may have been an incident, which the week before would show.
			_, wasBusy, err := examine(14)
			return !wasBusy, err
		case hasPaused:
			paused++
		}
	}
	return busy <= paused && (paused > 0 || stop.isOftenQuiet), nil
}
