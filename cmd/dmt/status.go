package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
)

func newStatusCmd(s cli.Streams) *cobra.Command {
	a := &cli.Asker{}
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show how the cluster is",
		Long: `Status shows the cluster as the member that answers sees it: its leader, how far
the log is applied, what is kept how long, how many more members may fail, and
what an operator should look at. Of several members at --addr the first answers, or
another where that one knows no leader. Without a leader the exit code is 4.

Alarms, and what they are about:
  unreachable      a voter does not answer
  wrong_directory  a voter runs on another data directory than the one that has
                   its vote: its disk was lost, or it was started on the wrong one
  round_trip       a voter is further away than the members were started for:
                   leaders may not last, see "dmt serve --max-round-trip"
  certificate      a member needs new certificate or secret files, or accepts plain text
  expiry           a token, certificate or CA expires soon, or has expired
  behind           a voter has not applied what was committed 30 s ago
  no_leader        nobody leads: nothing is counted or answered
  disk_full        a voter is short of disk and gets no values, or fewer than a quorum
                   have room and values are refused
  disk_stalled     an append to the log of a member hangs
  clock_skew       a clock is more than a minute off the median of the members
  clock_held       the log clock has jumped, see "dmt clock"
  members_differ   members hold different log entries or values
  damaged_records  found by "dmt verify"
  acknowledged_missing
                   batches that were acknowledged are not there
  old_member       a member cannot read what the others would write
  needs_upgrade    a member needs a snapshot that it is too old to read: it stores
                   nothing until it is upgraded
  removed          this member was removed from the cluster, and stops
  limit            the cluster remembers nearly as many producers, metrics, nodes or
                   series as it may: new ones are refused at the limit`,
		Example: "  dmt status\n  dmt status --json",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runStatus(cmd.Context(), s, a) },
	}
	a.Flags(cmd)
	return cmd
}

func runStatus(ctx context.Context, s cli.Streams, a *cli.Asker) error {
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, answer := api.WithAnswer(ctx)
		st, err := c.Status(ctx)
		if err != nil {
			return err
		}
		fields := statusTable(&a.Output, st)
		if a.Format == "table" {
			err = fields.WriteFields(s)
		} else {
			err = a.Write(s.Out, fields, *answer)
		}
		if err == nil && st.LeaderID == "" {
			return errNoLeader
		}
		return err
	})
}

// errNoLeader is what a status without a leader ends with. Its alarms say what to do.
var errNoLeader = cli.Outcome{Code: cli.ExitUnavailable, Err: fmt.Errorf("%w: no leader", client.ErrUnavailable)}

// statusTable has one row per fact.
func statusTable(o *cli.Output, st *client.Status) cli.Table {
	t := cli.Table{Header: []string{"field", "value"}}
	t.Add("cluster", cmp.Or(st.ClusterID, "none"))
	if st.History != "" {
		t.Add("history", st.History)
	}
	t.Add("member", fmt.Sprintf("%s at %s, version %s", st.ID, st.Address, st.Version))
	leader := "none"
	if st.LeaderID != "" {
		leader = fmt.Sprintf("%s at %s, term %d", st.LeaderID, st.LeaderAddress, st.Term)
	}
	t.Add("leader", leader)
	up, voters := 0, 0
	for _, m := range st.Members {
		if m.Reachable {
			up++
		}
		if m.Voter {
			voters++
		}
	}
	t.Add("members", fmt.Sprintf("%d, %d of them voters, %d reachable", len(st.Members), voters, up))
	t.Add("can lose", canLose(st.FailuresTolerated))
	t.Add("applied", fmt.Sprintf("%d of %d committed log entries", st.AppliedIndex, st.CommitIndex))
	clock := "none"
	if st.Clock.Unix() > 0 {
		clock = o.Time(st.Clock.Unix())
	}
	t.Add("clock", clock)
	if !st.CertificateEnds.IsZero() {
		t.Add("certificate", fmt.Sprintf("of this member, until %s", o.Time(st.CertificateEnds.Unix())))
	}
	t.Add("precision", fmt.Sprint(st.Precision))
	t.Add("format", fmt.Sprint(st.ClusterFormat))
	t.Add("data", fmt.Sprintf("%s on disk, %s in memory", cli.Size(st.DataBytes), cli.Size(st.HeadBytes)))
	for _, tier := range st.Tiers {
		t.Add("tier "+tier.Width, fmt.Sprintf("nodes %s, fleet %s", cmp.Or(tier.KeepNode, "forever"), cmp.Or(tier.KeepFleet, "forever")))
	}
	if st.Quarantines > 0 {
		t.Add("quarantines", fmt.Sprintf("%d in force, see \"dmt quarantine\"", st.Quarantines))
	}
	for _, h := range st.LogHolds {
		t.Add("log held", fmt.Sprintf("%s for %s, which needs a snapshot beyond %s", cli.Size(h.Bytes), h.Member, cli.Size(h.LimitBytes)))
	}
	for _, h := range st.HeldBack {
		t.Add("held back", fmt.Sprintf("%s, until %s can read it", h.Entry, strings.Join(h.Members, ", ")))
	}
	for _, l := range st.Limits {
		most := "no limit"
		if l.Limit > 0 {
			most = fmt.Sprintf("at most %s", cli.Grouped(l.Limit))
		}
		t.Add(l.Name, fmt.Sprintf("%s, %s", cli.Grouped(l.Used), most))
	}
	t.Add("alarms", cmp.Or(strings.Join(st.Alarms, ", "), "none"))
	for _, a := range st.AlarmDetails {
		t.Add(a.Alarm, a.Text)
	}
	for _, w := range st.Warnings {
		t.Add("warning", w)
	}
	return t
}

// canLose says how many more voters may fail while the cluster goes on.
func canLose(n int) string {
	switch n {
	case -1:
		return "-"
	case 0:
		return "no voter: the next one that fails stops it"
	case 1:
		return "1 more voter"
	}
	return fmt.Sprintf("%d more voters", n)
}
