// Package explain finds the selectors that account for the change of a quantile between two windows.
// Explain is a pure function of the sketches of all series. DESIGN.md describes the method.
package explain

import (
	"context"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// SeriesBytes estimates the memory that Explain needs for one Series, without its sketch.
const SeriesBytes = 700

var (
	// minChange is the relative change of the quantile below which nothing is explained. A lower limit
	// would name more of the drift of real latencies, and a higher one would miss changes of 10 %.
	minChange = 0.07
	// minBeyond is the number of values that each window needs on both sides of the quantile.
	minBeyond = 3.0
	// minZ is the number of standard errors by which a change everywhere must exceed chance.
	minZ = 3.0
	// maxCauses bounds the rounds of the search, each of which costs as much as the first.
	maxCauses = 5
	// minContrast is how many times further the values of a cause must have moved than those that no cause
	// selects. With a lower factor, a change everywhere would be blamed on the slowest series.
	minContrast = 2.5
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
	// The intervals overlap. Values must certainly have crossed one of their ends, or else other bucket edges
	// could be all that has changed.
	for _, end := range []sketch.Number{before.Lower, before.Upper, after.Lower, after.Upper} {
		a, b, ratio := pooled[base].Rank(end), pooled[current].Rank(end), float64(all.Current.Count)/float64(all.Base.Count)
		if float64(a.Upper)*ratio < float64(b.Lower) || float64(b.Upper) < float64(a.Lower)*ratio {
			return "", ""
		}
	}
	return window.Undecided, window.WideBuckets
}

// isTooFew reports whether a window has too few values to locate the quantile. The extremes never have enough.
func (t *table) isTooFew(count float64) bool { return count*min(t.q, 1-t.q) < minBeyond }

func isRelevant(a, b float64) bool {
	return math.Abs(a/2-b/2) > minChange*max(math.Abs(a), math.Abs(b))/2
}

// isWide reports whether an interval could hide a relevant change.
func isWide(c window.Comparison) bool {
	return slices.ContainsFunc([]sketch.Estimate{c.Base.Quantile, c.Current.Quantile}, func(e sketch.Estimate) bool {
		return isRelevant(e.Lower.Float64(), e.Upper.Float64())
	})
}

// findCauses removes one cause after another, and sets the verdicts of e and its description of the search.
func (t *table) findCauses(ctx context.Context, e *window.Explanation) (causes []candidate, _ error) {
	rest := slices.Clone(t.series)
	var first, last outcome
	for {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if last = t.examine(rest); len(causes) == 0 {
			first = last
		}
		e.Candidates, e.Narrowed = e.Candidates+last.candidates, e.Narrowed || last.narrowed
		if last.verdict != window.Localised || len(causes) == maxCauses {
			break
		}
		causes, rest = append(causes, last.cause), slices.DeleteFunc(rest, last.cause.selects)
	}
	// The slowest series own the tail, so they lead the search even if all series have changed alike.
	found := len(causes)
	causes = slices.DeleteFunc(causes, func(c candidate) bool {
		return !c.byTraffic && last.shift*c.direction > 0 && c.shift*c.direction < minContrast*math.Abs(last.shift)
	})
	switch e.Verdict, e.RemainderVerdict = window.Localised, last.verdict; {
	case len(causes) == 0:
		e.Verdict, e.Doubt, e.RemainderVerdict = first.otherwise, first.doubt, first.otherwise
	case len(causes) < found:
		e.RemainderVerdict = window.Everywhere
	}
	return causes, nil
}

// outcome is the result of one round of the search.
type outcome struct {
	verdict   window.Verdict
	cause     candidate      // if the verdict is Localised
	otherwise window.Verdict // the verdict without the cause
	doubt     window.Doubt   // of otherwise
	shift     float64        // mean change of the level of the series

	candidates int
	narrowed   bool
}

// examine looks for the strongest cause among some series.
func (t *table) examine(list []*series) (o outcome) {
	r := t.newRamp(list)
	forward := t.newSearch(list, r, current)
	o.shift = forward.total.level.mean() * forward.sign
	switch {
	case t.isTooFew(r.leastCount):
		o.otherwise, o.doubt = window.Undecided, window.FewValues
	case !r.isRelevant:
		o.otherwise = window.Unchanged
	default:
		o.otherwise, o.doubt = forward.judgeWhole()
		searches := []*search{forward}
		if forward.hasReplacements {
			// A series that has ended can be a cause too. Its successor then has the same evidence, and the
			// one with the higher values is named.
			if searches = append(searches, t.newSearch(list, r, base)); r.direction < 0 {
				slices.Reverse(searches)
			}
		}
		for _, s := range searches {
			if c := s.run(); c.score > 1.25*o.cause.score {
				o.cause = c
			}
			o.candidates, o.narrowed = o.candidates+s.candidates, o.narrowed || s.narrowed
		}
	}
	if o.verdict = o.otherwise; o.cause.score > 0 {
		o.verdict = window.Localised
	}
	return o
}
