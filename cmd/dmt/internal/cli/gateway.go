package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

const partialFlag = "partial"

// PartialFlag declares --partial. The clusters that a gateway leaves out are collected in o, which marks
// the output with them. WithClient then ends the command with ExitPartial.
func (c *Connection) PartialFlag(cmd *cobra.Command, o *Output) {
	c.output = o
	cmd.Flags().BoolVar(&c.Partial, partialFlag, false,
		"on a gateway, leave out unavailable clusters instead of failing; the exit code is then 7")
}

// partialOutcome replaces the outcome of a command whose result is partial, since "no data" or a verdict
// describes only that part. Other errors are returned unchanged.
func (c *Connection) partialOutcome(err error) error {
	outcomes := []int{ExitOK, ExitNoData, ExitUndecided}
	if !c.Partial || len(c.output.MissingClusters) == 0 || !slices.Contains(outcomes, ExitCode(err)) && !errors.As(err, new(Failure)) {
		return err
	}
	text := "warning: the result is partial; missing clusters: " + strings.Join(c.output.MissingClusters, ", ")
	if err != nil {
		text += "; in the others: " + err.Error()
	}
	return ExitError{Code: ExitPartial, Err: errors.New(text)}
}

func (o *Output) addMissingClusters(names []string) {
	o.MissingClusters = slices.Compact(slices.Sorted(slices.Values(append(o.MissingClusters, names...))))
}

// markPartial returns t with the column missing_clusters, if it is the CSV of a partial result.
func (o *Output) markPartial(t Table) Table {
	if o.Format != "csv" || len(o.MissingClusters) == 0 || len(t.Header) == 0 {
		return t
	}
	marked := Table{Header: append(slices.Clip(t.Header), "missing_clusters")}
	for _, row := range t.Rows {
		marked.AddRow(slices.Concat(row, make(Row, len(t.Header)-len(row)), Text(strings.Join(o.MissingClusters, " "))))
	}
	return marked
}

// endOfJSONList returns the text that closes a list and the object around it.
func (o *Output) endOfJSONList() string {
	if len(o.MissingClusters) == 0 {
		return "]}\n"
	}
	names, err := json.Marshal(o.MissingClusters)
	Must(err)
	return `],"missing_clusters":` + string(names) + "}\n"
}

// Title returns the title for a picture of metric. The note of a partial result comes first, because a
// long title is truncated.
func (o *Output) Title(metric window.Metric) window.Metric {
	if len(o.MissingClusters) == 0 {
		return metric
	}
	return window.Metric(fmt.Sprintf("(partial, without %s) %s", strings.Join(o.MissingClusters, ", "), metric))
}

// NodeCount formats a count that may be a sum over clusters. A table marks such an upper bound. CSV keeps
// the plain number, and the first one causes a note on stderr.
func (o *Output) NodeCount(n int, upperBound bool) string {
	switch {
	case upperBound && o.Format == "table":
		return "≤" + strconv.Itoa(n)
	case upperBound && o.Format == "csv" && o.noteUpperBounds != nil:
		o.noteUpperBounds()
	}
	return strconv.Itoa(n)
}

// IsGateway reports whether the last WaitForMember reached a gateway.
func (c *Connection) IsGateway() bool { return c.isGateway }

// refuseChange returns a gateway's refusal if the command would change a cluster. The gateway refuses the
// change itself too, but only after the command's preparatory requests and its prompt.
func (c *Connection) refuseChange(ctx context.Context, cl *client.Client) error {
	if !c.IsGateway() || c.AcceptsGateway || commandKind(c.cmd, c.cmd.Flags().Args()) != Changes {
		return nil
	}
	commands, err := CommandPerCluster(ctx, cl, func(cluster string) string {
		args := c.cmd.Flags().Args()
		if c.cmd.Name() == "backup" && len(args) == 1 && args[0] != "-" { // with one name, each backup would replace the previous one
			ext := filepath.Ext(args[0])
			args = []string{strings.TrimSuffix(args[0], ext) + "-" + cluster + ext}
		}
		return commandWithoutAddr(c.cmd, args)
	})
	if err != nil {
		return err
	}
	return &client.RefusedError{Message: "a gateway does not administer its clusters; run the command on each cluster concerned:" + commands}
}

// commandWithoutAddr returns the command line of cmd with args for a shell, without --addr. It must keep all other
// flags: without --node or --dry-run, a pasted command would delete more than was meant.
func commandWithoutAddr(cmd *cobra.Command, args []string) string {
	flags := GivenFlags(cmd, func(name string) bool { return name != "addr" && name != "json" }) // --json has set --output
	return shell.Join(slices.Concat(strings.Fields(cmd.CommandPath()), args, flags)...)
}

// connectionFlags choose the cluster or the credentials. Help lists them in this order.
var connectionFlags = []string{"addr", "token-file", "ca", "cert", "key"}

// IsConnectionFlag reports whether a flag chooses the cluster or the credentials.
func IsConnectionFlag(name string) bool { return slices.Contains(connectionFlags, name) }

// GivenFlags returns the flags on the command line of cmd whose names meet a condition, as arguments.
func GivenFlags(cmd *cobra.Command, includes func(name string) bool) (words []string) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if kind, _ := flagSource(f); kind != "flag" || !includes(f.Name) {
			return
		}
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		for _, value := range values {
			if value == f.NoOptDefVal && value != "" {
				words = append(words, "--"+f.Name)
			} else {
				words = append(words, "--"+f.Name+"="+value)
			}
		}
	})
	return words
}

// CommandPerCluster returns one line for each cluster of the gateway, with its command and --addr. Each
// line starts with a line break.
func CommandPerCluster(ctx context.Context, gateway *client.Client, command func(cluster string) string) (string, error) {
	status, err := gateway.Status(ctx)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	for _, cluster := range status.Clusters {
		fmt.Fprintf(&b, "\n  %s --addr %s  # %s", command(cluster.Name), shell.Quote(strings.Join(cluster.Addresses, ",")), cluster.Name)
	}
	return b.String(), nil
}

// CheckNotGateway returns the refusal of a gateway, for a command that prompts before it connects. It leaves
// all other failures to the request that follows the prompt.
func (c *Connection) CheckNotGateway(ctx context.Context) error {
	probe := *c
	probe.Timeout = min(c.Timeout, diagnoseTimeout)
	err := probe.WithClient(ctx, func(context.Context, *client.Client) error { return nil })
	c.Token = probe.Token // a pipe can be read only once
	if probe.IsGateway() {
		return err
	}
	return nil
}

// unavailableClusters returns the names of the clusters that have made a gateway fail with err, or "".
func unavailableClusters(err error) string {
	if d, _ := api.FromError(err); d.GetReason() == api.ReasonClusterUnavailable {
		return cmp.Or(d.GetLimit(), "a cluster")
	}
	return ""
}

// unavailableClusterAdvice returns the next step after a gateway has failed with err.
func unavailableClusterAdvice(cmd *cobra.Command, err error) string {
	advice := fmt.Sprintf(`The gateway is running, but cannot use %s; "dmt status" shows each cluster.`, unavailableClusters(err))
	if f := cmd.Flags().Lookup(partialFlag); f != nil && !f.Changed {
		advice += " With --partial, the other clusters answer."
	}
	return advice
}
