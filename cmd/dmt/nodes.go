package main

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

type nodesArgs struct {
	cli.RequestFlags
	metric    string
	readLevel string
}

func newNodesCmd(s cli.Streams) *cobra.Command {
	a := &nodesArgs{}
	cmd := &cobra.Command{
		Use:   "nodes METRIC",
		Short: "List the nodes that reported a metric",
		Long: `Nodes lists the nodes that reported a metric, with the number of values and the time
range of each, summed over the selected label sets.

The list is streamed. If the exit code is not 0, it may be incomplete.`,
		Example:    "  dmt nodes latency_us\n  dmt nodes latency_us -o csv",
		SuggestFor: []string{"instances", "targets"},
		Args:       cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.metric = args[0]
			return runNodes(cmd.Context(), s, a)
		},
	}
	querycmd.ReadFlag(cmd, &a.readLevel)
	a.RequestFlags.Flags(cmd)
	a.AllowLongResponses(cmd)
	a.PartialFlag(cmd, &a.Output)
	return cmd
}

func runNodes(ctx context.Context, s cli.Streams, a *nodesArgs) error {
	metric, err := api.CanonicalSelector(a.metric)
	if err != nil {
		return err
	}
	read, err := window.ParseRead(a.readLevel)
	if err != nil {
		return err
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		out := cli.NewAsyncWriter(s.Out)
		found, err := a.writeNodes(ctx, out, c, metric, read)
		if werr := out.Close(); werr != nil {
			return werr
		}
		if err == nil && !found {
			return cli.NoDataError("no data for " + string(metric))
		}
		return err
	})
}

// writeNodes streams the node list, and reports whether it had any nodes. After an error the output
// is left unterminated, so that it does not look complete.
func (a *nodesArgs) writeNodes(ctx context.Context, to io.Writer, c *client.Client, metric window.Metric, read window.Read) (found bool, err error) {
	w := cli.PartWriter{Output: &a.Output, To: to, Name: "nodes"}
	isHeld := a.Partial && a.Format == "csv" // every row names the missing clusters, but the stream has them at its end

	var held []*dmtv1.NodeInfo
	var writeErr error
	_, err = clienthook.Of(c).NodesStream(ctx, string(metric), read, func(part []*dmtv1.NodeInfo) bool {
		found = found || len(part) > 0
		if isHeld {
			held = append(held, part...)
		} else {
			writeErr = a.writePart(&w, part)
		}
		return writeErr == nil
	})
	if err == nil && isHeld {
		writeErr = a.writePart(&w, held)
	}
	if err := cmp.Or(err, writeErr); err != nil {
		return found, err
	}
	return found, w.Flush()
}

func (a *nodesArgs) writePart(w *cli.PartWriter, infos []*dmtv1.NodeInfo) error {
	t := cli.Table{Header: []string{"node", "count", "buckets", "first", "last"}}
	for _, n := range infos {
		if a.Format != "json" {
			t.Add(n.GetNode(), fmt.Sprint(n.GetCount()), fmt.Sprint(n.GetBuckets()), a.Time(n.GetFirst().GetSeconds()), a.Time(n.GetLast().GetSeconds()))
		} else if err := w.JSON(n); err != nil {
			return err
		}
	}
	if a.Format == "json" {
		return nil
	}
	return w.Rows(t)
}
