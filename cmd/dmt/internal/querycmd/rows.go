package querycmd

import (
	"cmp"
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Rows builds a table from named cells. The first row gives the header, and all rows must have the same names.
//
// The output decides the form of a cell. In text, an estimate has one cell with its unit and bound. In CSV it has
// three, which a spreadsheet rounds.
type Rows struct {
	Output *cli.Output
	Table  cli.Table

	row          cli.Row
	labelColumns int // number of leading columns that hold the values of labels
}

// maxPercentBound is the largest relative error that is written as a percentage. Beyond it, an interval is too
// lopsided for that: the estimate 1.1 in (1, 2.5] would read "±128 %".
const maxPercentBound = 0.025

func (r *Rows) isText() bool { return r.Output.Format == "table" }

// Add adds a text cell to the current row.
func (r *Rows) Add(name, text string) { r.add(name, text, cli.TextCell) }

func (r *Rows) add(name, text string, kind cli.CellKind) {
	if len(r.Table.Rows) == 0 {
		r.Table.Header = append(r.Table.Header, name)
	}
	r.row = append(r.row, cli.TableCell{Text: text, Kind: kind})
}

// End ends the current row.
func (r *Rows) End() {
	if len(r.Table.Rows) == 0 {
		// A label may have the name of another column, such as "unit".
		header := r.Table.Header
		for i := range r.labelColumns {
			for slices.Contains(header[:i], header[i]) || slices.Contains(header[i+1:], header[i]) {
				header[i] = "label_" + header[i]
			}
		}
	}

	r.Table.AddRow(r.row)
	r.row = make(cli.Row, 0, len(r.Table.Header))
}

// AddLabels begins a row with the labels of a group. People get a column for each.
func (r *Rows) AddLabels(groupBy []string, labels []window.Label) {
	if !r.isText() && !r.Output.Spreadsheet {
		r.Add("labels", display.Labels(labels))
		return
	}

	r.labelColumns = len(groupBy)
	for _, name := range groupBy {
		value := ""
		if i := slices.IndexFunc(labels, func(l window.Label) bool { return l.Name == name }); i >= 0 {
			value = labels[i].Value
		}
		if r.isText() {
			value = cmp.Or(value, `""`) // as in a selector
		}
		r.AddName(name, value)
	}
}

// AddName adds text that a sender has chosen.
func (r *Rows) AddName(name, text string) {
	if r.Output.Spreadsheet {
		text = cli.KeepAsText(text)
	}
	r.Add(name, text)
}

// AddSpan adds the columns "from" and "to", whose names begin with prefix.
func (r *Rows) AddSpan(prefix string, s window.Span) {
	format := r.Output.Time
	if r.Output.Spreadsheet {
		format = r.Output.Clock
	}
	r.Add(prefix+"from", format(s.From))
	r.Add(prefix+"to", format(s.To))
}

// AddCount adds a number of values.
func (r *Rows) AddCount(name string, n uint64) {
	if r.isText() {
		r.Add(name, cli.WithThousands(n))
	} else {
		r.Add(name, strconv.FormatUint(n, 10))
	}
}

// AddUnit adds the column "unit" to a CSV. In text, each value has its unit.
func (r *Rows) AddUnit(unit plot.Unit) {
	if !r.isText() {
		r.AddName("unit", unit.String())
	}
}

// AddValue adds formatted numbers in a unit.
func (r *Rows) AddValue(name, text string, unit plot.Unit) {
	if r.isText() {
		text = unit.Format(text)
	}
	r.add(name, text, cli.NumberCell)
}

// AddBounded adds the three cells that a CSV has for a value and its bounds.
func (r *Rows) AddBounded(name, value, lower, upper string) {
	r.add(name, value, cli.NumberCell)
	r.add(name+"_lower", lower, cli.NumberCell)
	r.add(name+"_upper", upper, cli.NumberCell)
}

// AddEstimate adds an estimate with its certified interval. An Empty one has no numbers.
func (r *Rows) AddEstimate(name string, e sketch.Estimate, unit plot.Unit) {
	switch {
	case e.Empty && r.isText():
		r.Add(name, "-")
	case e.Empty:
		r.AddBounded(name, "", "", "")
	case r.isText() || r.Output.Spreadsheet:
		r.addRounded(name, shortValue(e), e, unit)
	default:
		cells := r.Output.Estimate(e)
		r.AddBounded(name, cells[0], cells[1], cells[2])
	}
}

// addRounded adds a rounded value, and the interval of e.
func (r *Rows) addRounded(name string, value display.Rounded, e sketch.Estimate, unit plot.Unit) {
	if r.isText() {
		r.Add(name, withBound(value, e, unit))
		return
	}

	if !e.Exact { // the bounds of an exact value keep its digits
		e = display.WithShortBounds(e)
	}

	// A spreadsheet has no infinity, and would take "-inf" for a formula.
	var lower, upper string
	if !e.OpenBelow {
		lower = display.Lower(e)
	}
	if !e.OpenAbove {
		upper = display.Upper(e)
	}
	r.AddBounded(name, value.Text, lower, upper)
}

// shortValue is like display.Round, but also rounds an integer within its interval, to at least three digits. With
// a unit, 12,345,678 ns would otherwise read "12.345678 ms".
func shortValue(e sketch.Estimate) display.Rounded {
	if _, isInteger := e.Value.Int64(); isInteger && !e.OpenBelow && !e.OpenAbove {
		for digits := 3; digits <= 7; digits++ {
			short, err := sketch.ParseNumber(strconv.FormatFloat(e.Value.Float64(), 'e', digits-1, 64))
			if err == nil && short.Cmp(e.Lower) >= 0 && short.Cmp(e.Upper) <= 0 {
				return display.Rounded{Text: short.String(), Number: short}
			}
		}
	}
	return display.Round(e)
}

// withBound returns a formatted value with the interval of e: "14 ms" if it is exact, "319 ms ±0.4 %",
// "1.4 s (1 s to 2.5 s)" or "above 10 s". The percentage refers to the value as it is printed.
func withBound(value display.Rounded, e sketch.Estimate, unit plot.Unit) string {
	if e.Exact || value.IsRange {
		return unit.Format(value.Text)
	}

	shown := value.Number.Float64()
	bound := max(shown-e.Lower.Float64(), e.Upper.Float64()-shown) / math.Abs(shown)
	if bound <= maxPercentBound && !e.OpenBelow && !e.OpenAbove {
		stepsPerPercent := 10.0
		if bound < 0.0005 { // a mean may be this precise, and then has many digits
			stepsPerPercent = 1000
		}

		// The ends of an interval of large integers may be equal as floats.
		percent := max(1, math.Ceil(100*bound*stepsPerPercent)) / stepsPerPercent
		return unit.Format(value.Text) + " ±" + strconv.FormatFloat(percent, 'f', -1, 64) + " %"
	}
	return unit.Format(value.Text + " (" + display.Range(e) + ")")
}

// EstimateOf returns a value and its bounds as an estimate, for display. Infinite bounds are open ends.
func EstimateOf(value, lower, upper sketch.Real) sketch.Estimate {
	e := sketch.Estimate{
		Value: toNumber(value, 0), Lower: toNumber(lower, -1), Upper: toNumber(upper, 1),
		OpenBelow: lower.Infinite() < 0, OpenAbove: upper.Infinite() > 0,
	}
	e.Exact = e.Lower == e.Upper && !e.OpenBelow && !e.OpenAbove
	e.MaxRelativeError = e.ErrorOf(e.Value)
	return e
}

// toNumber rounds x down for the direction -1, up for 1, and to the nearest for 0. Beyond the range of float64, it
// returns the end of that range.
func toNumber(x sketch.Real, direction int) sketch.Number {
	n, isExact := x.Number()
	if isExact {
		return n
	}

	f := x.Float64()
	if direction != 0 {
		f = math.Nextafter(f, math.Inf(direction))
	}
	n, err := sketch.Float(min(max(f, -math.MaxFloat64), math.MaxFloat64))
	cli.Must(err)
	return n
}
