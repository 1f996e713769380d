package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

type verifyArgs struct {
	cli.Asker
	dir string
}

func newVerifyCmd(s cli.Streams) *cobra.Command {
	a := &verifyArgs{}
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Check that all members hold the same, undamaged",
		Long: `Verify writes an entry to the log. As of that entry every member hashes what it
holds, and then checks every checksum in its database file. Questions and writes
go on meanwhile. Verify waits for all of them and compares.

Members that hold something else than most, and damaged records, are named: exit
code 1, and an alarm in "dmt status" until a later verify finds them intact or
removed. If a member does not answer for 5 seconds, or comes no further for 30,
the others are compared and it is named as not verified: exit code 4.

What to do with a member that differs or is damaged, as long as most are right:
"dmt remove ID", stop it, delete its directory, and start it again with --join.
It gets everything from the others.

With --dir verify checks the directory of a member that does not run, instead:
every page, record and log entry, and whether the files fit together, as
"dmt serve" does when it starts.`,
		Example: "  dmt verify\n  dmt verify --json\n  dmt verify --dir dmt-data",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runVerify(cmd.Context(), s, a) },
	}
	a.Asker.Flags(cmd)
	a.Slow(cmd)
	cmd.Flags().StringVar(&a.dir, "dir", "", "check this data `directory` of a member that does not run")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runVerify(ctx context.Context, s cli.Streams, a *verifyArgs) error {
	if a.dir != "" {
		return verifyDir(ctx, s, a)
	}
	var v *client.Verification
	ctx, answer := api.WithAnswer(ctx)
	err := a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		begin, cancel := context.WithTimeout(ctx, cli.AnswerTimeout)
		defer cancel()
		id, index, err := c.Verify(begin)
		if err != nil {
			return err
		}
		cli.Say(s.Err, "comparing at log entry %d", index)
		v, err = awaitVerification(ctx, s, c, id)
		return err
	})
	if err != nil {
		return err
	}
	if err := a.Write(s.Out, verificationTable(&a.Output, v), judged(*answer, v)); err != nil {
		return err
	}
	return verificationError(v)
}

const (
	// verifyEvery is the time between two looks at what members have found.
	verifyEvery = 250 * time.Millisecond

	// silentFor is how long a member may be silent before it is not waited for, and
	// stuckFor how long one that answers may come no further: a disk that hangs, or a
	// log that does not reach it, may do so for ever.
	silentFor = 5 * time.Second
	stuckFor  = 30 * time.Second
)

// awaitVerification waits for the members that get on, and says on stderr how far
// they are. At the end of ctx it returns what there is.
func awaitVerification(ctx context.Context, s cli.Streams, c *client.Client, id string) (*client.Verification, error) {
	tick := time.NewTicker(verifyEvery)
	defer tick.Stop()
	lines := cli.ProgressLines{Streams: s}
	seen := make(map[string]*verifySeen) // by member
	var last *client.Verification
	for {
		asked, cancel := context.WithTimeout(ctx, cli.AnswerTimeout)
		v, err := c.Verification(asked, id)
		cancel()
		if err != nil && last == nil {
			return nil, err
		}
		if err != nil {
			return abandon(last, err.Error()), nil
		}
		last = v
		waits := false
		for i := range v.Members {
			m := &v.Members[i]
			lines.Say(m.ID, verifyProgress(m))
			if seen[m.ID] == nil {
				seen[m.ID] = &verifySeen{heard: time.Now(), moved: time.Now()}
			}
			waits = seen[m.ID].waits(m) || waits
		}
		if !waits {
			return abandon(v, fmt.Sprintf("no progress for %v", stuckFor)), nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return abandon(v, context.Cause(ctx).Error()), nil
		}
	}
}

// verifySeen is how far a member was, and when it was heard and got on.
type verifySeen struct {
	steps        uint64
	heard, moved time.Time
}

// waits takes what a member says now, and returns whether there is more to wait for.
func (s *verifySeen) waits(m *client.MemberVerification) bool {
	if m.Phase == "silent" {
		return time.Since(s.heard) < silentFor
	}
	s.heard = time.Now()
	if steps := m.Index + m.Rows + m.Records; steps > s.steps {
		s.steps, s.moved = steps, s.heard
	}
	return atWork(m) && time.Since(s.moved) < stuckFor
}

func atWork(m *client.MemberVerification) bool {
	return m.Phase == "waiting" || m.Phase == "hashing" || m.Phase == "checking"
}

