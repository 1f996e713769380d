package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Verdicts of an objective.
const (
	sloMet       = "met"
	sloMissed    = "missed"
	sloUndecided = "undecided"
)

// sloArgs is the command line of slo.
type sloArgs struct {
	cli.Asker
	question  dmtv1.QueryRequest
	objective string
}

func newSLOCmd(s cli.Streams) *cobra.Command {
	a := &sloArgs{}
	cmd := &cobra.Command{
		Use:   "slo METRIC",
		Short: "Tell whether enough of the values are good, where that is certain",
		Long: `Slo compares a service level objective with what was measured: that a part of all
values, --objective, is at most a number (--at-most), below one (--below) or in a range
(--between).

The objective is "met" or "missed" where that is certain, else "undecided". The exit
code is 0 if it is met, 1 if missed, 6 if undecided and 3 without data. With --by node
or --step each result has its verdict; the exit code is 1 if one is missed, else 6 if
one is undecided. For classic histograms, --at-most with one of their edges is exact.

docs/querying.md describes the JSON.`,
		Example: `  dmt slo latency_us --at-most 20000 --objective 0.99 --last 1h
  dmt slo latency_us --below 20000 --objective 0.999 --last 30d --step 1d
  dmt slo latency_us --between '[0,20000)' --objective 0.95 --by node --json`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.question.Metric = args[0]
			return runSLO(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&a.question.AtMost, "at-most", nil, "values <= this `number` are good")
	f.StringSliceVar(&a.question.Below, "below", nil, "values < this `number` are good")
	f.StringArrayVar(&a.question.Between, "between", nil, "values in this `range`, as '[10,20)', are good")
	f.StringVar(&a.objective, "objective", "", "the `part` of all values that must be good: 0.99 or 99%")
	querycmd.QueryFlags(cmd, &a.question)
	querycmd.AlignFlag(cmd, &a.question.Align, "outward", "strict")
	querycmd.ByFlag(cmd, &a.question.By, "one verdict")
	f.StringVar(&a.question.Step, "step", "", "one verdict per step of this `duration`")
	a.Asker.Flags(cmd)
	return cmd
}

func runSLO(ctx context.Context, s cli.Streams, a *sloArgs) error {
	objective, err := a.part()
	if err != nil {
		return err
	}
	q, err := api.QueryFromProto(&a.question, time.Now())
	if err != nil {
		return err
	}
	if len(q.Counts) != 1 {
		return cli.Usagef("%d ranges of good values; say one of --at-most, --below and --between", len(q.Counts))
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		answer, err := c.Query(ctx, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		v, verr := judgeAll(answer, objective)
		if verr != nil {
			return verr
		}
		if serr := a.show(s, q.Counts[0], objective, v, answer); serr != nil {
			return serr
		}
		querycmd.WarnUnmatched(s.Err, answer.Unmatched)
		querycmd.WarnUnits(s.Err, answer)
		querycmd.ExplainCounts(s.Err, &a.Output, answer)
		if err != nil {
			return querycmd.NoData(answer)
		}
		return v.exit(answer)
	})
}

// part reads the objective.
func (a *sloArgs) part() (sketch.Billionths, error) {
	if a.objective == "" {
		return 0, cli.Usagef("--objective is missing")
	}
	objective, err := window.ParseShare(a.objective)
	if err != nil {
		return 0, cli.Usagef("%v", window.InField(err, "--objective"))
	}
	return objective, nil
}

// verdicts are those of all results.
type verdicts struct {
	each              []string
	missed, undecided int
}

func judgeAll(answer window.Answer, objective sketch.Billionths) (verdicts, error) {
	var v verdicts
	for _, r := range answer.Results {
		if len(r.Counts) != 1 {
			return v, fmt.Errorf("the cluster answers %d counts instead of 1: is it of an older version?", len(r.Counts))
		}
		verdict := sloVerdict(r.Counts[0].Ranks, r.Count, objective)
		switch verdict {
		case sloMissed:
			v.missed++
		case sloUndecided:
			v.undecided++
		}
		v.each = append(v.each, verdict)
	}
	return v, nil
}

// sloVerdict tells whether the part good of n is at least the objective, where
// no number that the bounds allow leaves it open.
func sloVerdict(good sketch.Ranks, n uint64, objective sketch.Billionths) string {
	enough, rest := objective.Of(n)
	if rest > 0 {
		enough++ // values are whole
	}
	switch {
	case good.Lower >= enough:
		return sloMet
	case good.Upper < enough:
		return sloMissed
	}
	return sloUndecided
}

// all returns the verdict on all results together.
func (v verdicts) all() string {
	switch {
	case len(v.each) == 0:
		return ""
	case v.missed > 0:
		return sloMissed
	case v.undecided > 0:
		return sloUndecided
	}
	return sloMet
}

// exit returns the error that makes the exit code.
func (v verdicts) exit(answer window.Answer) error {
	of := ""
	if n := len(v.each); n > 1 {
		of = fmt.Sprintf(": %d of %d results missed, %d undecided", v.missed, n, v.undecided)
	}
	switch v.all() {
	case sloMissed:
		return cli.Failuref("the objective of %s is missed%s", answer.Metric, of)
	case sloUndecided:
		return cli.Outcome{Code: cli.ExitUndecided, Err: fmt.Errorf("whether the objective of %s is met is undecided%s", answer.Metric, of)}
	}
	return nil
}

func (a *sloArgs) show(s cli.Streams, good window.Range, objective sketch.Billionths, v verdicts, answer window.Answer) error {
	if a.Format != "json" {
		return a.Write(s.Out, a.table(objective, v, answer), nil)
	}
	raw, err := api.MarshalJSON(api.AnswerToProto(answer))
	if err != nil {
		return err
	}
	object := struct {
		Range     string          `json:"range"`
		Objective json.RawMessage `json:"objective"`
		Verdict   *string         `json:"verdict"`
		Verdicts  []string        `json:"verdicts"`
		Answer    json.RawMessage `json:"answer"`
	}{good.String(), json.RawMessage(objective.String()), nil, append([]string{}, v.each...), raw}
	if all := v.all(); all != "" {
		object.Verdict = &all
	}
	e := json.NewEncoder(s.Out)
	e.SetEscapeHTML(false) // as in the answers of query
	return e.Encode(object)
}

// table has one row per result. CSV has counts, people read parts of all.
func (a *sloArgs) table(objective sketch.Billionths, v verdicts, answer window.Answer) cli.Table {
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
		t.Add(a.Time(r.Span.From), a.Time(r.Span.To), r.Node, strconv.Itoa(r.Nodes), strconv.FormatUint(r.Count, 10), querycmd.RangeName(c.Range),
			number(c.Value, r.Count, big.ToNearestEven), number(c.Lower, r.Count, big.ToZero), number(c.Upper, r.Count, big.AwayFromZero), text, v.each[i])
	}
	return t
}

// sloPercent writes an objective with all its digits.
func sloPercent(b sketch.Billionths) string {
	return strconv.FormatFloat(float64(b)/1e7, 'f', -1, 64) + " %"
}
