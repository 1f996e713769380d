package main

import (
	"context"
	"errors"
	"io"
	"iter"
	"os"
	"slices"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

type exportArgs struct {
	cli.Connection
	stall    cli.StallLimit
	request  dmtv1.SketchesRequest
	savePath string
	withBins bool
	output   cli.Output // reads times, and formats them for notes
	period   cli.Period
}

func newExportCmd(s cli.Streams) *cobra.Command {
	a := &exportArgs{}
	cmd := &cobra.Command{
		Use:   "export METRIC",
		Short: "Export a metric's sketches as JSON lines",
		Long: `Export writes the stored sketches of a metric, or of all metrics that match a selector.
It writes one JSON line per metric, node and bucket, at the finest resolution still
retained. Each line has the count, the minimum, the maximum and the encoded sketch, which
"dmt load" imports into another cluster. Other programs need --bins to read the
distribution, which makes the output many times larger.

An export has only the buckets of single nodes, which are widened and expire sooner than
those of the fleet. It is refused if only the fleet's buckets hold some of the selected
values. To move a cluster with all its detail, use "dmt backup".

The export is a consistent snapshot. If the exit code is not 0, lines may be missing:
the --save file appears only once it is complete, and partial output on stdout ends with
a line {"error":...}, which "dmt load" rejects. The exit code is 3 if the window has no
data.

The export is aborted if the transfer stops for 30 seconds, as it does behind a very slow
pipe, if no line is written for --stall-timeout, or if the snapshot's
old pages take half of the member's free disk above its reserve.

docs/load.md describes the line format.`,
		Example: `  dmt export latency_us --last 1h --bins
  dmt export latency_us --save latency.jsonl
  dmt export latency_us --node 'web-*' --from 2026-11-23T10:00Z | gzip > web.jsonl.gz`,
		Args: cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return runExport(cmd.Context(), s, a)
		},
	}
	r := &a.request
	querycmd.WindowFlags(cmd, &a.output.Times, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	a.output.PeriodVar(cmd, &r.Period)
	querycmd.OffsetFlags(cmd, &r.Exclude, &r.Offset)
	querycmd.AlignFlag(cmd, &r.Align, "outward", "strict")
	querycmd.FreshFlags(cmd, &r.Read, &r.MaxStaleness)
	cmd.Flags().StringVar(&a.savePath, "save", "", "write to this `file` instead of stdout; it replaces only an earlier export")
	cmd.Flags().BoolVar(&a.withBins, "bins", false, "list every bin of each sketch as text too")
	a.Connection.Flags(cmd)
	a.RemoveDefaultTimeout(cmd)
	a.stall.Flags(cmd)
	return cmd
}

func runExport(ctx context.Context, s cli.Streams, a *exportArgs) (err error) {
	now := time.Now()
	if a.period, err = a.output.ReplacePeriod(now, a.request.Offset); err != nil {
		return err
	}
	q, err := api.SketchesFromProto(&a.request, now)
	if err != nil {
		return err
	}
	q.DateOffsets = a.output.DateOffsets()
	return a.stall.Run(ctx, s, func(ctx context.Context, op *cli.Operation) error { return exportQuery(ctx, s, op, a, q) })
}

func exportQuery(ctx context.Context, s cli.Streams, op *cli.Operation, a *exportArgs, q window.Query) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		var covered window.Span
		hasWideBuckets := false // that local midnight would split
		var end *dmtv1.SketchesResponse
		parts := func(yield func([]clienthook.StoredSketch, error) bool) {
			var err error
			end, err = clienthook.Of(c).Sketches(ctx, q, func(part []clienthook.StoredSketch) bool {
				for _, p := range part {
					covered = spanset.Enclosing(covered, window.Between(p.Start, p.Start.Add(p.Width)))
					splits := func(offset int32) bool { return time.Duration(offset)*time.Second%p.Width != 0 }
					hasWideBuckets = hasWideBuckets || slices.ContainsFunc(q.DateOffsets, splits)
				}
				return yield(part, nil)
			})
			if err != nil {
				yield(nil, err)
			}
		}

		var err error
		if a.savePath == "" || a.savePath == fileops.Stream {
			err = a.writeLines(op, s.Out, parts)
		} else {
			file := fileops.Output{Path: a.savePath, Kind: "an export", IsKind: datafile.IsExport}
			err = cli.WriteFile(file, func(f *os.File) error { return a.writeLines(op, f, parts) })
		}
		if err == nil || errors.Is(err, client.ErrNoData) {
			a.output.NotePeriod(s.Err, a.period, window.Span{})
		}
		if err == nil && hasWideBuckets {
			cli.Notef(s.Err, "days are UTC days where the retained buckets are too wide for local ones; the exported buckets span %v", covered)
		}

		querycmd.WarnUnmatched(s.Err, api.NodeMatchesFromProto(end.GetUnmatched()))
		querycmd.WarnSenders(s.Err, api.StringsFromProto(end.GetWarnings()))
		if errors.Is(err, client.ErrNoData) {
			return querycmd.NoData(window.Answer{Metric: q.Metric, Asked: q.Span, ExpiredBefore: end.GetExpiredBefore().GetSeconds()}, err)
		}
		if connect.IsWireError(err) && connect.CodeOf(err) == connect.CodeDeadlineExceeded {
			// The member has aborted the export and said why. The advice for an unreachable one would mislead.
			return cli.ExitError{Code: cli.ExitCode(err), Err: err}
		}
		return err
	})
}

// exportBufferBytes is the amount of output buffered per write. It equals the capacity of a pipe,
// so the reader can process one chunk while the next is encoded.
const exportBufferBytes = 64 << 10

// writeLines writes the parts of an export as JSON lines.
func (a *exportArgs) writeLines(op *cli.Operation, to io.Writer, parts iter.Seq2[[]clienthook.StoredSketch, error]) error {
	var lines []byte
	n := uint64(0)
	for part, err := range parts {
		if err != nil {
			// A pipe loses the exit code, and the lines so far would pass for a whole export.
			if n > 0 {
				_, _ = to.Write(datafile.AppendExportError(nil, err)) // err is the first failure
			}
			return err
		}
		for i := range part {
			p := &part[i]
			lines, err = datafile.AppendExported(lines, &datafile.Row{
				Unix: p.Start.Unix(), Node: p.Node,
				Exported: &datafile.Exported{Metric: string(p.Metric), Width: window.Width(p.Width / time.Second), Sketch: p.Sketch},
			}, a.withBins)
			if err != nil {
				return err
			}
			if len(lines) < exportBufferBytes && i < len(part)-1 {
				continue
			}
			if _, err := to.Write(lines); err != nil {
				return err
			}
			lines = lines[:0]
		}
		n += uint64(len(part))
		op.Report(a.request.Metric, cli.WithThousands(n)+" sketches")
	}
	return nil
}
