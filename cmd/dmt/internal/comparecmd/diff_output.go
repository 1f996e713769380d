package comparecmd

import (
	"encoding/json"
	"errors"
	"io"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// write prints the comparison. If a side has no data, table and CSV output are empty, while JSON
// still shows both sides.
func (c *diffResult) write(s cli.Streams, o *cli.Output) error {
	switch {
	case o.Format == "json":
		return c.writeJSON(s.Out, o.MissingClusters)
	case !c.hasBothSides():
		return nil
	case c.isSingle() && !o.IsForPeople(s):
		return o.Write(s.Out, c.singleTable(o), nil)
	}
	return o.Write(s.Out, c.groupTable(o), nil)
}

func (c *diffResult) hasBothSides() bool {
	return len(c.current.result.Results) > 0 && len(c.base.result.Results) > 0
}

// isSingle reports whether the flags ask for only one comparison.
func (c *diffResult) isSingle() bool {
	q := c.current.query
	return len(q.GroupBy) == 0 && !q.ByNode && len(q.Quantiles) == 1
}

// groupTable returns a table with a row for each group and quantile.
func (c *diffResult) groupTable(o *cli.Output) cli.Table {
	rows := querycmd.Rows{Output: o}
	rows.Table.Caption = []string{"base:    " + c.base.describe(o), "current: " + c.current.describe(o)}
	isForPrograms := o.Format == "csv" && !o.Spreadsheet

	for _, g := range c.groups {
		for _, d := range g.quantiles {
			rows.AddLabels(c.current.query.GroupBy, g.labels)
			if isForPrograms || c.current.query.ByNode {
				rows.AddName("node", g.node)
			}

			if isForPrograms {
				rows.Add("q", strconv.FormatFloat(d.q, 'g', -1, 64))
				rows.Add("verdict", string(d.verdict))
			} else {
				rows.Add("quantile", display.QuantileName(d.q))
				rows.Add("verdict", strings.ReplaceAll(string(d.verdict), "_", " "))
			}

			rows.AddUnit(g.unit)
			rows.AddEstimate("base", d.base, g.unit)
			rows.AddEstimate("current", d.current, g.unit)
			if isForPrograms {
				d.ratio.addInFull(&rows, "ratio")
				d.difference.addInFull(&rows, "difference")
			} else {
				ratio, difference := d.roundedChange()
				rows.AddEstimate("ratio", ratio, plot.Unit{})
				rows.AddEstimate("difference", difference, g.unit)
			}

			rows.AddCount("base_count", g.base.Count)
			rows.AddCount("current_count", g.current.Count)
			if o.Format == "csv" { // text has the windows in its caption
				rows.AddSpan("base_", c.base.result.Span)
				rows.AddSpan("current_", c.current.result.Span)
			}
			rows.End()
		}
	}
	return rows.Table
}

// roundedChange returns the ratio and the difference for people. Between exact values they are exact too, although
// a float may not hold them: a table shows 4/3 as 1.333, and not as an interval around it.
func (d quantileDiff) roundedChange() (ratio, difference sketch.Estimate) {
	ratio, difference = d.ratio.estimate(), d.difference.estimate()
	if !d.current.Exact || !d.base.Exact {
		return ratio, difference
	}

	if short, err := sketch.ParseNumber(strconv.FormatFloat(ratio.Float64(), 'g', 4, 64)); err == nil && !ratio.OpenBelow && !ratio.OpenAbove {
		ratio.Value, ratio.Exact = short, true
		ratio.Lower, _ = display.RoundOutwards(ratio.Lower, ratio.Lower)
		_, ratio.Upper = display.RoundOutwards(ratio.Upper, ratio.Upper)
	}
	difference.Exact = !difference.OpenBelow && !difference.OpenAbove
	return ratio, difference
}

// addInFull adds the value and the bounds with all digits, or empty cells if i is nil.
func (i *valueWithInterval) addInFull(rows *querycmd.Rows, name string) {
	if i == nil {
		rows.AddBounded(name, "", "", "")
		return
	}
	rows.AddBounded(name, i.valueText(rows.Output), i.lower.text(rows.Output, -1), i.upper.text(rows.Output, 1))
}

// describe names the values of a side: its selector, its nodes and its window.
func (s diffSide) describe(o *cli.Output) string {
	text := string(s.result.Metric)
	if len(s.query.Nodes) > 0 {
		text += " on " + s.formatNodePatterns()
	}
	if len(s.query.Exclude) > 0 {
		text += " without " + strings.Join(s.query.Exclude, ",")
	}
	return text + ", " + querycmd.FormatSpan(o, s.result.Span)
}

// formatNodePatterns joins the query's node patterns with commas. It returns "*" if there are none.
func (s diffSide) formatNodePatterns() string {
	if len(s.query.Nodes) == 0 {
		return window.AllNodes
	}
	return strings.Join(s.query.Nodes, ",")
}

// singleTable returns a single comparison, with a row for each side, the difference, the ratio and the verdict.
func (c *diffResult) singleTable(o *cli.Output) cli.Table {
	t := cli.Table{Header: []string{"", "metric", "from", "to", "node", "nodes", "count", "q", "value", "lower", "upper", "bound"}}
	if o.Format == "csv" {
		t.Header[0] = "side"
	}
	d := c.groups[0].quantiles[0]

	addSide := func(name string, s diffSide, e sketch.Estimate) {
		r := s.result.Results[0]
		row := cli.Text(name, string(s.result.Metric), o.Time(r.Span.From), o.Time(r.Span.To), s.formatNodePatterns())
		row = row.Numbers(o.NodeCount(r.Nodes, r.NodesUpperBound), strconv.FormatUint(r.Count, 10), strconv.FormatFloat(d.q, 'g', -1, 64))
		t.AddRow(row.Numbers(o.Estimate(e)...).Numbers(querycmd.Bound(o, window.QuantileEstimate{Q: d.q, Estimate: e})))
	}
	addSide("current", c.current, d.current)
	addSide("base", c.base, d.base)

	addChange := func(name string, i *valueWithInterval) {
		if i != nil {
			t.AddRow(cli.Text(name, "", "", "", "", "", "", "").Numbers(i.valueText(o), i.lower.text(o, -1), i.upper.text(o, 1), i.boundText(o)))
		}
	}
	addChange("difference", d.difference)
	addChange("ratio", d.ratio)

	verdict := []string{"verdict", "", "", "", "", "", "", "", string(d.verdict)}
	if o.Format == "csv" { // every CSV row needs the same number of fields
		verdict = append(verdict, "", "", "")
	}
	t.Add(verdict...)
	return t
}

// These types are the JSON format that docs/querying.md describes.
type (
	diffJSON struct {
		Q       *float64     `json:"q,omitempty"`
		Current diffSideJSON `json:"current"`
		Base    diffSideJSON `json:"base"`

		// A single comparison has Q and the fields of a change. Any other has a list.
		*changeJSON
		Comparisons []comparisonJSON `json:"comparisons,omitzero"`

		MissingClusters []string `json:"missing_clusters,omitempty"`
	}

	diffSideJSON struct {
		Nodes  []string        `json:"nodes"`
		Answer json.RawMessage `json:"answer"`
	}

	changeJSON struct {
		Difference *valueWithInterval `json:"difference"`
		Ratio      *valueWithInterval `json:"ratio"`
		Verdict    *diffVerdict       `json:"verdict"`
	}

	comparisonJSON struct {
		Labels       map[string]string  `json:"labels"`
		Node         string             `json:"node"`
		Q            float64            `json:"q"`
		CurrentCount uint64             `json:"current_count,string"`
		BaseCount    uint64             `json:"base_count,string"`
		Current      *valueWithInterval `json:"current"`
		Base         *valueWithInterval `json:"base"`
		changeJSON
	}
)

func (c *diffResult) writeJSON(to io.Writer, missingClusters []string) error {
	current, err1 := c.current.toJSON()
	base, err2 := c.base.toJSON()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}

	object := diffJSON{Current: current, Base: base, MissingClusters: missingClusters}
	switch {
	case !c.isSingle():
		object.Comparisons = c.comparisonsToJSON()
	case c.hasBothSides():
		object.Q, object.changeJSON = &c.current.query.Quantiles[0], new(c.groups[0].quantiles[0].toJSON())
	default:
		object.Q, object.changeJSON = &c.current.query.Quantiles[0], new(changeJSON)
	}

	e := json.NewEncoder(to)
	e.SetEscapeHTML(false) // match the JSON output of "dmt query"
	return e.Encode(object)
}

func (s diffSide) toJSON() (diffSideJSON, error) {
	answer, err := api.MarshalJSON(api.AnswerToProto(s.result))
	return diffSideJSON{Nodes: append([]string{}, s.query.Nodes...), Answer: answer}, err
}

func (d quantileDiff) toJSON() changeJSON {
	return changeJSON{Difference: d.difference, Ratio: d.ratio, Verdict: &d.verdict}
}

// comparisonsToJSON returns an element for each row of groupTable.
func (c *diffResult) comparisonsToJSON() []comparisonJSON {
	list := []comparisonJSON{}
	for _, g := range c.groups {
		labels := make(map[string]string)
		for _, l := range g.labels {
			labels[l.Name] = l.Value
		}

		for _, d := range g.quantiles {
			list = append(list, comparisonJSON{
				Labels: labels, Node: g.node, Q: d.q, CurrentCount: g.current.Count, BaseCount: g.base.Count,
				Current: intervalOf(d.current), Base: intervalOf(d.base), changeJSON: d.toJSON(),
			})
		}
	}
	return list
}