// abandon says of the members that are still at work why they are not waited for, and
// gives the verdict without them.
func abandon(v *client.Verification, why string) *client.Verification {
	verdict := client.VerdictIncomplete
	for i := range v.Members {
		switch m := &v.Members[i]; {
		case m.Differs:
			verdict = client.VerdictDiffer
		case m.DamagedCount > 0 && verdict != client.VerdictDiffer:
			verdict = client.VerdictDamaged
		case atWork(m) && m.Error == "":
			m.Error = why
		}
	}
	if v.Verdict == client.VerdictRunning {
		v.Verdict = verdict
	}
	return v
}

// judged puts into the answer that v was made of what abandon has changed since.
func judged(answer proto.Message, v *client.Verification) proto.Message {
	r := answer.(*dmtv1.VerificationResponse)
	r.Verdict = v.Verdict
	for i, m := range r.Members {
		m.Error = v.Members[i].Error
	}
	return r
}

// verifyProgress says how far a member is.
func verifyProgress(m *client.MemberVerification) string {
	switch m.Phase {
	case "waiting":
		return fmt.Sprintf("has applied the log up to entry %d", m.Index)
	case "hashing":
		return fmt.Sprintf("hashing, %s rows", cli.Grouped(m.Rows))
	case "checking":
		return fmt.Sprintf("checking its file, %s records", cli.Grouped(m.Records))
	case "silent":
		return "does not answer"
	}
	return m.Phase
}

func verificationTable(o *cli.Output, v *client.Verification) cli.Table {
	t := cli.Table{Header: []string{"member", "address", "result", "index", "hash", "rows", "records", "damaged", "took"}}
	for _, m := range v.Members {
		hash := m.Hash
		if o.Format == "table" && len(hash) > 16 {
			hash = hash[:16]
		}
		t.Add(m.ID, m.Address, memberResult(&m), fmt.Sprint(m.Index), hash, fmt.Sprint(m.Rows), fmt.Sprint(m.Records),
			fmt.Sprint(m.DamagedCount), fmt.Sprint(m.Took.Round(time.Millisecond)))
	}
	return t
}

// memberResult is one member's part of the verdict, in a word or two.
func memberResult(m *client.MemberVerification) string {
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

// verificationError is the error for everything but a verification that found all in order.
func verificationError(v *client.Verification) error {
	var wrong, open []string
	for _, m := range v.Members {
		switch memberResult(&m) {
		case "differs":
			wrong = append(wrong, fmt.Sprintf("member %s holds different content at log entry %d", m.ID, m.Index))
		case "not verified":
			why := m.Phase
			if m.Error != "" {
				why += ": " + m.Error
			}
			open = append(open, fmt.Sprintf("member %s is not verified (%s)", m.ID, why))
		}
		for _, d := range m.Damaged {
			wrong = append(wrong, fmt.Sprintf("member %s: damaged record in %s: %s: %s", m.ID, d.Table, d.Key, d.Error))
		}
		if more := int(m.DamagedCount) - len(m.Damaged); more > 0 {
			wrong = append(wrong, fmt.Sprintf("member %s: %d more damaged records", m.ID, more))
		}
	}
	text := strings.Join(append(wrong, open...), "\n")
	switch {
	case len(wrong) > 0:
		return cli.Failure{Err: errors.New(text)}
	case len(open) > 0:
		return cli.Outcome{Code: cli.ExitUnavailable, Err: errors.New(text)} // a later verify may find all of them
	}
	return nil
}

// verifyDir checks the directory of a member that does not run.
func verifyDir(ctx context.Context, s cli.Streams, a *verifyArgs) error {
	lines := cli.ProgressLines{Streams: s}
	began := time.Now()
	cli.AnnounceConversion(s, stateFile(a.dir))
	r, err := raftfsm.CheckDir(ctx, a.dir, func(n uint64) {
		if n%(1<<16) == 0 {
			lines.Say(a.dir, cli.Grouped(n)+" records")
		}
	})
	if err != nil {
		return cli.DirError(err)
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
		wrong = append(wrong, fmt.Sprintf("damaged record in %s: %s: %s", d.Table, d.Key, d.Error))
	}
	if more := int(m.DamagedCount) - len(m.Damaged); more > 0 {
		wrong = append(wrong, fmt.Sprintf("%d more damaged records", more))
	}
	if len(wrong) > 0 {
		return cli.Failure{Err: errors.New(strings.Join(wrong, "\n"))}
	}
	return nil
}

// dirReportToProto has the shape of one member's part of a verification.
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
