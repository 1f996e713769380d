package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
)

func newMembersCmd(s cli.Streams) *cobra.Command {
	a := &cli.RequestFlags{}
	cmd := &cobra.Command{
		Use:   "members",
		Short: "List the members of the cluster",
		Long: `Members lists the members as seen by the leader: their role, reachability, applied log
index, free disk space and clock skew from the median. Unknown values are shown as "-".
If no leader responds, it shows the view of the member that was asked.

A member that lost its disk and restarted under its old ID appears as unreachable; "dmt
status" explains the repair.

Alarms, and the number of further voter failures that the cluster tolerates, are printed
to stderr.

On a gateway, it lists the members of each cluster, with the exit codes of "dmt status".`,
		Example: "  dmt members\n  dmt members -o csv",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runMembers(cmd.Context(), s, a) },
	}
	a.Flags(cmd)
	return cmd
}

func runMembers(ctx context.Context, s cli.Streams, a *cli.RequestFlags) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		st, err := clienthook.Of(c).Status(ctx)
		if err != nil {
			return err
		}
		if len(st.GetGateway().GetClusters()) > 0 {
			return writeGatewayMembers(s, &a.Output, st)
		}
		messages := lists.Map(st.GetMembers(), func(m *dmtv1.Member) proto.Message { return m })
		if err := a.WriteList(s.Out, membersTable(&a.Output, st), "members", messages); err != nil {
			return err
		}
		for _, a := range st.GetAlarmDetails() {
			cli.Notef(s.Err, "alarm %s: %s", a.GetAlarm(), a.GetText())
		}
		if st.FailuresTolerated != nil {
			cli.Notef(s.Err, "the cluster can lose %s", formatFailureTolerance(st))
		}
		return nil
	})
}

func membersTable(o *cli.Output, st *dmtv1.StatusResponse) cli.Table {
	t := cli.Table{Header: []string{"id", "address", "role", "reachable", "applied_index", "free_disk", "clock_skew", "version"}}
	// Only a leader measures the clock skew.
	hasLeader := slices.ContainsFunc(st.GetMembers(), func(m *dmtv1.Member) bool { return m.GetLeader() && m.GetReachable() })
	for _, m := range st.GetMembers() {
		ifReachable := func(s string) string { return dashIfUnknown(o, s, m.GetReachable()) }
		t.AddRow(cli.Text(m.GetId(), m.GetAddress(), memberRole(m), yesNo(m.GetReachable())).Numbers(ifReachable(strconv.FormatUint(m.GetAppliedIndex(), 10)),
			dashIfUnknown(o, o.Bytes(m.GetFreeDiskBytes()), m.GetReachable() && m.GetFreeDiskBytes() >= 0),
			dashIfUnknown(o, fmt.Sprint(clockSkew(m)), m.GetReachable() && hasLeader)).Text(ifReachable(m.GetVersion())))
	}
	return t
}

// writeGatewayMembers lists the members of each cluster of a gateway.
func writeGatewayMembers(s cli.Streams, o *cli.Output, st *dmtv1.StatusResponse) error {
	t := cli.Table{Header: append([]string{"cluster"}, membersTable(o, st).Header...)}
	for _, c := range st.GetGateway().GetClusters() {
		if c.GetError() != "" {
			cli.Notef(s.Err, "%s", c.GetError())
		}
		if c.GetStatus() == nil {
			continue
		}
		for _, row := range membersTable(o, c.GetStatus()).Rows {
			t.AddRow(append(cli.Text(c.GetName()), row...))
		}
		for _, a := range c.GetStatus().GetAlarmDetails() {
			cli.Notef(s.Err, "%s: alarm %s: %s", c.GetName(), a.GetAlarm(), a.GetText())
		}
	}
	return cmp.Or(o.Write(s.Out, t, st.GetGateway()), clusterFailure(st))
}

// dashIfUnknown returns "-" for an unknown value in a table, and s otherwise. CSV needs no dash,
// because it has a column that shows whether the member was reachable.
func dashIfUnknown(o *cli.Output, s string, known bool) string {
	if o.Format == "table" && !known {
		return "-"
	}
	return s
}

func clockSkew(m *dmtv1.Member) time.Duration {
	return time.Duration(m.GetClockSkewMs()) * time.Millisecond
}

func memberRole(m *dmtv1.Member) string {
	switch {
	case m.GetLeader():
		return "leader"
	case m.GetVoter():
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
