package slocmd

import (
	"encoding/json"
	"fmt"
	"io"
	"math/big"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// show writes the report in the selected format. It reports whether that ends with a sentence on the verdict.
func (a *sloArgs) show(w io.Writer, r *sloReport) (isStated bool, _ error) {
	switch {
	case a.Format == "json":
		return false, a.writeJSON(w, r)
	case a.Spreadsheet:
		return false, a.Write(w, a.spreadsheet(r), nil)
	case a.Format == "csv" || len(r.answer.Results) == 0:
		return false, a.Write(w, a.table(r), nil)
	}

	if err := a.Write(w, a.table(r), nil); err != nil {
		return false, err
	}
	if err := writeBudgets(w, &a.Output, r); err != nil {
		return false, err
	}
	if err := writeGaps(w, &a.Output, r); err != nil {
		return false, err
	}

	// The sentence exposes a threshold in the wrong unit. It is also needed if a part of the window has
	// expired, if steps have verdicts of their own, or if failed requests count.
	unit := plot.CommonUnit(r.answer.Metric.Name(), r.answer.AllUnits())
	if unit.String() == "" && r.answer.ExpiredBefore == 0 && r.steps == nil && r.rule == nil {
		return false, nil
	}

	good := querycmd.DescribeRange(r.query.Counts[0], unit)
	if r.rule != nil {
		good += " and have not failed"
	}
	verdict, steps := r.describe(a.describeSpan(r.answer))
	if steps != "" {
		verdict += "; " + steps
	}
	_, err := fmt.Fprintf(w, "\nThe objective that %s of the values are %s is %s.\n", sloPercent(r.objective), good, verdict)
	return true, err
}

// describeSpan names the time that a verdict covers.
func (a *sloArgs) describeSpan(answer window.Answer) string {
	text := "from " + a.Time(answer.Span.From) + " to " + a.Time(answer.Span.To)
	if c := answer.Calendar; c != nil && len(c.Hours) > 0 {
		text += " in the given hours"
	}
	if c := answer.Calendar; c != nil && len(c.Except) > 0 {
		text += " without the exceptions"
	}
	if answer.ExpiredBefore != 0 {
		text += " (earlier values have expired)"
	}
	return text
}

func (a *sloArgs) writeJSON(w io.Writer, r *sloReport) error {
	raw, err := api.MarshalJSON(api.AnswerToProto(r.answer))
	if err != nil {
		return err
	}

	type wholeWindow struct {
		Verdict *string    `json:"verdict"`
		Results []sloTotal `json:"results"`
	}
	verdicts := r.ofResults()
	object := struct {
		Range           string          `json:"range"`
		Objective       json.RawMessage `json:"objective"`
		Failed          []string        `json:"failed,omitempty"`
		Verdict         *string         `json:"verdict"`
		Verdicts        []string        `json:"verdicts"`
		Answer          json.RawMessage `json:"answer"`
		Budgets         []errorBudget   `json:"budgets"`
		Whole           *wholeWindow    `json:"whole,omitempty"`
		Coverage        *coverageJSON   `json:"coverage"`
		MissingClusters []string        `json:"missing_clusters,omitempty"`
	}{
		Range: r.query.Counts[0].String(), Objective: json.RawMessage(r.objective.String()),
		Verdict: r.ofAllTime().worstOrNil(), Verdicts: append([]string{}, verdicts...),
		Answer: raw, Budgets: r.budgets, Coverage: r.coverageJSON(), MissingClusters: a.MissingClusters,
	}
	if r.rule != nil {
		object.Failed = r.rule.Alternatives()
	}
	if r.steps != nil {
		object.Whole = &wholeWindow{r.ofWholeWindow().worstOrNil(), append([]sloTotal{}, r.totals...)}
	}

	e := json.NewEncoder(w)
	e.SetEscapeHTML(false) // match the JSON output of "dmt query"
	return e.Encode(object)
}

// table returns one row per result. CSV shows good values as counts, and the text table as
// percentages.
func (a *sloArgs) table(r *sloReport) cli.Table {
	t := cli.Table{Header: []string{"from", "to", "node", "nodes", "count", "good", "value", "lower", "upper", "objective", "verdict"}}

	// Scripts may count the columns of CSV, so there the labels come last.
	isGrouped, labelsColumn := len(a.request.GroupBy) > 0, 2
	if a.Format == "csv" {
		labelsColumn = len(t.Header)
	}
	if isGrouped {
		t.Header = slices.Insert(t.Header, labelsColumn, "labels")
	}
	if a.hasBudgetColumns {
		t.Header = append(t.Header, budgetColumns(a.Format)...)
	}
	if r.rule != nil {
		t.Header = append(t.Header, failureColumns(a.Format)...)
	}

	number := func(count, n uint64, mode big.RoundingMode) string {
		if a.Format == "csv" {
			return strconv.FormatUint(count, 10)
		}
		return querycmd.Percent(count, n, mode) + " %"
	}
	for i, result := range r.answer.Results {
		c := result.Counts[0]
		text := r.objective.String()
		if a.Format == "table" {
			text = sloPercent(r.objective)
		}
		row := cli.Text(a.Time(result.Span.From), a.Time(result.Span.To), result.Node).
			Numbers(a.NodeCount(result.Nodes, result.NodesUpperBound), strconv.FormatUint(result.Count, 10)).
			Text(querycmd.RangeName(c.Range)).
			Numbers(number(c.Value, result.Count, big.ToNearestEven)).
			Numbers(number(c.Lower, result.Count, big.ToZero), number(c.Upper, result.Count, big.AwayFromZero), text).
			Text(r.budgets[i].verdict())
		if isGrouped {
			row = slices.Insert(row, labelsColumn, cli.TableCell{Text: display.Labels(result.Labels)})
		}
		if a.hasBudgetColumns {
			row = row.Numbers(r.budgets[i].cells(a.Format)...)
		}
		if r.rule != nil {
			row = row.Numbers(r.budgets[i].failureCells(a.Format)...)
		}
		t.AddRow(row)
	}
	return t
}

// sloPercent formats an objective as a percentage, without rounding.
func sloPercent(b sketch.Billionths) string { return sloPercentNumber(b) + " %" }

func sloPercentNumber(b sketch.Billionths) string {
	return strconv.FormatFloat(float64(b)/1e7, 'f', -1, 64)
}
