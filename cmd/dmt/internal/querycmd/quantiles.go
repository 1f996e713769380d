package querycmd

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
)

// Quantiles holds --quantile, for a command that takes several.
type Quantiles []string

// Flag declares --quantile, with the median as its default.
func (q *Quantiles) Flag(cmd *cobra.Command) {
	cmd.Flags().StringSliceVarP((*[]string)(q), "quantile", "q", []string{"0.5"}, "`quantiles`: 0 to 1, or forms like p99 or 99%")
}

// Parse returns the quantiles in their order. The query checks their range.
func (q *Quantiles) Parse() ([]float64, error) {
	var quantiles []float64
	for _, text := range *q {
		quantile, err := display.ParseQuantile(text)
		if err != nil {
			return nil, cli.Usagef("--quantile: %v", err)
		}
		quantiles = append(quantiles, quantile)
	}
	return quantiles, nil
}
