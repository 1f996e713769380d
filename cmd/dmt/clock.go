package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
)

type clockArgs struct {
	cli.RequestFlags
}

func newClockCmd(s cli.Streams) *cobra.Command {
	a := &clockArgs{}
	cmd := &cobra.Command{
		Use:   "clock",
		Short: "Show or correct the cluster's log clock",
		Long: `Clock shows the log clock and the wall clock of each member. The log clock drives
rollups and retention, and decides which timestamps are too far in the future. It
follows the median wall clock of a quorum and never moves backwards on its own.

If the log clock jumps by more than an hour, expiry is suspended. This happens after a
long outage, or when most members have a wrong clock. Expiry resumes after "dmt clock
accept", or after a day in which most writes came from senders with the new time. Use
"dmt clock set" to reset a log clock that has run ahead.`,
		Example: "  dmt clock\n  dmt clock --json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.run(cmd.Context(), s, func(ctx context.Context, c *client.Client) (*dmtv1.ClockResponse, error) {
				return clienthook.Of(c).Call(ctx, clienthook.RPC.Clock, &dmtv1.ClockRequest{})
			})
		},
	}
	a.Flags(cmd)
	cmd.AddCommand(cli.SetKind(cli.Changes, newClockAcceptCmd(s), newClockSetCmd(s))...)
	return cmd
}

func newClockSetCmd(s cli.Streams) *cobra.Command {
	a := &clockArgs{}
	var timeText string
	cmd := &cobra.Command{
		Use:   "set TIME",
		Short: "Reset a log clock that has run ahead",
		Long: `Set moves the log clock back to TIME: "now", an RFC 3339 time, Unix seconds or an age.
Use it when the log clock has followed wrong member clocks into the future. It would
otherwise stand still until real time catches up.

Correct the members' clocks first: TIME must be within ten minutes of them. No value is
lost or counted twice, but data that has already expired is not restored. A jump of
more than an hour expires nothing until it is accepted.

If the clock was ahead by more than the age of a retention rule, the present may have
expired for its names. They reject current values until that time has passed, which the
alarm cutoff_ahead names.`,
		Example: "  dmt clock set now\n  dmt clock set 2026-11-23T10:00Z",
		Args:    cli.ExactArgs("TIME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			timeText = args[0]
			now := time.Now()
			if err := a.ResolveTimes(now); err != nil {
				return err
			}
			unix, err := timetext.Parse(timeText, now)
			if err != nil {
				return cli.UsageError{Err: err}
			}
			return a.run(cmd.Context(), s, func(ctx context.Context, c *client.Client) (*dmtv1.ClockResponse, error) {
				return clienthook.Of(c).SetClock(ctx, time.Unix(unix, 0))
			})
		},
	}
	a.TimeArg(cmd, &timeText, "TIME")
	a.Flags(cmd)
	return cmd
}

func (a *clockArgs) run(ctx context.Context, s cli.Streams, do func(context.Context, *client.Client) (*dmtv1.ClockResponse, error)) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		clock, err := do(ctx, c)
		if err != nil {
			return err
		}
		t := a.clockTable(clock)
		if a.Format == "table" {
			return t.WriteFields(s)
		}
		return a.Write(s.Out, t, clock)
	})
}

// clockTable returns a table with the log clock, the expiry state and each member's wall clock.
func (a *clockArgs) clockTable(c *dmtv1.ClockResponse) cli.Table {
	logClock, membersClock := api.TimeOrZero(c.GetClock()), api.TimeOrZero(c.GetMembersClock())
	t := cli.Table{Header: []string{"field", "value"}}
	t.Add("log clock", a.Time(logClock.Unix()))
	members := "unknown: no quorum of members answers"
	if !membersClock.IsZero() {
		members = fmt.Sprintf("%s, %v from the log clock", a.Time(membersClock.Unix()), membersClock.Sub(logClock).Round(time.Millisecond))
	}
	t.Add("members' clock", members)
	expiry := "goes by the log clock"
	if c.GetHeld() {
		expiry = fmt.Sprintf(`held at %s since the log clock jumped; see "dmt clock --help"`, a.Time(api.TimeOrZero(c.GetExpiryClock()).Unix()))
	}
	t.Add("expiry", expiry)
	for _, m := range c.GetMembers() {
		wall := "does not answer"
		switch {
		case m.GetReachable() && membersClock.IsZero():
			wall = "unknown"
		case m.GetReachable():
			at := membersClock.Add(clockSkew(m))
			wall = fmt.Sprintf("%s, %v from the log clock", a.Time(at.Unix()), at.Sub(logClock).Round(time.Millisecond))
		}
		t.Add(m.GetId(), wall)
	}
	return t
}
