// Package explain finds the selectors that account for the change of a quantile between two windows.
// Explain is a pure function of the sketches of all series. DESIGN.md describes the method.
package explain

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// SeriesBytes estimates the memory that Explain needs for one Series, without its sketch.
const SeriesBytes = 950

const (
	// minChange is the relative change of the quantile below which nothing is explained, and minEffect the
	// part of it that the causes must make together. Lower limits would name more of the drift of real
	// latencies, and higher ones would miss changes of 10 %.
	minChange = 0.07
	minEffect = 0.06

	// minZ is the number of standard errors that rules out chance in a single test.
	minZ = 3

	// maxCauses bounds the rounds of the search, each of which costs as much as the first.
	maxCauses = 5

	// minContrast is how many times further the values of a cause must have moved than those that no cause
	// selects. With a lower factor, a change everywhere would be blamed on the slowest series.
	minContrast = 2.5

	// maxLeft is the fraction of the change that may remain without the causes. With the score strongScore
	// it is maxLeftIfStrong, so that an incident is also found on top of a change everywhere.
	maxLeft         = 0.5
	maxLeftIfStrong = 0.8
	strongScore     = 300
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
	e := window.Explanation{
		Q:       t.q,
		Base:    before.ComparedWindow,
		Current: after.ComparedWindow,
		Series:  len(t.series),
	}
	e.AllUnits = t.units
	if stated := evaluate.StatedUnits(t.units); len(stated) == 1 {
		e.Unit = stated[0]
	}

	whole, err := t.mergeByCauses(nil)
	if err != nil {
		return e, err
	}
	all, pooled := whole.describe(everyPart)
	e.All = all
	e.Remainder = all

	e.Verdict, e.Doubt = t.checkCertifiedChange(all, pooled)
	e.RemainderVerdict = e.Verdict
	if all.Base.Count == 0 || all.Current.Count == 0 {
		return e, nil
	}

	use := forCauses
	if e.Verdict != "" {
		use = forMovers
	}
	if err := t.summarise(ctx, pooled, use); err != nil {
		return e, err
	}
	e.Narrowed = t.lacksLabels
	e.OtherQuantiles = whole.findOtherQuantiles(all, pooled)

	t.findRollOuts()
	if e.Replacement, err = t.describeReplacement(after.Metric); err != nil {
		return e, err
	}

	e.Movers, err = t.describeMovers(t.findMovers(), before.Metric, after.Metric)
	if err != nil || e.Verdict != "" {
		return e, err
	}

	causes, err := t.findCauses(ctx, &e)
	if err != nil {
		return e, err
	}
	if len(causes) > 0 {
		return e, t.describeCauses(&e, causes)
	}

	// The search has seen no change, but the buckets could hide one.
	if e.Verdict == window.Unchanged && isWide(all) {
		e.Verdict = window.Undecided
		e.Doubt = window.WideBuckets
		e.RemainderVerdict = window.Undecided
	}
	return e, nil
}

// checkCertifiedChange returns a verdict if the merged values alone decide it.
func (t *table) checkCertifiedChange(all window.Comparison, pooled [2]*sketch.Sketch) (window.Verdict, window.Doubt) {
	before, after := all.Base.Quantile, all.Current.Quantile
	leastCount := min(all.Base.Count, all.Current.Count)
	switch {
	case evaluate.IsTooFew(t.q, float64(leastCount)):
		return window.Undecided, window.FewValues
	case !isWide(all) && !isRelevant(before.Float64(), after.Float64()):
		return window.Unchanged, ""
	case before.Upper.Cmp(after.Lower) < 0,
		after.Upper.Cmp(before.Lower) < 0:
		return "", ""
	case before.OpenAbove && after.OpenAbove,
		before.OpenBelow && after.OpenBelow:
		return window.Undecided, window.WideBuckets
	}

	// The intervals overlap. The certain counts must show that values have crossed one of their ends, or
	// else other bucket edges could be all that has changed.
	m := float64(all.Base.Count)
	n := float64(all.Current.Count)
	for _, end := range []sketch.Number{before.Lower, before.Upper, after.Lower, after.Upper} {
		a := pooled[base].Rank(end)
		b := pooled[current].Rank(end)

		// These are the least changes of the share of the values up to that end.
		rise := float64(b.Lower)/n - float64(a.Upper)/m
		fall := float64(a.Lower)/m - float64(b.Upper)/n

		share := float64(a.Value+b.Value) / (m + n)
		variance := share * (1 - share) * (1/m + 1/n)
		if max(rise, fall) > minZ*math.Sqrt(variance) {
			return "", ""
		}
	}

	if !isWide(all) { // the quantile lies in a gap between values
		return window.Undecided, window.FewValues
	}
	return window.Undecided, window.WideBuckets
}

func relativeChange(a, b float64) float64 {
	// Halving keeps the difference from overflowing.
	difference := math.Abs(a/2 - b/2)
	magnitude := max(math.Abs(a), math.Abs(b)) / 2
	return difference / cmp.Or(magnitude, 1)
}

