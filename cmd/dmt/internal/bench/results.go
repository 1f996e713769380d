package bench

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// benchResult is one measured number, as printed in a row of the output.
type benchResult struct {
	Scenario string  `json:"scenario"`
	Figure   string  `json:"figure"`
	Value    float64 `json:"value"`
	Unit     string  `json:"unit"`
	Note     string  `json:"note,omitempty"`
}

// resultPrinter prints each result as soon as it is measured. With JSON output, it prints all
// results at the end.
type resultPrinter struct {
	streams       cli.Streams
	output        *cli.Output
	results       []benchResult
	firstWriteErr error
}

const resultRowFormat = "%-9s  %-28s %12s  %-10s  %s\n"

func newResultPrinter(s cli.Streams, o *cli.Output) *resultPrinter {
	return &resultPrinter{streams: s, output: o}
}

func (r *resultPrinter) addResult(result benchResult) {
	first := len(r.results) == 0
	r.results = append(r.results, result)
	var err error
	switch r.output.Format {
	case "table":
		if first {
			_, err = fmt.Fprintf(r.streams.Out, resultRowFormat, "SCENARIO", "FIGURE", "VALUE", "UNIT", "NOTE")
		}
		_, werr := fmt.Fprintf(r.streams.Out, resultRowFormat, result.Scenario, result.Figure, formatResultValue(result.Value), result.Unit, cli.Cell(result.Note))
		err = errors.Join(err, werr)
	case "csv":
		t := cli.Table{Header: []string{"scenario", "figure", "value", "unit", "note"}}
		t.AddRow(cli.Text(result.Scenario, result.Figure).Numbers(strconv.FormatFloat(result.Value, 'g', -1, 64)).Text(result.Unit, result.Note))
		if first {
			err = t.WriteCSV(r.streams.Out)
		} else {
			err = t.WriteRows(r.streams.Out)
		}
	}
	if r.firstWriteErr == nil {
		r.firstWriteErr = err
	}
}

// finish writes the JSON document if the output is JSON, and returns any error from writing the
// output.
func (r *resultPrinter) finish(seed uint64) error {
	if r.output.Format != "json" {
		return r.firstWriteErr
	}
	return json.NewEncoder(r.streams.Out).Encode(struct {
		Seed    uint64        `json:"seed,string"`
		Version string        `json:"version"`
		Figures []benchResult `json:"figures"`
	}{seed, cli.Version(), append([]benchResult{}, r.results...)})
}

// formatResultValue formats a number with about three significant digits.
func formatResultValue(v float64) string {
	switch {
	case v >= 1e15 || v < 0:
		return strconv.FormatFloat(v, 'g', 4, 64)
	case v >= 100:
		return cli.WithThousands(uint64(math.Round(v)))
	case v >= 10:
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	return strconv.FormatFloat(v, 'f', 2, 64)
}
