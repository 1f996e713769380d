package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func newMembersCmd(s cli.Streams) *cobra.Command {
	a := &cli.RequestFlags{}
	cmd := &cobra.Command{
		Use:   "members",
		Short: "List the members of the cluster",
		Long: `Members lists the members as seen by the leader: their role, reachability, applied log
index, free disk space and clock skew from the median. Unknown values are shown as "-".
Without a leader, it shows the view of the member that responds.

A member that lost its disk and restarted under its old ID appears as unreachable; "dmt
status" explains the repair.

Alarms, and the number of further voter failures that the cluster tolerates, are printed
to stderr.`,
		Example: "  dmt members\n  dmt members -o csv",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runMembers(cmd.Context(), s, a) },
	}
	a.Flags(cmd)
	return cmd
}

func runMembers(ctx context.Context, s cli.Streams, a *cli.RequestFlags) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, answer := api.WithRawResponse(ctx)
		st, err := c.Status(ctx)
		if err != nil {
			return err
		}
		t := cli.Table{Header: []string{"id", "address", "role", "reachable", "applied_index", "free_disk", "clock_skew", "version"}}
		var messages []proto.Message
		for i, m := range st.Members {
			ifReachable := func(s string) string { return dashIfUnknown(&a.Output, s, m.Reachable) }
			t.Add(m.ID, m.Address, memberRole(m), yesNo(m.Reachable), ifReachable(strconv.FormatUint(m.AppliedIndex, 10)),
				dashIfUnknown(&a.Output, a.Bytes(m.FreeDiskBytes), m.Reachable && m.FreeDiskBytes >= 0), dashIfUnknown(&a.Output, fmt.Sprint(m.ClockSkew), m.Reachable && st.LeaderID != ""), ifReachable(m.Version))
			messages = append(messages, (*answer).(*dmtv1.StatusResponse).GetMembers()[i])
		}
		if err := a.WriteList(s.Out, t, "members", messages); err != nil {
			return err
		}
		for _, a := range st.AlarmDetails {
			cli.Notef(s.Err, "alarm %s: %s", a.Alarm, a.Text)
		}
		if st.FailuresTolerated >= 0 {
			cli.Notef(s.Err, "the cluster can lose %s", formatFailureTolerance(st.FailuresTolerated))
		}
		return nil
	})
}

// dashIfUnknown returns "-" for an unknown value in a table, and s otherwise. CSV needs no dash,
// because it has a column that shows whether the member was reachable.
func dashIfUnknown(o *cli.Output, s string, known bool) string {
	if o.Format == "table" && !known {
		return "-"
	}
	return s
}

func memberRole(m client.Member) string {
	switch {
	case m.Leader:
		return "leader"
	case m.Voter:
		return "voter"
	}
	return "learner" // a learner becomes a voter once it has caught up
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
