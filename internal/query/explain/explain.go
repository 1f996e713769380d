// Package explain finds the selectors that account for the change of a quantile between two windows.
// Explain is a pure function of the sketches of all series. DESIGN.md describes the method.
package explain

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// SeriesBytes estimates the memory that Explain needs for one Series, without its sketch.
const SeriesBytes = 900

const (
	// minChange is the relative change of the quantile below which nothing is explained, and minEffect the
	// part of it that the causes must make together. Lower limits would name more of the drift of real
	// latencies, and higher ones would miss changes of 10 %.
	minChange, minEffect = 0.07, 0.06
	// minBeyond is the number of values that each window needs on both sides of the quantile.
	minBeyond = 3
	// minZ is the number of standard errors that rules out chance in a single test.
	minZ = 3
	// maxCauses bounds the rounds of the search, each of which costs as much as the first.
	maxCauses = 5
	// minContrast is how many times further the values of a cause must have moved than those that no cause
	// selects. With a lower factor, a change everywhere would be blamed on the slowest series.
	minContrast = 2.5
	// maxLeft is the fraction of the change that may remain without the causes. With the score strongScore
	// it is maxLeftIfStrong, so that an incident is also found on top of a change everywhere.
	maxLeft, maxLeftIfStrong, strongScore = 0.5, 0.8, 300
)

// Series holds the values of one metric and node in one window.
type Series struct {
	Metric  window.Metric
	Node    string
	Cluster window.Label // a further label, unless it is zero
	Sketch  []byte       // in the standard encoding, with values
}

// Window holds the series of one side of the comparison. They are distinct, and have the same precision.
type Window struct {
	window.ComparedWindow
	Series []Series
}

// These are the indexes of arrays that have an element for each window.
const (
	base = iota
	current
)

// Explain compares two windows. Of the validated query q, it uses the quantile and the weighting of
// nodes. It fails only for a corrupt sketch, and when ctx ends.
func Explain(ctx context.Context, q window.Query, before, after Window) (window.Explanation, error) {
	t := newTable(q, before.Series, after.Series)
	e := window.Explanation{Q: t.q, Base: before.ComparedWindow, Current: after.ComparedWindow, Series: len(t.series), Units: t.units}
	whole, err := t.mergeByCauses(nil)
	if err != nil {
		return e, err
	}
	var pooled [2]*sketch.Sketch
	e.All, pooled = whole.describe(func(uint) bool { return true })
	e.Remainder = e.All

	e.Verdict, e.Doubt = t.checkCertifiedChange(e.All, pooled)
	e.RemainderVerdict = e.Verdict
	if e.Verdict != "" {
		return e, nil
	}
	if err := t.summarise(ctx, pooled); err != nil {
		return e, err
	}
	e.Narrowed = t.lacksLabels
	causes, err := t.findCauses(ctx, &e)
	if err != nil || len(causes) == 0 {
		if e.Verdict == window.Unchanged && isWide(e.All) {
			e.Verdict, e.Doubt, e.RemainderVerdict = window.Undecided, window.WideBuckets, window.Undecided
		}
		return e, err
	}
	return e, t.describeCauses(&e, causes)
}

// checkCertifiedChange returns a verdict if the merged values alone decide it.
func (t *table) checkCertifiedChange(all window.Comparison, pooled [2]*sketch.Sketch) (window.Verdict, window.Doubt) {
	before, after := all.Base.Quantile, all.Current.Quantile
	switch {
	case t.isTooFew(float64(min(all.Base.Count, all.Current.Count))):
		return window.Undecided, window.FewValues
	case !isWide(all) && !isRelevant(before.Float64(), after.Float64()):
		return window.Unchanged, ""
	case before.Upper.Cmp(after.Lower) < 0 || after.Upper.Cmp(before.Lower) < 0:
		return "", ""
	case before.OpenAbove && after.OpenAbove || before.OpenBelow && after.OpenBelow:
		return window.Undecided, window.WideBuckets
	}
	// The intervals overlap. The certain counts must show that values have crossed one of their ends, or
	// else other bucket edges could be all that has changed.
	m, n := float64(all.Base.Count), float64(all.Current.Count)
	for _, end := range []sketch.Number{before.Lower, before.Upper, after.Lower, after.Upper} {
		a, b := pooled[base].Rank(end), pooled[current].Rank(end)
		gap, share := max(float64(b.Lower)/n-float64(a.Upper)/m, float64(a.Lower)/m-float64(b.Upper)/n), float64(a.Value+b.Value)/(m+n)
		if gap > minZ*math.Sqrt(share*(1-share)*(1/m+1/n)) {
			return "", ""
		}
	}
	if !isWide(all) { // the quantile lies in a gap between values
		return window.Undecided, window.FewValues
	}
	return window.Undecided, window.WideBuckets
}

// isTooFew reports whether a window has too few values to locate the quantile.
func (t *table) isTooFew(count float64) bool { return count*min(t.q, 1-t.q) < minBeyond }

func relativeChange(a, b float64) float64 {
	return math.Abs(a/2-b/2) / cmp.Or(max(math.Abs(a), math.Abs(b))/2, 1)
}

