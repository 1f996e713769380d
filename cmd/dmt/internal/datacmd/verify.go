package datacmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

type verifyArgs struct {
	cli.RequestFlags
	stall cli.StallLimit
	dir   string
}

// NewVerify returns the command "dmt verify".
func NewVerify(s cli.Streams) *cobra.Command {
	a := &verifyArgs{}
	a.AcceptsGateway = true
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Check that all members have identical, uncorrupted data",
		Long: `Verify appends an entry to the log. Every member hashes its data as of that entry, and
then verifies all checksums in its state file. Verify waits for all members and compares
the hashes. Queries and writes continue in the meantime.

If a member differs from the majority or has corrupt records, verify reports it and
exits with code 1. "dmt status" shows an alarm until a later verify finds the member
intact or removed. If a member does not respond for 5 seconds, or makes no progress for
--stall-timeout, it is reported as not verified and the exit code is 4. While it checks its
pages, before the first record, that limit is at least 30 minutes.

A member that differs may have the only copy of some values. Stop it, and run "dmt
salvage DIR" first. If the majority is intact, then run "dmt remove ID", and restart the
member with an empty directory and --join. It copies all data from the others. Keep the
old directory unless the salvage exits with 0.

With --dir, verify checks the directory of a stopped member instead: every page, record
and log entry, and the consistency checks that "dmt serve" runs at startup.

On a gateway, verify lists the series that were live in several clusters in the last five
minutes, and so may be counted twice. The exit code is 1 if there are any.`,
		Example: "  dmt verify\n  dmt verify --json\n  dmt verify --dir dmt-data",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if a.dir == "" && !cmd.Flags().Changed("stall-timeout") {
				a.stall.Timeout = verifyStallTimeout
			}
			return runVerify(cmd.Context(), s, a)
		},
	}
	a.RequestFlags.Flags(cmd)
	a.RemoveDefaultTimeout(cmd)
	a.stall.Flags(cmd)
	stallFlag := cmd.Flags().Lookup("stall-timeout")
	stallFlag.DefValue = ""
	stallFlag.Usage += " (default: 30s for a running member, 30m with --dir)"
	cmd.Flags().StringVar(&a.dir, "dir", "", "check this data `directory` of a stopped member")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runVerify(ctx context.Context, s cli.Streams, a *verifyArgs) error {
	if a.dir != "" {
		return verifyDir(ctx, s, a)
	}
	if err := a.stall.Validate(); err != nil {
		return err
	}

	var v *dmtv1.VerificationResponse
	err := a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		begin, cancel := context.WithTimeout(ctx, cli.RequestTimeout)
		defer cancel()
		if a.IsGateway() {
			return verifyGateway(begin, s, a, c)
		}
		id, index, err := c.Verify(begin)
		if err != nil {
			return err
		}
		cli.Notef(s.Err, "comparing at log entry %d", index)
		v, err = awaitVerification(ctx, s, c, id, a.stall.Timeout)
		return err
	})
	if err != nil || a.IsGateway() {
		return err
	}
	if err := a.Write(s.Out, verificationTable(&a.Output, v), v); err != nil {
		return err
	}
	return verificationError(v)
}

// verifyGateway lists the series that are live in several clusters of a gateway.
func verifyGateway(ctx context.Context, s cli.Streams, a *verifyArgs, c *client.Client) error {
	commands, err := cli.CommandPerCluster(ctx, c, func(string) string { return "dmt verify" })
	if err != nil {
		return err
	}
	shared, err := clienthook.Of(c).Call(ctx, clienthook.RPC.SharedSeries, &dmtv1.SharedSeriesRequest{})
	if err != nil {
		return err
	}
	t := cli.Table{Header: []string{"metric", "node", "clusters"}}
	for _, series := range shared.GetSeries() {
		t.Add(series.GetMetric(), series.GetNode(), strings.Join(series.GetClusters(), " "))
	}
	if err := a.Write(s.Out, t, shared); err != nil {
		return err
	}
	cli.Notef(s.Err, "a gateway verifies no checksums; for those, run:%s", commands)
	count, since := fmt.Sprint(len(shared.GetSeries())), a.Time(api.TimeOrZero(shared.GetSince()).Unix())
	if len(shared.GetSeries()) == 0 {
		cli.Notef(s.Err, "no series has been live in several clusters since %s", since)
		return nil
	}
	if shared.GetTruncated() {
		count = "more than " + count
	}
	return cli.Failuref("%s series live in several clusters since %s, and possibly counted twice; send each to one cluster", count, since)
}

const (
	// verifyPollInterval is the interval between requests for the members' progress.
	verifyPollInterval = 250 * time.Millisecond

	// verifySilentTimeout is how long to wait for an unresponsive member. verifyStallTimeout is how
	// long to wait by default for a member that responds but makes no progress, for example because
	// its disk hangs or it receives no log entries.
	verifySilentTimeout = 5 * time.Second
	verifyStallTimeout  = 30 * time.Second
)

