package changes

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// minTrafficBase is the least number of steps with requests before a disruption. With fewer, any short run of a
	// program would be a service that has stopped. With more, a new service would go unwatched for longer.
	minTrafficBase = 5

	// maxGapRatio is the factor by which the calm before a regular disruption may exceed the longest earlier one. With a
	// lower one, pauses at random times would be listed. With a higher one, a crash loop would hide the next outage for longer.
	maxGapRatio = 3

	// searchesPerFalseRow is the number of searches of a name in which chance may give one disruption. It is high because
	// a search has many names, and because real requests come in bursts. A higher one would need more requests.
	searchesPerFalseRow = 1e4
)

// Traffic holds the numbers of requests of one series in consecutive steps, and finds its disruptions.
type Traffic struct {
	// ReadDay, if not nil, returns the counts of the same series with a day of history, in the same steps. It is called
	// for each disruption that looks like a job without them.
	ReadDay func() []window.Requests

	search Search // its Span ends at the present, or earlier
	step   int64

	counts []window.Requests // as they were read

	// The elements of these are the steps, the first of which begins at start. The last may be incomplete.
	start            int64
	requests, failed []float64
}

// Disruption is a time in which a series had too few requests, or too many that failed.
type Disruption struct {
	Kind window.DisruptionKind
	// Before ends a step before After, because that step may have the first affected requests.
	Before, After window.Requests
	HasEnded      bool

	from, to int // the steps of After

	// These are set for a stop. Its usual and lull are numbers of requests in a step: before it, and the most that a
	// pause of the same depth may have.
	usual, lull  float64
	isOftenQuiet bool
}

// NewTraffic returns the traffic of a series from start on, which is a multiple of step. The counts are ascending, and
// omit the spans without requests. A count of several steps is spread evenly over them.
func (search Search) NewTraffic(counts []window.Requests, start int64, step window.Width) *Traffic {
	t := &Traffic{search: search, step: int64(step), counts: counts, start: start}
	length := max(0, (step.Ceil(search.Span.To)-start)/t.step)
	t.requests = make([]float64, length)
	t.failed = make([]float64, length)

	for _, c := range counts {
		from := (step.Floor(c.Span.From) - start) / t.step
		to := (step.Ceil(c.Span.To) - start) / t.step
		for i := max(from, 0); i < min(to, length); i++ {
			t.requests[i] += float64(c.Count) / float64(to-from)
			t.failed[i] += float64(c.Failed) / float64(to-from)
		}
	}
	return t
}

// Suspect returns the steps in which FindStops or FindFailures might find a disruption if the counts began earlier and
// were all of single steps. It is a lenient test, which lets the caller read few counts of most series.
func (t *Traffic) Suspect() []window.Span {
	var spans []window.Span
	for _, d := range slices.Concat(t.findLulls(), t.findFailureRuns(t.trials()/searchesPerFalseRow)) {
		spans = append(spans, d.After.Span)
	}
	return spans
}

// span returns the time of the steps in [from, to), without the future.
func (t *Traffic) span(from, to int) window.Span {
	return window.Span{From: t.start + int64(from)*t.step, To: min(t.start+int64(to)*t.step, t.search.Span.To)}
}

// describe returns a disruption in the steps [from, to), whose base begins at a step.
func (t *Traffic) describe(kind window.DisruptionKind, base, from, to int) Disruption {
	return Disruption{Kind: kind, Before: t.sum(base, from-1), After: t.sum(from, to), from: from, to: to}
}

// sum returns the exact counts of the steps in [from, to). Its span is wider if they were not read in single steps.
func (t *Traffic) sum(from, to int) window.Requests {
	span := t.span(from, to)
	total := window.Requests{Span: span}

	for _, c := range t.counts {
		if c.Span.Overlaps(span) {
			total.Span.From = min(total.Span.From, c.Span.From)
			total.Span.To = max(total.Span.To, c.Span.To)
			total.Count += c.Count
			total.Failed += c.Failed
		}
	}
	return total
}

