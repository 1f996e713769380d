package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The possible verdicts on a service level objective.
const (
	sloMet       = "met"
	sloMissed    = "missed"
	sloUndecided = "undecided"
)

// sloArgs holds the flags of "dmt slo".
type sloArgs struct {
	cli.RequestFlags
	request   dmtv1.QueryRequest
	objective string
}

func newSLOCmd(s cli.Streams) *cobra.Command {
	a := &sloArgs{}
	cmd := &cobra.Command{
		Use:   "slo METRIC",
		Short: "Check a service level objective",
		Long: `Slo checks a service level objective: that at least the fraction --objective of all
values is good. A good value is at most a threshold (--at-most), below a threshold
(--below) or in a range (--between). A threshold may have a unit, such as 300ms or 10kB,
if the sender or the name gives the metric's unit. A plain number is in the metric's unit.

The verdict is "met" or "missed" if the certified bounds prove it, and "undecided"
otherwise. The exit code is 0 if met, 1 if missed, 6 if undecided and 3 without data.
With --by node or --step, each result has its own verdict; the exit code is 1 if any is
missed, or else 6 if any is undecided. If a part of the window has expired, the verdict
covers only the rest, and a warning says so.

For classic histograms, --at-most is exact at their bucket edges. docs/querying.md
describes the JSON output.`,
		Example: `  dmt slo latency_us --at-most 20ms --objective 0.99 --last 1h
  dmt slo latency_us --below 20000 --objective 0.999 --last 30d --step 1d
  dmt slo latency_us --between '[0,20000)' --objective 0.95 --by node --json`,
		Args: cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return runSLO(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&a.request.AtMost, "at-most", nil, "values <= this `number` are good")
	f.StringSliceVar(&a.request.Below, "below", nil, "values < this `number` are good")
	f.StringArrayVar(&a.request.Between, "between", nil, "values in this `range`, such as '[10,20)', are good")
	f.StringVar(&a.objective, "objective", "", "`fraction` of values that must be good, such as 0.99 or 99%")
	querycmd.QueryFlags(cmd, &a.request)
	querycmd.AlignFlag(cmd, &a.request.Align, "outward", "strict")
	querycmd.ByFlag(cmd, &a.request.By, "one verdict")
	f.StringVar(&a.request.Step, "step", "", "return one verdict per step of this `duration`")
	a.RequestFlags.Flags(cmd)
	a.PartialFlag(cmd, &a.Output)
	return cmd
}

func runSLO(ctx context.Context, s cli.Streams, a *sloArgs) error {
	objective, err := a.parseObjective()
	if err != nil {
		return err
	}
	if err := querycmd.ConvertThresholds(ctx, &a.RequestFlags, &a.request); err != nil {
		return err
	}

	q, err := api.QueryFromProto(&a.request, time.Now())
	if err != nil {
		return err
	}
	if len(q.Counts) != 1 {
		return cli.Usagef("got %d ranges of good values; pass exactly one of --at-most, --below and --between", len(q.Counts))
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		answer, err := c.Query(ctx, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		v, verr := computeVerdicts(answer, objective)
		if verr != nil {
			return verr
		}
		if serr := a.show(s, q.Counts[0], objective, v, answer); serr != nil {
			return serr
		}
		if a.Format == "table" && err == nil {
			unit := querycmd.UnitFinder(c.Query).Unit(ctx, answer.Metric, answer.Span, answer.AllUnits())
			if err := a.writeObjective(s.Out, q.Counts[0], objective, unit, v, answer); err != nil {
				return err
			}
		}

		querycmd.NoteCounts(s.Err, &a.Output, answer)
		if err != nil {
			return querycmd.NoData(answer)
		}
		return v.exitError(answer.Metric, a.describeSpan(answer))
	})
}

// writeObjective restates the objective if the unit is known, which exposes a threshold in the wrong unit. It also
// does so if the verdict covers only a part of the window.
func (a *sloArgs) writeObjective(
	w io.Writer, good window.Range, objective sketch.Billionths, unit plot.Unit, v sloVerdicts, answer window.Answer,
) error {
	if unit.String() == "" && answer.ExpiredBefore == 0 {
		return nil
	}

	_, err := fmt.Fprintf(w, "\nThe objective that %s of the values are %s is %s %s.\n",
		sloPercent(objective), querycmd.DescribeRange(good, unit), v.overall(), a.describeSpan(answer))
	return err
}

// describeSpan names the time that a verdict covers.
func (a *sloArgs) describeSpan(answer window.Answer) string {
	text := "from " + a.Time(answer.Span.From) + " to " + a.Time(answer.Span.To)
	if answer.ExpiredBefore != 0 {
		text += " (earlier values have expired)"
	}
	return text
}

// parseObjective parses --objective.
func (a *sloArgs) parseObjective() (sketch.Billionths, error) {
	if a.objective == "" {
		return 0, cli.Usagef("--objective is missing")
	}
	objective, err := window.ParseShare(a.objective)
	if err != nil {
		return 0, cli.Usagef("%v", window.InField(err, "--objective"))
	}
	return objective, nil
}

// sloVerdicts holds the verdict of each result, and the numbers of missed and undecided ones.
type sloVerdicts struct {
	verdictByResult             []string
	missedCount, undecidedCount int
}

func computeVerdicts(answer window.Answer, objective sketch.Billionths) (sloVerdicts, error) {
	var v sloVerdicts
	for _, r := range answer.Results {
		if len(r.Counts) != 1 {
			return v, fmt.Errorf("the cluster returned %d counts instead of 1; it may be running an older version", len(r.Counts))
		}
		verdict := sloVerdict(r.Counts[0].Ranks, r.Count, objective)
		switch verdict {
		case sloMissed:
			v.missedCount++
		case sloUndecided:
			v.undecidedCount++
		}
		v.verdictByResult = append(v.verdictByResult, verdict)
	}
	return v, nil
}

// sloVerdict decides whether enough of n values are good to meet the objective. Only a lower and an
// upper bound on the number of good values are known. If the objective lies between them, the
// verdict is undecided.
func sloVerdict(good sketch.Ranks, n uint64, objective sketch.Billionths) string {
	enough, rest := objective.Of(n)
	if rest > 0 {
		enough++ // round up to a whole number of values
	}
	switch {
	case good.Lower >= enough:
		return sloMet
	case good.Upper < enough:
		return sloMissed
	}
	return sloUndecided
}

// overall returns the combined verdict of all results, or "" if there are no results.
func (v sloVerdicts) overall() string {
	switch {
	case len(v.verdictByResult) == 0:
		return ""
	case v.missedCount > 0:
		return sloMissed
	case v.undecidedCount > 0:
		return sloUndecided
	}
	return sloMet
}

// exitError returns an error with the exit code for the overall verdict, or nil if the objective is
// met.
func (v sloVerdicts) exitError(metric window.Metric, span string) error {
	of := ""
	if n := len(v.verdictByResult); n > 1 {
		of = fmt.Sprintf(": %d of %d results missed, %d undecided", v.missedCount, n, v.undecidedCount)
	}
	switch v.overall() {
	case sloMissed:
		return cli.Failuref("the objective for %s is missed %s%s", metric, span, of)
	case sloUndecided:
		return cli.ExitError{Code: cli.ExitUndecided, Err: fmt.Errorf("the objective for %s is undecided %s%s", metric, span, of)}
	}
	return nil
}

func (a *sloArgs) show(s cli.Streams, good window.Range, objective sketch.Billionths, v sloVerdicts, answer window.Answer) error {
	if a.Format != "json" {
		return a.Write(s.Out, a.table(objective, v, answer), nil)
	}
	raw, err := api.MarshalJSON(api.AnswerToProto(answer))
	if err != nil {
		return err
	}
	object := struct {
		Range           string          `json:"range"`
		Objective       json.RawMessage `json:"objective"`
		Verdict         *string         `json:"verdict"`
		Verdicts        []string        `json:"verdicts"`
		Answer          json.RawMessage `json:"answer"`
		MissingClusters []string        `json:"missing_clusters,omitempty"`
	}{good.String(), json.RawMessage(objective.String()), nil, append([]string{}, v.verdictByResult...), raw, a.MissingClusters}
	if all := v.overall(); all != "" {
		object.Verdict = &all
	}
	e := json.NewEncoder(s.Out)
	e.SetEscapeHTML(false) // match the JSON output of "dmt query"
	return e.Encode(object)
}

// table returns one row per result. CSV shows good values as counts, and the text table as
// percentages.
func (a *sloArgs) table(objective sketch.Billionths, v sloVerdicts, answer window.Answer) cli.Table {
	t := cli.Table{Header: []string{"from", "to", "node", "nodes", "count", "good", "value", "lower", "upper", "objective", "verdict"}}
	number := func(count, n uint64, mode big.RoundingMode) string {
		if a.Format == "csv" {
			return strconv.FormatUint(count, 10)
		}
		return querycmd.Percent(count, n, mode) + " %"
	}
	for i, r := range answer.Results {
		c := r.Counts[0]
		text := objective.String()
		if a.Format == "table" {
			text = sloPercent(objective)
		}
		t.Add(a.Time(r.Span.From), a.Time(r.Span.To), r.Node, a.NodeCount(r.Nodes, r.NodesUpperBound),
			strconv.FormatUint(r.Count, 10), querycmd.RangeName(c.Range),
			number(c.Value, r.Count, big.ToNearestEven), number(c.Lower, r.Count, big.ToZero), number(c.Upper, r.Count, big.AwayFromZero), text, v.verdictByResult[i])
	}
	return t
}

// sloPercent formats an objective as a percentage, without rounding.
func sloPercent(b sketch.Billionths) string {
	return strconv.FormatFloat(float64(b)/1e7, 'f', -1, 64) + " %"
}