// awaitVerification polls until all members have finished or timed out, and prints their progress
// to stderr. If ctx ends first, it returns the partial result.
func awaitVerification(
	ctx context.Context, s cli.Streams, c *client.Client, id string, stallTimeout time.Duration,
) (*dmtv1.VerificationResponse, error) {
	tick := time.NewTicker(verifyPollInterval)
	defer tick.Stop()
	lines := cli.ProgressLines{Streams: s}
	seen := make(map[string]*memberVerifyProgress) // keyed by member ID
	var last *dmtv1.VerificationResponse
	for {
		pollCtx, cancel := context.WithTimeout(ctx, cli.RequestTimeout)
		v, err := clienthook.Of(c).Call(pollCtx, clienthook.RPC.Verification, &dmtv1.VerificationRequest{Id: id})
		cancel()
		if err != nil && last == nil {
			return nil, err
		}
		if err != nil {
			return abandonUnfinishedMembers(last, err.Error()), nil
		}
		last = v
		pending := false
		for _, m := range v.Members {
			lines.Update(m.Id, formatVerifyProgress(m))
			if seen[m.Id] == nil {
				seen[m.Id] = &memberVerifyProgress{stallTimeout: stallTimeout, lastResponseAt: time.Now(), lastProgressAt: time.Now()}
			}
			pending = seen[m.Id].update(m) || pending
		}
		if !pending {
			stall := progress.StallError{Limit: stallTimeout}
			return abandonUnfinishedMembers(v, stall.Error()), nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return abandonUnfinishedMembers(v, context.Cause(ctx).Error()), nil
		}
	}
}

// memberVerifyProgress records a member's verification progress, and when it last responded and
// advanced.
type memberVerifyProgress struct {
	stallTimeout                   time.Duration
	workDone                       uint64
	lastResponseAt, lastProgressAt time.Time
}

// update records a member's latest report and reports whether to keep waiting for the member.
func (s *memberVerifyProgress) update(m *dmtv1.MemberVerification) bool {
	if m.Phase == "silent" {
		return time.Since(s.lastResponseAt) < verifySilentTimeout
	}
	s.lastResponseAt = time.Now()
	if steps := m.Index + m.Rows + m.Records + m.GetSteps(); steps > s.workDone {
		s.workDone, s.lastProgressAt = steps, s.lastResponseAt
	}
	return isVerifying(m) && time.Since(s.lastProgressAt) < s.allowedStall(m)
}

// allowedStall returns how long a member may show no progress. Before the first record, it checks all pages,
// marks and digests. That takes minutes for a large file, and not every stage or release advances a counter.
func (s *memberVerifyProgress) allowedStall(m *dmtv1.MemberVerification) time.Duration {
	if m.Phase == "checking" && m.Records == 0 {
		return max(s.stallTimeout, cli.DefaultStallTimeout)
	}
	return s.stallTimeout
}

func isVerifying(m *dmtv1.MemberVerification) bool {
	return m.Phase == "waiting" || m.Phase == "hashing" || m.Phase == "checking"
}

// abandonUnfinishedMembers ends a verification early. Each member that is still working gets the
// given reason as its error. The verdict is then computed from the results so far.
func abandonUnfinishedMembers(v *dmtv1.VerificationResponse, reason string) *dmtv1.VerificationResponse {
	verdict := client.VerdictIncomplete
	for _, m := range v.Members {
		switch {
		case m.Differs:
			verdict = client.VerdictDiffer
		case m.DamagedCount > 0 && verdict != client.VerdictDiffer:
			verdict = client.VerdictDamaged
		case isVerifying(m) && m.Error == "":
			m.Error = reason
		}
	}
	if v.Verdict == client.VerdictRunning {
		v.Verdict = verdict
	}
	return v
}

// formatVerifyProgress formats a member's verification progress.
func formatVerifyProgress(m *dmtv1.MemberVerification) string {
	switch m.Phase {
	case "waiting":
		return fmt.Sprintf("has applied the log up to entry %d", m.Index)
	case "hashing":
		return fmt.Sprintf("hashing, %s rows", cli.WithThousands(m.Rows))
	case "checking":
		if m.Records == 0 {
			return "checking the pages of its file"
		}
		return fmt.Sprintf("checking its file, %s records", cli.WithThousands(m.Records))
	case "silent":
		return "does not answer"
	}
	return m.Phase
}

