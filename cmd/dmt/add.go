package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxLine is the maximum length of an input line, in bytes. Valid lines are far shorter.
const maxLine = 64 << 10

type addArgs struct {
	cli.RequestFlags
	metric string
	values []string
	node   string
	at     string
}

func newAddCmd(s cli.Streams) *cobra.Command {
	a := &addArgs{}
	cmd := &cobra.Command{
		Use:   "add METRIC VALUE...",
		Short: "Add values for one node",
		Long: `Add ingests values for one node. A value is an integer, or a decimal that is stored as a
64-bit float. NaN, infinities and hexadecimal numbers are rejected. If any value on the
command line is invalid, nothing is ingested.

If VALUE is -, values are read from stdin, one per line, and sent as they arrive.
Invalid lines are reported and skipped, and the exit code is then 1.

A run with up to 256 values that arrive at once does not count towards the cluster's
--max-producers, unless --timeout exceeds 5m.

If the token lacks write permission, add exits immediately with code 5. If a
--token-file stops working after it has been accepted, add buffers the values and waits
for a new token in that file, for up to --timeout after the end of stdin.`,
		Example: `  dmt add latency_us 12 15 900 --node web-1
  dmt add latency_us 31 --node web-1 --at 90m
  dmt add temperature -3.5 0 2.25 --node probe-7
  seq 1000 | dmt add latency_us - --node web-2`,
		Args: func(_ *cobra.Command, args []string) error {
			switch {
			case len(args) == 0:
				return errors.New("METRIC is missing")
			case len(args) == 1:
				return errors.New("VALUE is missing (or - for stdin)")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			a.metric, a.values = args[0], args[1:]
			if err := cli.RequireFlag(cmd, "node"); err != nil {
				return err
			}
			return runAdd(cmd.Context(), s, a)
		},
	}
	cmd.Flags().StringVar(&a.node, "node", "", "`id` of the node that measured the values")
	a.TimeVar(cmd, &a.at, "at", "time of the measurement (default now)")
	a.RequestFlags.Flags(cmd)
	return cmd
}

// moveNegativeNumbersAfterFlags moves the negative values of "dmt add" after "--", so that they are
// not parsed as flags. A negative number directly after a flag stays there as the flag's value.
func moveNegativeNumbersAfterFlags(args []string) []string {
	if len(args) == 0 || args[0] != "add" || slices.Contains(args, "--") {
		return args
	}
	isNegative := func(s string) bool {
		return len(s) > 1 && s[0] == '-' && (s[1] == '.' || '0' <= s[1] && s[1] <= '9')
	}
	kept, negative := []string{}, []string{"--"}
	for i, arg := range args {
		isFlagValue := i > 0 && strings.HasPrefix(args[i-1], "--") && !strings.Contains(args[i-1], "=")
		if isNegative(arg) && !isFlagValue {
			negative = append(negative, arg)
			continue
		}
		kept = append(kept, arg)
	}
	return append(kept, negative...)
}

func runAdd(ctx context.Context, s cli.Streams, a *addArgs) error {
	metric, at, err := a.parse(time.Now())
	if err != nil {
		return err
	}
	stdin := len(a.values) == 1 && a.values[0] == "-"
	var values []sketch.Number
	if !stdin {
		if values, err = parseValues(a.values); err != nil {
			return err
		}
	}
	c, err := a.OpenSender()
	if err != nil {
		return err
	}
	if err := a.WaitForMember(ctx, c.Client); err != nil {
		return a.WithAddresses(errors.Join(err, c.Close(ctx)))
	}
	var warn sync.Once
	// Ignore the cancellation of ctx, so that values already read are sent even after an interrupt.
	allowed, stop := c.UntilDenied(context.WithoutCancel(ctx), func(err error) {
		warn.Do(func() { cli.Notef(s.Err, "waiting for a new token in %s: %v", a.Token.File, err) })
	})
	defer stop()
	rec := c.Recorder(a.node, client.RecorderOptions{})
	h := rec.Metric(string(metric))
	var inputErr, flushErr error
	short := &shortRun{at: at, record: func(v sketch.Number, at time.Time) { addNumber(h, v, at) }, onLong: func() {}}
	if a.Timeout <= api.MaxRequestIDRetryTime {
		short.limit = maxShortRunValues
	}

	if stdin {
		s.In = cli.ClockCheckingReader(cli.ReaderUntil(allowed, s.In), rec)
		// Send the first values immediately, to detect a token without write permission early.
		short.onLong = func() { flushErr = startFlush(allowed, c.Client) }
		inputErr = addNumbersFromStdin(s, short.add)
	}
	for _, v := range values {
		short.add(v)
	}

	sent, sendErr := short.finish(func(at time.Time, ints []int64, floats []float64) error {
		ctx, cancel := context.WithTimeout(allowed, a.Timeout)
		defer cancel()
		return c.AddValuesAt(ctx, string(metric), a.node, at, ints, floats)
	})
	flushErr = errors.Join(flushErr, sendErr)

	ctx, cancel := a.CloseContext(allowed)
	defer cancel()
	err = c.Close(ctx)
	if denial := context.Cause(allowed); denial != nil {
		return errors.Join(cmp.Or(err, denial), flushErr)
	}
	if err != nil || flushErr != nil {
		return a.WithAddresses(errors.Join(err, flushErr, inputErr))
	}
	if err := a.printCount(s, sent+c.Stats().AckedValues, metric); err != nil {
		return err
	}
	return inputErr
}

// startFlush starts sending the recorded values, without waiting for the cluster. If the cluster
// has already rejected some values, startFlush returns that error. The caller must report it,
// because Close will not return it again.
func startFlush(ctx context.Context, c *client.Client) error {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	if lost, ok := errors.AsType[*client.RefusedError](c.Flush(ctx)); ok {
		return lost
	}
	return nil
}

// parse validates --node and returns the metric and the time of --at, which is zero if unset.
func (a *addArgs) parse(now time.Time) (window.Metric, time.Time, error) {
	metric, err := window.ParseMetric(a.metric)
	if err != nil {
		return "", time.Time{}, err
	}
	if err := window.CheckNode(a.node); err != nil {
		return "", time.Time{}, err
	}
	if a.at == "" {
		return metric, time.Time{}, nil
	}
	if err := a.ResolveTimes(now); err != nil {
		return "", time.Time{}, err
	}
	at, err := api.ReadAt(a.at, now, time.UTC)
	if err != nil {
		return "", time.Time{}, err
	}
	return metric, time.Unix(at.Unix(), 0), nil
}

func parseValues(texts []string) ([]sketch.Number, error) {
	values := make([]sketch.Number, len(texts))
	for i, text := range texts {
		v, err := sketch.ParseNumber(text)
		if err != nil {
			return nil, cli.Usagef("value %q: not a finite decimal number; nothing was ingested", text)
		}
		values[i] = v
	}
	return values, nil
}

// addNumber records v at time at, or at the current time if at is zero.
func addNumber(h *client.Handle, v sketch.Number, at time.Time) {
	i, isInt := v.Int64()
	switch {
	case isInt && at.IsZero():
		h.AddInt(i)
	case isInt:
		h.AddIntAt(at, i)
	case at.IsZero():
		_ = h.Add(v.Float64()) // Close reports the loss
	default:
		_ = h.AddAt(at, v.Float64()) // Close reports the loss
	}
}

// addNumbersFromStdin reads one number from each line of stdin and passes it to add.
func addNumbersFromStdin(s cli.Streams, add func(sketch.Number)) error {
	number, bad := 0, 0
	err := cli.EachLine(s.In, maxLine, func(line string, whole bool) {
		number++
		if line == "" && whole {
			return
		}
		v, err := sketch.ParseNumber(line)
		if err == nil && whole {
			add(v)
		}
		if err != nil || !whole {
			bad++
			cli.ReportInvalidLine(s.Err, bad, "line %d: %.40q: not a finite decimal number", number, line)
		}
	})
	if err != nil {
		return cli.Failuref("line %d: %w", number+1, err)
	}
	if bad > 0 {
		return cli.Failuref("skipped %d of %d lines", bad, number)
	}
	return nil
}

func (a *addArgs) printCount(s cli.Streams, n uint64, metric window.Metric) error {
	if a.Format == "table" {
		values := "values"
		if n == 1 {
			values = "value"
		}
		_, err := fmt.Fprintf(s.Out, "counted %d %s of %s on %s\n", n, values, cli.Printable(string(metric)), cli.Printable(a.node))
		return err
	}
	t := cli.Table{Header: []string{"count"}}
	t.Add(fmt.Sprint(n))
	return a.Write(s.Out, t, &dmtv1.AddValuesResponse{Count: n})
}
