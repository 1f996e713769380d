package slocmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slo"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxCostlySteps is the number of steps that are named for using most of a budget.
const maxCostlySteps = 5

// errorBudget compares the bad values among some values with the number that an objective allows.
type errorBudget struct {
	series         string // see slo.SeriesKey
	count, allowed uint64
	used           sketch.Ranks
	failed         *uint64 // the failed requests among the used ones; nil without --failed
	isUnproved     bool    // the counts may not be those of the requested values
}

// newErrorBudgets returns the budget of each result. failed has a number for each, or is nil.
func newErrorBudgets(results []window.Result, failed []uint64, objective sketch.Billionths) []errorBudget {
	budgets := make([]errorBudget, len(results))
	for i, r := range results {
		budgets[i] = newErrorBudget(r.Counts[0].Ranks, r.Count, objective)
		budgets[i].series = slo.SeriesKey(r.Labels, r.Node)
		if failed != nil {
			budgets[i].failed = &failed[i]
		}
	}
	return budgets
}

func newErrorBudget(good sketch.Ranks, n uint64, objective sketch.Billionths) errorBudget {
	enough, rest := objective.Of(n)
	if rest > 0 {
		enough++ // round up to a whole number of values
	}
	return errorBudget{count: n, allowed: n - enough, used: sketch.Ranks{Value: n - good.Value, Lower: n - good.Upper, Upper: n - good.Lower}}
}

// cutsBin reports whether the allowed number lies between the bounds of the used one.
func (b errorBudget) cutsBin() bool { return b.used.Lower <= b.allowed && b.allowed < b.used.Upper }

func (b errorBudget) verdict() string {
	switch {
	case b.isUnproved || b.cutsBin():
		return sloUndecided
	case b.used.Upper <= b.allowed:
		return sloMet
	}
	return sloMissed
}

// boundedCount is an estimated number of values with its certified bounds. They are decimal strings, like the
// counts of the API.
type boundedCount struct {
	Value string `json:"value"`
	Lower string `json:"lower"`
	Upper string `json:"upper"`
}

func boundedCountOf(r sketch.Ranks) boundedCount {
	return boundedCount{strconv.FormatUint(r.Value, 10), strconv.FormatUint(r.Lower, 10), strconv.FormatUint(r.Upper, 10)}
}

// String returns the count if it is exact, and otherwise its bounds.
func (c boundedCount) String() string {
	if c.Lower == c.Upper {
		return c.Value
	}
	return c.Lower + " to " + c.Upper
}

// left is negative if the budget is overspent.
func (b errorBudget) left() boundedCount {
	after := func(used uint64) string {
		if used > b.allowed {
			return "-" + strconv.FormatUint(used-b.allowed, 10)
		}
		return strconv.FormatUint(b.allowed-used, 10)
	}
	return boundedCount{Value: after(b.used.Value), Lower: after(b.used.Upper), Upper: after(b.used.Lower)}
}

// slow returns the bad values that have not failed. b must count failed requests.
func (b errorBudget) slow() boundedCount {
	failed := *b.failed
	return boundedCountOf(sketch.Ranks{Value: b.used.Value - failed, Lower: b.used.Lower - failed, Upper: b.used.Upper - failed})
}

func (b errorBudget) MarshalJSON() ([]byte, error) {
	var slow *boundedCount
	if b.failed != nil {
		slow = new(b.slow())
	}
	return json.Marshal(struct {
		Allowed uint64        `json:"allowed,string"`
		Used    boundedCount  `json:"used"`
		Left    boundedCount  `json:"left"`
		Failed  *uint64       `json:"failed,string,omitempty"`
		Slow    *boundedCount `json:"slow,omitempty"`
	}{b.allowed, boundedCountOf(b.used), b.left(), b.failed, slow})
}

// budgetColumns returns the names of the columns that --budget adds.
func budgetColumns(format string) []string {
	if format == "csv" {
		return []string{"allowed", "used", "used_lower", "used_upper", "left", "left_lower", "left_upper"}
	}
	return []string{"allowed", "used", "left"}
}

// cells returns the cells under budgetColumns.
func (b errorBudget) cells(format string) []string {
	allowed, used, left := strconv.FormatUint(b.allowed, 10), boundedCountOf(b.used), b.left()
	if format == "csv" {
		return []string{allowed, used.Value, used.Lower, used.Upper, left.Value, left.Lower, left.Upper}
	}
	return []string{allowed, used.String(), left.String()}
}

// failureColumns returns the names of the columns that --failed adds.
func failureColumns(format string) []string {
	if format == "csv" {
		return []string{"failed", "slow", "slow_lower", "slow_upper"}
	}
	return []string{"failed", "slow"}
}

// failureCells returns the cells under failureColumns.
func (b errorBudget) failureCells(format string) []string {
	failed, slow := strconv.FormatUint(*b.failed, 10), b.slow()
	if format == "csv" {
		return []string{failed, slow.Value, slow.Lower, slow.Upper}
	}
	return []string{failed, slow.String()}
}

// sloTotal describes one group and node over the whole window.
type sloTotal struct {
	labels []window.Label
	node   string
	count  uint64
	budget errorBudget
	costly []costlyStep // the steps with most bad values, worst first
}

// includes reports whether r is a step of the total.
func (t sloTotal) includes(r window.Result) bool {
	return r.Node == t.node && slices.Equal(r.Labels, t.labels)
}

type costlyStep struct {
	span window.Span
	used sketch.Ranks
}