func isRelevant(a, b float64) bool { return relativeChange(a, b) > minChange }

// isWide reports whether an interval could hide a relevant change.
func isWide(c window.Comparison) bool {
	return slices.ContainsFunc([]sketch.Estimate{c.Base.Quantile, c.Current.Quantile}, func(e sketch.Estimate) bool {
		return isRelevant(e.Lower.Float64(), e.Upper.Float64())
	})
}

// findCauses sets aside one cause after another. It sets the verdicts of e, and its description of the search.
func (t *table) findCauses(ctx context.Context, e *window.Explanation) (causes []candidate, _ error) {
	first := t.examine(e, current, base)
	last := first
	for last.cause != nil && len(causes) < maxCauses && (last.to > last.from) == (first.to > first.from) {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		for _, s := range t.series {
			s.isExplained = s.isExplained || last.cause.selects(s)
		}
		causes, last = append(causes, *last.cause), t.examine(e, last.window)
	}
	causes = withoutOverlaps(causes)

	// The slowest series own the tail, so they lead the search even if all series have changed alike.
	found := len(causes)
	if minContrast*max(relativeChange(last.from, last.to), math.Abs(last.shift)) > relativeChange(first.from, first.to) {
		causes = slices.DeleteFunc(causes, func(c candidate) bool {
			return c.isShift() && c.shift*last.shift > 0 && math.Abs(c.shift) < minContrast*math.Abs(last.shift)
		})
	}
	// Real series have bursts that are significant, but have little part in the change.
	left, mostLeft := (last.to-last.from)/(first.to-first.from), maxLeft
	if slices.ContainsFunc(causes, func(c candidate) bool { return c.score > strongScore }) {
		mostLeft = maxLeftIfStrong
		if last.cause != nil {
			left = 0 // it has further causes
		}
	}
	e.Verdict, e.RemainderVerdict = window.Localised, last.verdict
	switch {
	case len(causes) == 0 || left > mostLeft || (1-left)*relativeChange(first.from, first.to) < minEffect:
		e.Verdict, e.Doubt, e.RemainderVerdict = first.verdict, first.doubt, first.verdict
		return nil, nil
	case len(causes) < found:
		e.RemainderVerdict = window.Everywhere
	case last.cause != nil:
		e.RemainderVerdict = window.Localised
	}
	return causes, nil
}

// withoutOverlaps removes each cause that wider ones account for. Where two causes overlap their effects
// add up, so the overlap may have been found first.
func withoutOverlaps(causes []candidate) []candidate {
	return slices.DeleteFunc(slices.Clone(causes), func(c candidate) bool {
		sum := 0.0
		for _, wider := range causes {
			if c.isShift() && wider.change == c.change && c.refines(&wider) {
				sum += math.Abs(wider.shift)
			}
		}
		return math.Abs(c.shift) < 1.5*sum
	})
}

// outcome is the result of one round of the search.
type outcome struct {
	cause  *candidate // nil if there is none
	window int        // whose labels were searched

	verdict  window.Verdict // without the cause
	doubt    window.Doubt
	from, to float64 // the quantile of the examined series
	shift    float64 // the change of their level
}

// examine looks for the strongest cause among the series that are not explained yet, and adds its work to e.
// It searches the labels of the first of the windows, and those of the other if series were replaced.
func (t *table) examine(e *window.Explanation, windows ...int) outcome {
	r, isFirst := t.newRamp(), len(windows) > 1
	if t.isTooFew(r.leastCount) {
		return outcome{verdict: window.Undecided, doubt: window.FewValues, shift: t.newSearch(r, windows[0]).total.level.mean() * r.direction}
	}
	if isFirst && !isWide(e.All) { // the sketches are more precise than the cells
		r.setQuantiles(e.All.Base.Quantile.Float64(), e.All.Current.Quantile.Float64())
	}
	s := t.newSearch(r, windows[0])
	o := outcome{window: windows[0], verdict: window.Unchanged, from: r.quantiles[base], shift: s.total.level.mean() * r.direction}
	// Without the series of an earlier cause, their predecessors distort the quantile. The evidence leaves them out.
	o.to = r.quantiles[current]
	if !isFirst && r.rates[base] != r.rates[current] {
		o.to = o.from + (o.to-o.from)*min(1, max(0, s.total.slower+s.total.busier))
	}
	switch change := relativeChange(o.from, o.to); {
	case change > minChange:
		o.verdict, o.doubt = s.judgeWhole()
	case !isFirst && change > minChange/2: // a further cause may be small, if it is beyond doubt
		if c := s.run(e); c != nil && c.isShift() && c.score > strongScore {
			o.cause = c
		}
		return o
	default:
		return o
	}
	o.cause = s.run(e)
	if isFirst && s.hasReplacements {
		// A series that has ended can be a cause too. Its successor then has about the same evidence, and the
		// one with the higher values is preferred.
		handicap := 3.0
		if r.direction < 0 {
			handicap = 0.6
		}
		if c := t.newSearch(r, windows[1]).run(e); c != nil && (o.cause == nil || c.score > handicap*o.cause.score) {
			o.cause, o.window = c, windows[1]
		}
	}
	return o
}
