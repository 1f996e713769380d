package slocmd

import (
	"math/big"
	"slices"
	"strconv"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// sloNoValues stands in a spreadsheet for the verdict of steps without values.
const sloNoValues = "no values"

// spreadsheet returns the table of --spreadsheet. Each group and node has its steps, with one row for each run of
// empty ones, and then a row for the whole window.
func (a *sloArgs) spreadsheet(r *sloReport) cli.Table {
	unit := r.coverageUnit()
	t := cli.Table{Header: slices.Concat(
		[]string{"row", "first_day", "last_day", "from", "to", "labels", "node", "verdict"},
		[]string{"count", "good", "objective_percent", "good_percent", "good_percent_lower", "good_percent_upper"},
		budgetColumns(a.Format),
		[]string{unit + "s_with_values", unit + "s_selected", "longest_gap_" + unit + "s"},
	)}
	if r.rule != nil {
		t.Header = append(t.Header, failureColumns(a.Format)...)
	}

	whole := r.answer.Span
	if r.coverage != nil {
		whole = r.coverage.Span
	}

	sheet := sloSheet{report: r, output: &a.Output, table: &t}
	next := 0 // the index of the first result without a row
	for _, total := range r.totals {
		gaps := r.stepsOf(total).Gaps
		for ; r.steps != nil && next < len(r.budgets) && total.includes(r.answer.Results[next]); next++ {
			step := r.answer.Results[next]
			for ; len(gaps) > 0 && gaps[0].Span.From < step.Span.From; gaps = gaps[1:] {
				sheet.addGap(total, gaps[0].Span)
			}
			sheet.addVerdict("step", total, step.Span, step.Count, r.budgets[next])
		}
		for _, g := range gaps {
			sheet.addGap(total, g.Span)
		}
		sheet.addVerdict("whole", total, whole, total.count, total.budget)
	}
	return t
}

// sloSheet adds the rows of a spreadsheet.
type sloSheet struct {
	report *sloReport
	output *cli.Output
	table  *cli.Table
}

func (s sloSheet) addGap(of sloTotal, span window.Span) {
	row := s.leadingCells("gap", of, span).Text(sloNoValues).Numbers("0")
	s.table.AddRow(append(row, make(cli.Row, len(s.table.Header)-len(row))...))
}

func (s sloSheet) addVerdict(kind string, of sloTotal, span window.Span, count uint64, b errorBudget) {
	r := s.report
	row := s.leadingCells(kind, of, span).Text(b.verdict()).Numbers(strconv.FormatUint(count, 10)).Text(querycmd.RangeName(r.query.Counts[0]))
	row = row.Numbers(sloPercentNumber(r.objective),
		querycmd.Percent(count-b.used.Value, count, big.ToNearestEven),
		querycmd.Percent(count-b.used.Upper, count, big.ToZero),
		querycmd.Percent(count-b.used.Lower, count, big.AwayFromZero))
	row = row.Numbers(b.cells("csv")...)

	coverage := make([]string, 3)
	if r.coverage != nil {
		p := r.coverage.Presence(of.labels, of.node, span)
		longest, _ := p.LongestGap()
		coverage = []string{strconv.FormatInt(p.WithValues, 10), strconv.FormatInt(p.Selected(), 10), strconv.FormatInt(longest.Steps, 10)}
	}
	row = row.Numbers(coverage...)

	if r.rule != nil {
		row = row.Numbers(b.failureCells("csv")...)
	}
	s.table.AddRow(row)
}

// leadingCells returns the cells before the verdict.
func (s sloSheet) leadingCells(kind string, of sloTotal, span window.Span) cli.Row {
	firstDay := time.Unix(span.From, 0).In(s.zoneOfDays(span.From)).Format(time.DateOnly)
	lastDay := time.Unix(span.To-1, 0).In(s.zoneOfDays(span.To)).Format(time.DateOnly)
	return cli.Text(
		kind, firstDay, lastDay, s.output.Clock(span.From), s.output.Clock(span.To),
		cli.KeepAsText(display.Labels(of.labels)), cli.KeepAsText(of.node),
	)
}

// zoneOfDays returns the zone in which to date an end of a row. A UTC day keeps its date, or a month of old
// buckets would begin on the last day of the month before.
func (s sloSheet) zoneOfDays(end int64) *time.Location {
	if until := s.report.answer.UTCUntil; until != 0 && end <= until && window.Day.Floor(end) == end {
		return time.UTC
	}
	return s.output.Location()
}