func verificationTable(o *cli.Output, v *dmtv1.VerificationResponse) cli.Table {
	t := cli.Table{Header: []string{"member", "address", "result", "index", "hash", "rows", "records", "damaged", "took"}}
	for _, m := range v.Members {
		hash := m.Hash
		if o.Format == "table" && len(hash) > 16 {
			hash = hash[:16]
		}
		t.Add(m.Id, m.Address, memberResultCell(m), fmt.Sprint(m.Index), hash, fmt.Sprint(m.Rows), fmt.Sprint(m.Records),
			fmt.Sprint(m.DamagedCount), fmt.Sprint(time.Duration(m.TookMs)*time.Millisecond))
	}
	return t
}

// memberResultCell returns the RESULT cell for one member.
func memberResultCell(m *dmtv1.MemberVerification) string {
	switch {
	case m.Differs:
		return "differs"
	case m.DamagedCount > 0:
		return "damaged"
	case m.Phase == "done":
		return "verified"
	}
	return "not verified"
}

// verificationError returns an error that lists the differing, corrupt and unverified members, or
// nil if all are verified.
func verificationError(v *dmtv1.VerificationResponse) error {
	var failures, unverified []string
	for _, m := range v.Members {
		switch memberResultCell(m) {
		case "differs":
			failures = append(failures, fmt.Sprintf("member %s has different content at log entry %d", m.Id, m.Index))
		case "not verified":
			why := m.Phase
			if m.Error != "" {
				why += ": " + m.Error
			}
			unverified = append(unverified, fmt.Sprintf("member %s is not verified (%s)", m.Id, why))
		}
		for _, d := range m.Damaged {
			failures = append(failures, fmt.Sprintf("member %s: corrupt record in %s: %s: %s", m.Id, d.Table, d.Key, d.Error))
		}
		if more := int(m.DamagedCount) - len(m.Damaged); more > 0 {
			failures = append(failures, fmt.Sprintf("member %s: %d more corrupt records", m.Id, more))
		}
	}
	text := strings.Join(append(failures, unverified...), "\n")
	switch {
	case len(failures) > 0:
		return cli.Failure{Err: errors.New(text)}
	case len(unverified) > 0:
		// some members were not verified, but no fault was found, so a retry may succeed
		return cli.ExitError{Code: cli.ExitUnavailable, Err: errors.New(text)}
	}
	return nil
}

// verifyDir checks the data directory of a stopped member.
func verifyDir(ctx context.Context, s cli.Streams, a *verifyArgs) error {
	began := time.Now()
	AnnounceConversion(s, stateFile(a.dir))
	var r raftfsm.DirReport
	err := a.stall.RunOffline(ctx, s, func(ctx context.Context, op *cli.Operation) (err error) {
		if r, err = raftfsm.CheckDir(ctx, a.dir, op.RecordCounter(a.dir)); err != nil {
			return dirError(err)
		}
		return nil
	})
	if err != nil {
		return err
	}

	t := cli.Table{Header: []string{"member", "state_index", "records", "log_first", "log_last", "damaged", "took"}}
	t.Add(r.ID, fmt.Sprint(r.File.State.Index), fmt.Sprint(r.File.Records), fmt.Sprint(r.LogFirst), fmt.Sprint(r.LogLast),
		fmt.Sprint(r.Damaged()), fmt.Sprint(time.Since(began).Round(time.Millisecond)))
	m := dirReportToProto(a.dir, &r)
	if err := a.Write(s.Out, t, m); err != nil {
		return err
	}
	var wrong []string
	for _, d := range m.Damaged {
		wrong = append(wrong, fmt.Sprintf("corrupt record in %s: %s: %s", d.Table, d.Key, d.Error))
	}
	if more := int(m.DamagedCount) - len(m.Damaged); more > 0 {
		wrong = append(wrong, fmt.Sprintf("%d more corrupt records", more))
	}
	if len(wrong) > 0 {
		return cli.Failure{Err: errors.New(strings.Join(wrong, "\n"))}
	}
	return nil
}

// dirReportToProto converts the result of checking a stopped member's directory to the API message
// that describes a verified member.
func dirReportToProto(dir string, r *raftfsm.DirReport) *dmtv1.MemberVerification {
	m := &dmtv1.MemberVerification{
		Id: r.ID, Address: dir, Phase: "done", Index: r.File.State.Index,
		Records: r.File.Records, DamagedCount: uint64(r.Damaged()),
	}
	for _, d := range r.File.Damaged {
		m.Damaged = append(m.Damaged, &dmtv1.DamagedRecord{Table: d.Table, Key: d.Key, Error: d.Err.Error()})
	}
	for _, e := range r.LogDamaged {
		m.Damaged = append(m.Damaged, &dmtv1.DamagedRecord{Table: "log", Key: fmt.Sprint("entry ", e.Index), Error: e.Reason})
	}
	if r.Incomplete != nil {
		m.Damaged = append(m.Damaged, &dmtv1.DamagedRecord{Table: "log", Key: "extent", Error: r.Incomplete.Error()})
	}
	return m
}