// sumSteps adds up the steps of each group and node, which are adjacent in results. Unlike a second query without
// steps, the sum describes the same snapshot. Its bounds are certain, because each value is in one step.
// failed is as for newErrorBudgets.
func sumSteps(results []window.Result, failed []uint64, objective sketch.Billionths) (totals []sloTotal) {
	for i := 0; i < len(results); {
		total := sloTotal{labels: results[i].Labels, node: results[i].Node}
		var good sketch.Ranks
		var allFailed uint64
		for ; i < len(results) && total.includes(results[i]); i++ {
			r, ranks := results[i], results[i].Counts[0].Ranks
			total.count += r.Count
			good.Value += ranks.Value
			good.Lower += ranks.Lower
			good.Upper += ranks.Upper
			if failed != nil {
				allFailed += failed[i]
			}

			if used := newErrorBudget(ranks, r.Count, objective).used; used.Upper > 0 {
				total.costly = append(total.costly, costlyStep{r.Span, used})
			}
		}

		slices.SortStableFunc(total.costly, func(a, b costlyStep) int {
			return cmp.Or(cmp.Compare(b.used.Value, a.used.Value), cmp.Compare(b.used.Upper, a.used.Upper))
		})
		total.costly = total.costly[:min(len(total.costly), maxCostlySteps)]
		total.budget = newErrorBudget(good, total.count, objective)
		total.budget.series = slo.SeriesKey(total.labels, total.node)
		if failed != nil {
			total.budget.failed = &allFailed
		}
		totals = append(totals, total)
	}
	return totals
}

func (t sloTotal) MarshalJSON() ([]byte, error) {
	type stepJSON struct {
		From string       `json:"from"`
		To   string       `json:"to"`
		Used boundedCount `json:"used"`
	}
	steps := []stepJSON{}
	for _, s := range t.costly {
		steps = append(steps, stepJSON{window.FormatTime(s.span.From), window.FormatTime(s.span.To), boundedCountOf(s.used)})
	}

	return json.Marshal(struct {
		Labels   map[string]string `json:"labels,omitempty"`
		Node     string            `json:"node"`
		Count    uint64            `json:"count,string"`
		Verdict  string            `json:"verdict"`
		Budget   errorBudget       `json:"budget"`
		TopSteps []stepJSON        `json:"top_steps"`
	}{t.labelsByName(), t.node, t.count, t.budget.verdict(), t.budget, steps})
}

func (t sloTotal) labelsByName() map[string]string {
	labels := make(map[string]string)
	for _, l := range t.labels {
		labels[l.Name] = l.Value
	}
	return labels
}

// seriesColumns returns the names of the columns of seriesCells.
func (t sloTotal) seriesColumns() []string {
	if len(t.labels) == 0 {
		return []string{"node"}
	}
	return []string{"labels", "node"}
}

// seriesCells returns the cells that name the group and the node.
func (t sloTotal) seriesCells() []string {
	if len(t.labels) == 0 {
		return []string{t.node}
	}
	return []string{display.Labels(t.labels), t.node}
}

// writeBudgets prints the budgets of the whole window as a table, and the costliest steps as another.
func writeBudgets(w io.Writer, o *cli.Output, r *sloReport) error {
	// Without steps, the rows of the results already have the verdicts and the failed requests.
	hasSteps := r.steps != nil
	series := r.totals[0].seriesColumns()
	budgets := cli.Table{Header: slices.Concat(series, []string{"count"}, budgetColumns(o.Format))}
	if hasSteps {
		budgets.Header = append(budgets.Header, "verdict")
	}
	if hasSteps && r.rule != nil {
		budgets.Header = append(budgets.Header, failureColumns(o.Format)...)
	}

	steps := cli.Table{Header: slices.Concat([]string{"from", "to"}, series, []string{"used", "of_allowed"})}
	for _, t := range r.totals {
		row := slices.Concat(t.seriesCells(), []string{strconv.FormatUint(t.count, 10)}, t.budget.cells(o.Format))
		if hasSteps {
			row = append(row, t.budget.verdict())
		}
		if hasSteps && r.rule != nil {
			row = append(row, t.budget.failureCells(o.Format)...)
		}
		budgets.Add(row...)

		for _, s := range t.costly {
			span := lists.Map([]int64{s.span.From, s.span.To}, o.Time)
			steps.Add(slices.Concat(span, t.seriesCells(), []string{boundedCountOf(s.used).String(), t.budget.formatShare(s.used)})...)
		}
	}

	err := writeTitled(w, "Error budget of the whole window, in bad values:", budgets)
	if err != nil || !hasSteps || len(steps.Rows) == 0 {
		return err
	}
	return writeTitled(w, "The steps that used most of it:", steps)
}

// formatShare formats some bad values as a percentage of the allowed ones. Bounds are rounded outward.
func (b errorBudget) formatShare(used sketch.Ranks) string {
	if b.allowed == 0 {
		return "-"
	}

	percent := func(n uint64) float64 { return 100 * float64(n) / float64(b.allowed) }
	if used.Exact() {
		return fmt.Sprintf("%.1f %%", percent(used.Value))
	}
	return fmt.Sprintf("%.1f to %.1f %%", math.Floor(10*percent(used.Lower))/10, math.Ceil(10*percent(used.Upper))/10)
}

func writeTitled(w io.Writer, title string, t cli.Table) error {
	if _, err := fmt.Fprintf(w, "\n%s\n", title); err != nil {
		return err
	}
	return t.WriteText(w)
}
