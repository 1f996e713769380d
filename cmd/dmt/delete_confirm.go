package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// confirmFlags holds the flags that control the prompt and the dry run of delete, quarantine and
// release.
type confirmFlags struct {
	yes    bool
	dryRun bool
}

func (c *confirmFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.yes, "yes", false, "skip the confirmation prompt")
	cmd.Flags().BoolVar(&c.dryRun, "dry-run", false, "show the selected nodes without changing anything")
}

// confirm asks the user whether to proceed with the operation d. It first lists the nodes that the
// --node patterns match. With --yes it returns true without asking. With --dry-run it prints the
// matches and returns false.
func (c *confirmFlags) confirm(ctx context.Context, s cli.Streams, a *cli.RequestFlags, d api.Deletion, prompt string) (bool, error) {
	switch {
	case c.dryRun:
		return false, showDryRun(ctx, s, a, d)
	case c.yes:
		return true, nil
	case len(d.Nodes) > 0:
		matches, err := matchNodes(ctx, a, d)
		refused, ok := errors.AsType[*client.RefusedError](err)
		// An old member cannot list the matching nodes but can still run the command, so only warn.
		// If the error names a field, a --node argument is ambiguous to that member, and the
		// command must fail.
		if ok && refused.Reason == api.ReasonMemberTooOld && refused.Field == "" {
			cli.Notef(s.Err, "warning: %s", refused.Message)
		} else if err != nil {
			return false, err
		}
		querycmd.NoteMatches(s.Err, "--node", slices.DeleteFunc(matches, window.NodeMatch.IsFoundName))
	}
	err := cli.Confirm(s, prompt)
	return err == nil, err
}

// canConfirm reports whether the command can get the user's consent. That needs a terminal, unless
// --yes or --dry-run is set.
func (c *confirmFlags) canConfirm(s cli.Streams) bool {
	return c.yes || c.dryRun || s.InTerminal && s.ErrTerminal
}

func matchNodes(ctx context.Context, a *cli.RequestFlags, d api.Deletion) (matches []window.NodeMatch, err error) {
	err = a.WithClient(ctx, func(ctx context.Context, c *client.Client) (err error) {
		matches, err = c.MatchNodes(ctx, toClientDeletion(d))
		return err
	})
	return matches, err
}

// showDryRun prints a table of the nodes that each --node argument matches.
func showDryRun(ctx context.Context, s cli.Streams, a *cli.RequestFlags, d api.Deletion) error {
	matches, err := matchNodes(ctx, a, d)
	if err != nil {
		return err
	}
	t := cli.Table{Header: []string{"node", "read_as", "matches", "names"}}
	for _, m := range matches {
		reading := "name"
		if m.Pattern {
			reading = "pattern"
		}
		t.Add(m.Text, reading, fmt.Sprint(m.Count), querycmd.MatchedNames(m))
		if m.AlsoName {
			querycmd.NoteMatches(s.Err, "--node", []window.NodeMatch{m})
		}
	}
	cli.Notef(s.Err, "dry run for %s: nothing was changed", describeSelection(d))
	return a.Write(s.Out, t, &dmtv1.MatchNodesResponse{Matches: api.NodeMatchesToProto(matches)})
}

// describeSelection formats the metric, nodes and span of d for a prompt.
func describeSelection(d api.Deletion) string {
	nodes := "every node"
	if len(d.Nodes) > 0 {
		nodes = cli.Printable(strings.Join(d.Nodes, ", "))
	}
	return fmt.Sprintf("%s on %s, %s", cli.Printable(string(d.Metric)), nodes, d.Span)
}
