package comparecmd

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// diffVerdict states how a quantile of the current side relates to that of the base.
type diffVerdict string

const (
	diffUp            diffVerdict = "up"
	diffDown          diffVerdict = "down"
	diffUndecided     diffVerdict = "undecided"
	diffOnlyInCurrent diffVerdict = "only_in_current"
	diffOnlyInBase    diffVerdict = "only_in_base"
)

// verdictsFromWorst is the order of the groups. One that has appeared or vanished needs a look, and must not
// disappear below a long list of groups that are fine.
var verdictsFromWorst = []diffVerdict{diffUp, diffOnlyInCurrent, diffOnlyInBase, diffUndecided, diffDown}

// diffSide is one of the two queries that "dmt diff" compares.
type diffSide struct {
	query  window.Query
	result window.Answer
}

// diffResult is the result of "dmt diff".
type diffResult struct {
	current, base diffSide
	groups        []diffGroup // the worst first; without groups, one for all values
}

// diffGroup compares the values that have the same labels of --group-by, and with --by node the same node.
type diffGroup struct {
	labels        []window.Label
	node          string
	current, base window.Result // zero for a side without values
	unit          plot.Unit
	quantiles     []quantileDiff // in the order of the query
	worst         quantileDiff
}

// quantileDiff compares one quantile of a group.
type quantileDiff struct {
	q             float64
	current, base sketch.Estimate    // Empty for a side without values
	difference    *valueWithInterval // nil if a side has no values
	ratio         *valueWithInterval // nil too if the base's interval contains 0
	verdict       diffVerdict
	severity      float64 // orders equal verdicts
}

// compare pairs the results of both sides by their group, and sorts the groups.
func (c *diffResult) compare() error {
	indexByKey := make(map[string]int)
	groupOf := func(r window.Result) *diffGroup {
		key := display.Labels(r.Labels) + " " + r.Node
		if _, ok := indexByKey[key]; !ok {
			indexByKey[key] = len(c.groups)
			c.groups = append(c.groups, diffGroup{labels: r.Labels, node: r.Node})
		}
		return &c.groups[indexByKey[key]]
	}
	for _, r := range c.current.result.Results {
		groupOf(r).current = r
	}
	for _, r := range c.base.result.Results {
		groupOf(r).base = r
	}

	for i := range c.groups {
		g := &c.groups[i]
		if err := c.compareGroup(g); err != nil {
			if len(g.labels) > 0 {
				err = fmt.Errorf("%s: %w", display.Labels(g.labels), err)
			}
			if c.current.query.ByNode {
				err = fmt.Errorf("node %s: %w", g.node, err)
			}
			return err
		}
	}

	// Coarse buckets give many groups the same ratio. Then the one with more values matters more.
	slices.SortStableFunc(c.groups, func(a, b diffGroup) int {
		return cmp.Or(worseFirst(a.worst, b.worst), cmp.Compare(b.current.Count+b.base.Count, a.current.Count+a.base.Count))
	})
	return nil
}

// compareGroup fills in the unit and the quantiles of g.
func (c *diffResult) compareGroup(g *diffGroup) error {
	name, baseName := c.current.result.Metric.Name(), c.base.result.Metric.Name()
	warnings, err := plot.CheckComparable(name, g.current.Units, baseName, g.base.Units)
	if err != nil {
		return err
	}
	c.current.result.Warnings = lists.AppendMissing(c.current.result.Warnings, warnings...)

	// The difference has a unit only if both sides with values have the same.
	currentUnit, baseUnit := plot.CommonUnit(name, g.current.Units), plot.CommonUnit(baseName, g.base.Units)
	switch {
	case g.current.Count == 0:
		g.unit = baseUnit
	case g.base.Count == 0 || baseUnit == currentUnit:
		g.unit = currentUnit
	}

	for _, q := range c.current.query.Quantiles {
		current, hasCurrent := estimateOrEmpty(g.current, q)
		base, hasBase := estimateOrEmpty(g.base, q)
		if !hasCurrent || !hasBase {
			return fmt.Errorf("the cluster's response lacks quantile %v", q)
		}

		d := quantileDiff{q: q, current: current, base: base, verdict: judgeChange(current, base)}
		if !current.Empty && !base.Empty {
			d.difference, d.ratio = difference(current, base), ratio(current, base)
			d.severity = d.weighRise(g.current.Count, g.base.Count)
		}
		g.quantiles = append(g.quantiles, d)
	}
	g.worst = slices.MinFunc(g.quantiles, worseFirst)
	return nil
}

// estimateOrEmpty is like r.Quantile, but gives an Empty estimate for the zero Result.
func estimateOrEmpty(r window.Result, q float64) (sketch.Estimate, bool) {
	if r.Count == 0 {
		return sketch.Estimate{Empty: true}, true
	}
	return r.Quantile(q)
}

// judgeChange returns diffUp or diffDown only if the two intervals do not overlap.
func judgeChange(current, base sketch.Estimate) diffVerdict {
	switch {
	case base.Empty:
		return diffOnlyInCurrent
	case current.Empty:
		return diffOnlyInBase
	case current.Lower.Cmp(base.Upper) > 0, current.AboveLower && current.Lower == base.Upper:
		return diffUp
	case current.Upper.Cmp(base.Lower) < 0, base.AboveLower && current.Upper == base.Lower:
		return diffDown
	}
	return diffUndecided
}

// worseFirst orders by the verdict, and then by the severity.
func worseFirst(a, b quantileDiff) int {
	return cmp.Or(
		cmp.Compare(slices.Index(verdictsFromWorst, a.verdict), slices.Index(verdictsFromWorst, b.verdict)),
		cmp.Compare(b.severity, a.severity),
	)
}

// fullEvidence is the number of standard errors from which a rise counts in full. With a smaller number, idle groups
// lead by chance. With a larger one, busy groups precede others with a larger ratio.
const fullEvidence = 3

// weighRise returns a number that grows with the ratio, but less so if the counts are too small for it. It also
// orders negative values, and a base of 0.
func (d quantileDiff) weighRise(currentCount, baseCount uint64) float64 {
	// A quantile beyond the last edge of a histogram may have risen by any amount.
	if d.current.OpenAbove {
		return math.Inf(1)
	}

	base := d.base.Float64()
	rise := (d.current.Float64() - base) / math.Abs(base)
	switch {
	case math.IsNaN(rise):
		return 0
	case rise <= 0:
		return rise
	}

	// With k values beyond it, the logarithm of a quantile of widely spread latencies has a variance of about 1/k.
	beyond := func(count uint64) float64 { return max(1, float64(count)*min(d.q, 1-d.q)) }
	standardError := math.Sqrt(1/beyond(currentCount) + 1/beyond(baseCount))

	logRatio := math.Log1p(rise)
	evidence := min(1, logRatio/standardError/fullEvidence)
	return logRatio * evidence * evidence
}