func isRelevant(a, b float64) bool {
	return relativeChange(a, b) > minChange
}

// isWide reports whether an interval could hide a relevant change.
func isWide(c window.Comparison) bool {
	couldHide := func(e sketch.Estimate) bool {
		return isRelevant(e.Lower.Float64(), e.Upper.Float64())
	}
	return couldHide(c.Base.Quantile) || couldHide(c.Current.Quantile)
}

// findCauses sets aside one cause after another. It sets the verdicts of e, and its description of the search.
func (t *table) findCauses(ctx context.Context, e *window.Explanation) (causes []candidate, _ error) {
	t.assignStrata(t.isReplaced)
	first := t.examine(e, current, base)
	hasRisen := first.to > first.from

	last := first
	for last.cause != nil && len(causes) < maxCauses {
		if (last.to > last.from) != hasRisen {
			break // the remaining series have moved the other way
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}

		for _, s := range t.series {
			if !s.isExplained && last.cause.selects(s) {
				s.isExplained = true
			}
		}
		causes = append(causes, *last.cause)
		last = t.examine(e, last.window)
	}
	causes = withoutOverlaps(causes)
	found := len(causes)

	// The slowest series own the tail, so they lead the search even if all series have changed alike.
	change := relativeChange(first.from, first.to)
	othersShift := math.Abs(last.shift)
	othersChange := max(relativeChange(last.from, last.to), othersShift)
	if minContrast*othersChange > change {
		causes = slices.DeleteFunc(causes, func(c candidate) bool {
			isSameWay := c.shift*last.shift > 0
			return c.isShift() && isSameWay && math.Abs(c.shift) < minContrast*othersShift
		})
	}

	// Real series have bursts that are significant, but have little part in the change.
	left := (last.to - last.from) / (first.to - first.from)
	mostLeft := maxLeft
	isStrong := slices.ContainsFunc(causes, func(c candidate) bool {
		return c.score > strongScore
	})
	if isStrong {
		mostLeft = maxLeftIfStrong
		if last.cause != nil {
			left = 0 // it has further causes
		}
	}
	explained := (1 - left) * change
	if len(causes) == 0 || left > mostLeft || explained < minEffect {
		// If all successors exceed their predecessors, they may always have done so, as a standby zone can.
		if first.verdict == window.Everywhere && t.successorsHavePast() {
			t.forgetRollOuts()
			return t.findCauses(ctx, e)
		}

		e.Verdict = first.verdict
		e.Doubt = first.doubt
		e.RemainderVerdict = first.verdict
		return nil, nil
	}

	e.Verdict = window.Localised
	switch {
	case len(causes) < found:
		e.RemainderVerdict = window.Everywhere
	case last.cause != nil:
		e.RemainderVerdict = window.Localised
	default:
		e.RemainderVerdict = last.verdict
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
	isFirst := len(windows) > 1
	r := t.newRamp()
	if evaluate.IsTooFew(t.q, r.leastCount) {
		s := t.newSearch(r, windows[0])
		return outcome{
			verdict: window.Undecided,
			doubt:   window.FewValues,
			shift:   s.total.level.mean() * r.direction,
		}
	}
	if isFirst && !isWide(e.All) { // the sketches are more precise than the cells
		r.setQuantiles(e.All.Base.Quantile.Float64(), e.All.Current.Quantile.Float64())
	}

	s := t.newSearch(r, windows[0])
	o := outcome{
		window:  windows[0],
		verdict: window.Unchanged,
		from:    r.quantiles[base],
		to:      r.quantiles[current],
		shift:   s.total.level.mean() * r.direction,
	}

	// Without the series of an earlier cause, their predecessors distort the quantile. The evidence leaves them out.
	if !isFirst && r.rates[base] != r.rates[current] {
		share := min(1, max(0, s.total.slower+s.total.busier))
		o.to = o.from + (o.to-o.from)*share
	}

	if !isRelevant(o.from, o.to) {
		// A further cause may be small, if it is beyond doubt.
		if !isFirst && relativeChange(o.from, o.to) > minChange/2 {
			c := s.run(e)
			if c != nil && c.isShift() && c.score > strongScore {
				o.cause = c
			}
		}
		return o
	}

	o.verdict, o.doubt = s.judgeWhole()
	o.cause = s.run(e)

	// If traffic has passed to slower series with a past, they are a better answer than the fast ones that gave it up.
	prefersSuccessors := r.direction > 0 && t.successorsHavePast()

	if isFirst && s.hasReplacements && !prefersSuccessors {
		// A series that has ended can be a cause too. Its successor then has about the same evidence, and the
		// one with the higher values is preferred.
		handicap := 3.0
		if r.direction < 0 {
			handicap = 0.6
		}

		c := t.newSearch(r, windows[1]).run(e)
		if c != nil && (o.cause == nil || c.score > handicap*o.cause.score) {
			o.cause = c
			o.window = windows[1]
		}
	}
	return o
}
