package main

import (
	"context"
	"io"
	"iter"
	"strconv"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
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
range of each. A selector such as 'latency_us{*}' sums them over its label sets.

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
		ctx, last := api.WithRawResponse(ctx)
		parts := c.NodesStream(ctx, string(metric), read)
		if a.Partial && a.Format == "csv" {
			parts = joinParts(parts) // every row names the missing clusters, but the stream has them at its end
		}
		out := cli.NewAsyncWriter(s.Out)
		found, err := a.writeNodes(out, parts)
		if werr := out.Close(); werr != nil {
			return werr
		}
		if end, ok := (*last).(*dmtv1.NodesResponse); ok {
			querycmd.WarnSenders(s.Err, api.StringsFromProto(end.GetWarnings()))
		}
		if err == nil && !found {
			return cli.NoDataError("no data for " + string(metric))
		}
		return err
	})
}

// joinParts reads a whole node list, and yields it as one part.
func joinParts(parts iter.Seq2[[]client.NodeInfo, error]) iter.Seq2[[]client.NodeInfo, error] {
	return func(yield func([]client.NodeInfo, error) bool) {
		var all []client.NodeInfo
		for infos, err := range parts {
			if err != nil {
				yield(nil, err)
				return
			}
			all = append(all, infos...)
		}
		yield(all, nil)
	}
}

// writeNodes streams the node list and reports whether it had any nodes. After an error the output
// is left unterminated, so that it does not look complete.
func (a *nodesArgs) writeNodes(to io.Writer, parts iter.Seq2[[]client.NodeInfo, error]) (found bool, err error) {
	w := cli.PartWriter{Output: &a.Output, To: to, Name: "nodes"}
	for infos, err := range parts {
		if err != nil {
			return found, err
		}
		found = found || len(infos) > 0
		if err := a.writePart(&w, infos); err != nil {
			return found, err
		}
	}
	return found, w.Flush()
}

func (a *nodesArgs) writePart(w *cli.PartWriter, infos []client.NodeInfo) error {
	t := cli.Table{Header: []string{"node", "count", "buckets", "first", "last"}}
	for _, n := range infos {
		if a.Format != "json" {
			t.Add(n.Node, strconv.FormatUint(n.Count, 10), strconv.FormatUint(n.Buckets, 10), a.Time(n.First.Unix()), a.Time(n.Last.Unix()))
			continue
		}
		err := w.JSON(&dmtv1.NodeInfo{
			Node: n.Node, Count: n.Count, Buckets: n.Buckets,
			First: timestamppb.New(n.First), Last: timestamppb.New(n.Last),
		})
		if err != nil {
			return err
		}
	}
	if a.Format == "json" {
		return nil
	}
	return w.Rows(t)
}