// trials returns the limit for the test for chance: a disruption could have begun in each step of each group.
func (t *Traffic) trials() float64 {
	return searchesPerFalseRow * float64(max(1, t.search.Groups)) * math.Ceil(float64(t.search.Span.Seconds())/float64(t.step))
}

// run is the steps in [from, to).
type run struct{ from, to int }

// findRuns returns the longest runs of steps that meet a condition, if they have a least length.
func (t *Traffic) findRuns(minLength int, isMet func(step int) bool) (runs []run) {
	from := 0
	for i := range len(t.requests) + 1 {
		if i < len(t.requests) && isMet(i) {
			continue
		}
		if i-from >= max(1, minLength) {
			runs = append(runs, run{from, i})
		}
		from = i + 1
	}
	return runs
}

// isSimilar reports whether a run lies outside a disruption, and is at least half as long.
func (d Disruption) isSimilar(r run) bool {
	return (r.to <= d.from || r.from >= d.to) && r.to-r.from >= (d.to-d.from)/2
}

// isRegular reports whether the condition of a disruption is met in two similar runs, and first in the earlier half of the
// traffic. So one earlier incident does not hide the next, and neither does a crash loop after hours without one.
func (t *Traffic) isRegular(d Disruption, isMet func(t *Traffic, step int) bool) bool {
	runs := t.findRuns(1, func(i int) bool { return isMet(t, i) })
	similar := slices.DeleteFunc(runs, func(r run) bool { return !d.isSimilar(r) })
	if len(similar) < 2 || min(similar[0].from, d.from) >= len(t.requests)/2 {
		return false
	}

	// Runs that came close together, and ended long before, were one incident such as a crash loop.
	longestGap := 0
	for i, r := range similar[1:] {
		longestGap = max(longestGap, r.from-similar[i].to)
	}
	if d.from-similar[len(similar)-1].to > maxGapRatio*longestGap {
		return false
	}

	if t.ReadDay == nil || !d.After.Span.Overlaps(t.search.Span) || t.keepsSchedule(append(similar, run{d.from, d.to})) {
		return true
	}

	// A bad afternoon looks the same, but has healthy hours before it. Buckets wider than a step cannot show that, and
	// neither can a Sunday with under a tenth of the traffic.
	usual := float64(d.Before.Count) / float64(d.Before.Span.Seconds()) * float64(t.step)
	counts := t.ReadDay()
	first := slices.IndexFunc(counts, func(c window.Requests) bool { return c.Span.Seconds() <= t.step && float64(c.Count) >= usual/10 })
	if first < 0 || counts[first].Span.From >= t.start {
		return true
	}
	step := window.Width(t.step)
	day := t.search.NewTraffic(counts, step.Floor(counts[first].Span.From), step)
	runs = day.findRuns((d.to-d.from)/2, func(i int) bool { return isMet(day, i) })

	// In a whole day, one run may be the night, or another incident.
	needed := 1
	if t.search.Span.To-day.start >= int64(window.Day) {
		needed = 2
	}
	return len(runs) >= needed && runs[needed-1].from < len(day.requests)/2
}

// keepsSchedule reports whether some runs begin or end at even intervals, as those of a job do. It sorts them.
func (t *Traffic) keepsSchedule(runs []run) bool {
	slices.SortFunc(runs, func(a, b run) int { return a.from - b.from })

	var intervals []int
	for i, r := range runs[1:] {
		intervals = append(intervals, r.from-runs[i].from)
		if r.to < len(t.requests) {
			intervals = append(intervals, r.to-runs[i].to)
		}
	}

	// Two intervals are often equal by chance. Rounding to steps can make equal ones differ by one.
	slices.Sort(intervals)
	needed := max(3, len(runs)-2)
	for i := needed - 1; i < len(intervals); i++ {
		if intervals[i]-intervals[i-needed+1] <= 1 {
			return true
		}
	}
	return false
}
