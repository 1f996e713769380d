package querycmd

import (
	"math/big"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// ShapeFlags declares --at-most, --below, --between, --stat and --method.
func ShapeFlags(cmd *cobra.Command, r *dmtv1.QueryRequest) {
	f := cmd.Flags()
	f.StringSliceVar(&r.AtMost, "at-most", nil, "count the values <= this `number`, such as 0.3 or 300ms; may be repeated")
	f.StringSliceVar(&r.Below, "below", nil, "count the values < this `number`; may be repeated")
	f.StringArrayVar(&r.Between, "between", nil, "count the values in this `range`, such as '[10,20)'; may be repeated")
	f.StringSliceVar(&r.Stats, "stat", nil, "`statistic` to compute: sum, mean, trimmed:A:B, winsorised:A:B, iqm, iqr; may be repeated")
	cli.ChoiceVar(cmd, &r.Method, "method", "method for a quantile that falls between two values", "linear", "nearest-rank")
	words := []string{"sum", "mean", "trimmed:0.1:0.9", "winsorised:0.1:0.9", "iqm", "iqr"}
	cli.Must(cmd.RegisterFlagCompletionFunc("stat", cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)))
}

// addCountAndStatRows adds a row for each requested count and statistic of r. Every row starts with
// the cells in head.
func addCountAndStatRows(t *cli.Table, o *cli.Output, r window.Result, head cli.Row) {
	line := func(name string, numbers ...string) { t.AddRow(head.Text(name).Numbers(numbers...)) }
	for _, c := range r.Counts {
		line(RangeName(c.Range), strconv.FormatUint(c.Value, 10), strconv.FormatUint(c.Lower, 10), strconv.FormatUint(c.Upper, 10), formatShare(o, c.Ranks, r.Count))
	}
	for _, s := range r.Stats {
		bound := cli.RelativeError(o, s.MaxRelativeError, s.Exact)
		if r.Resolutions != nil && (s.Lower.Infinite() != 0 || s.Upper.Infinite() != 0) {
			// The result includes external histograms, whose outer buckets may be unbounded. In any
			// other result, an infinite bound would mean an overflow.
			bound = OpenBound
		}
		line(s.Stat.String(), o.Real(s.Value, 0), o.Real(s.Lower, -1), o.Real(s.Upper, 1), bound)
	}
}

// RangeName formats a range, using a comparison if one end is infinite: <=10 instead of [-inf,10].
func RangeName(r window.Range) string {
	comparison := func(open bool, strict, other string, x sketch.Real) string {
		if open {
			return strict + x.String()
		}
		return other + x.String()
	}
	switch {
	case r.From.Infinite() < 0 && r.To.Infinite() == 0:
		return comparison(r.OpenTo, "<", "<=", r.To)
	case r.To.Infinite() > 0 && r.From.Infinite() == 0:
		return comparison(r.OpenFrom, ">", ">=", r.From)
	}
	return r.String()
}

// formatShare formats a count as a percentage of n, with its bounds rounded outward. It returns ""
// for CSV, which has the raw counts.
func formatShare(o *cli.Output, r sketch.Ranks, n uint64) string {
	if o.Format == "csv" {
		return ""
	}
	if r.Exact() {
		return "exact, " + Percent(r.Value, n, big.ToNearestEven) + " %"
	}
	return Percent(r.Lower, n, big.ToZero) + " to " + Percent(r.Upper, n, big.AwayFromZero) + " %"
}

// Percent formats count as a percentage of n, with three decimals.
func Percent(count, n uint64, mode big.RoundingMode) string {
	const parts = 100_000 // 100 % in units of 0.001 %
	z, rest := new(big.Int).QuoRem(new(big.Int).Mul(new(big.Int).SetUint64(count), big.NewInt(parts)), new(big.Int).SetUint64(n), new(big.Int))
	rest.Lsh(rest, 1)
	if mode == big.AwayFromZero && rest.Sign() > 0 || mode == big.ToNearestEven && rest.Cmp(new(big.Int).SetUint64(n)) >= 0 {
		z.Add(z, big.NewInt(1))
	}
	v := z.Uint64()
	return strconv.FormatUint(v/1000, 10) + "." + strconv.FormatUint(1000+v%1000, 10)[1:]
}
