package querycmd

import (
	"math"
	"math/big"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func cellsOf(o *cli.Output, e sketch.Estimate, unit plot.Unit) []string {
	rows := Rows{Output: o}
	rows.AddEstimate("x", e, unit)
	rows.End()
	return lists.Map(rows.Table.Rows[0], func(c cli.TableCell) string { return c.Text })
}

func TestRows_ShowAnEstimateWithItsBound(t *testing.T) {
	f := func(value, lower, upper, wantText, wantSheet string) {
		t.Helper()
		var reals []sketch.Real
		for _, text := range []string{value, lower, upper} {
			r, err := sketch.ParseReal(text)
			if err != nil {
				t.Fatal(err)
			}
			reals = append(reals, r)
		}
		e := EstimateOf(reals[0], reals[1], reals[2])

		text := cellsOf(&cli.Output{Format: "table"}, e, plot.UnitOf("x_ns", ""))[0]
		sheet := strings.Join(cellsOf(&cli.Output{Format: "csv", Spreadsheet: true}, e, plot.Unit{}), ",")
		if text != wantText || sheet != wantSheet {
			t.Errorf("%s in [%s, %s] is shown as %q and %q, want %q and %q", value, lower, upper, text, sheet, wantText, wantSheet)
		}
	}
	f("14", "14", "14", "14 ns", "14,14,14")
	f("12345678", "12345678", "12345678", "12.345678 ms", "12345678,12345678,12345678")
	f("12345678", "12310000", "12370000", "12.35 ms ±0.4 %", "12350000,12310000,12370000")
	f("319", "318", "319", "319 ns ±0.4 %", "319,318,319")
	f("1400.1", "1000", "2500", "1.4 µs (1 µs to 2.5 µs)", "1400,1000,2500")
	f("0", "-2", "3", "0 ns (-2 ns to 3 ns)", "0,-2,3")
	f("10", "10", "inf", "at least 10 ns", "at least 10,10,")
	f("0", "-inf", "inf", "unknown", "unknown,,")

	// A sum may exceed 64 bits, and a float may not tell the ends of an interval apart.
	f("18446744073709551617", "18446744073709551617", "18446744073709551617", "1.844674e+19 ns ±0.001 %", "1.844674e+19,1.844674e+19,1.844675e+19")
	f("9007199254740992", "9007199254740992", "9007199254740993", "9007199254740992 ns ±0.001 %", "9007199254740992,9007199000000000,9007200000000000")
}

// Whatever a cell says, read as decimal numbers, holds for every value in the certified interval.
func TestRows_RoundedCellsContainTheInterval(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		centre := rapid.Float64Range(-10, 10).Draw(t, "mantissa") * math.Pow10(rapid.IntRange(-9, 15).Draw(t, "exponent"))
		width := math.Abs(centre) * math.Pow10(rapid.IntRange(-9, 1).Draw(t, "width"))
		isWhole := rapid.Bool().Draw(t, "whole")

		var numbers []sketch.Number
		for range 3 {
			v := centre + width*rapid.Float64Range(-1, 1).Draw(t, "offset")
			if isWhole {
				v = math.Round(v)
			}
			n, err := sketch.Float(v)
			if err != nil {
				t.Fatal(err)
			}
			numbers = append(numbers, n)
		}
		slices.SortFunc(numbers, sketch.Number.Cmp)
		e := EstimateOf(numbers[1].Real(), numbers[0].Real(), numbers[2].Real())
		if e.Exact {
			return
		}

		decimal := func(text string) *big.Rat {
			r, ok := new(big.Rat).SetString(text)
			if !ok {
				t.Fatalf("%q is no number", text)
			}
			return r
		}
		check := func(cell string, lower, upper *big.Rat) {
			if lower.Cmp(decimal(e.Lower.String())) > 0 || upper.Cmp(decimal(e.Upper.String())) < 0 {
				t.Fatalf("%q leaves out a part of [%v, %v]", cell, e.Lower, e.Upper)
			}
		}

		sheet := cellsOf(&cli.Output{Format: "csv", Spreadsheet: true}, e, plot.Unit{})
		check(strings.Join(sheet, ","), decimal(sheet[1]), decimal(sheet[2]))

		cell := cellsOf(&cli.Output{Format: "table"}, e, plot.Unit{})[0]
		words := strings.Fields(strings.NewReplacer("(", "", ")", "", "±", "").Replace(cell))
		if words[2] == "to" {
			check(cell, decimal(words[1]), decimal(words[3]))
			return
		}
		value := decimal(words[0])
		margin := new(big.Rat).Mul(new(big.Rat).Abs(value), decimal(words[1]+"e-2"))
		check(cell, new(big.Rat).Sub(value, margin), new(big.Rat).Add(value, margin))
	})
}
