package main

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

type exportArgs struct {
	cli.Connection
	question dmtv1.SketchesRequest
	save     string
}

func newExportCmd(s cli.Streams) *cobra.Command {
	a := &exportArgs{}
	cmd := &cobra.Command{
		Use:   "export METRIC",
		Short: "Write the sketches of a metric as JSON lines",
		Long: `Export writes what the cluster has stored of a metric, or of all that a selector
selects: a line for each metric, node and bucket, in the finest buckets that are still
kept. Each line has the bins for other programs, and the sketch for "dmt load", which
counts it in another cluster exactly as it was.

All lines are of one moment. Where the exit code is not 0, lines may be missing; a FILE
only appears when it is whole. Without data in the window the exit code is 3. Whoever
reads fewer than 1,000 lines a second for long is cut off.

docs/load.md describes a line.`,
		Example: `  dmt export latency_us --last 1h
  dmt export 'latency_us{*}' --save latency.jsonl
  dmt export latency_us --node 'web-*' --from 2026-11-23T10:00Z | gzip > web.jsonl.gz`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.question.Metric = args[0]
			return runExport(cmd.Context(), s, a)
		},
	}
	r := &a.question
	querycmd.WindowFlags(cmd, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	querycmd.OffsetFlags(cmd, &r.Exclude, &r.Offset)
	querycmd.AlignFlag(cmd, &r.Align, "outward", "strict")
	querycmd.FreshFlags(cmd, &r.Read, &r.MaxStaleness)
	cmd.Flags().StringVar(&a.save, "save", "", "write to this `file` instead of stdout")
	a.Connection.Flags(cmd)
	a.Slow(cmd)
	return cmd
}

func runExport(ctx context.Context, s cli.Streams, a *exportArgs) error {
	q, err := api.SketchesFromProto(&a.question, time.Now())
	if err != nil {
		return err
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, last := api.WithAnswer(ctx)
		var err error
		if a.save == "" || a.save == "-" {
			err = exportTo(ctx, s, s.Out, c, q)
		} else {
			err = writeWhole(a.save, func(f *os.File) error { return exportTo(ctx, s, f, c, q) })
		}
		if end, ok := (*last).(*dmtv1.SketchesResponse); ok {
			querycmd.WarnUnmatched(s.Err, api.NodeMatchesFromProto(end.GetUnmatched()))
		}
		if errors.Is(err, client.ErrNoData) {
			return querycmd.NoData(window.Answer{Metric: q.Metric, Asked: q.Span})
		}
		return err
	})
}

// writtenAtOnce is how many bytes of lines are collected, as many as a pipe holds: its reader
// works on them while the next are made.
const writtenAtOnce = 64 << 10

// exportTo writes the lines while they come.
func exportTo(ctx context.Context, s cli.Streams, to io.Writer, c *client.Client, q window.Query) error {
	progress := cli.ProgressLines{Streams: s}
	var lines []byte
	n := uint64(0)
	for part, err := range c.Sketches(ctx, q) {
		if err != nil {
			return err
		}
		for i := range part {
			p := &part[i]
			lines, err = datafile.AppendStored(lines, &datafile.Row{
				Unix: p.Start.Unix(), Node: p.Node,
				Stored: &datafile.Stored{Metric: string(p.Metric), Width: window.Width(p.Width / time.Second), Sketch: p.Sketch},
			})
			if err != nil {
				return err
			}
			if len(lines) < writtenAtOnce && i < len(part)-1 {
				continue
			}
			if _, err := to.Write(lines); err != nil {
				return err
			}
			lines = lines[:0]
		}
		n += uint64(len(part))
		progress.Say(string(q.Metric), cli.Grouped(n)+" sketches")
	}
	return nil
}
