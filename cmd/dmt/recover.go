package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

type recoverArgs struct {
	dir          string
	dryRun       bool
	force        bool
	acceptDamage bool
	others       cli.Connection // without addresses
}

func newRecoverCmd(s cli.Streams) *cobra.Command {
	a := &recoverArgs{}
	cmd := &cobra.Command{
		Use:   "recover --dir DIR",
		Short: "Go on with one member after most are lost for ever",
		Long: `Recover is for a cluster of which most members that vote are lost for ever, so that
the rest cannot elect a leader. It makes one survivor, which must be stopped, the only
member of the cluster; others join it later. It changes nothing on any other machine.

The survivor keeps all that it holds: what is in its database, and every entry of its
log, whether or not it was committed. An acknowledged write was on most members, so
that it is kept if this survivor was among them; with several survivors, take the one
that is furthest. A retry of what was counted is counted once still. A survivor that
was behind may have missed the revocation of a token, so recover lists the valid ones.

The procedure:

  1. Make sure that the lost members cannot come back by themselves, and stop the
     survivors.
  2. On every survivor: dmt recover --dir DIR --dry-run. Choose the one whose last log
     entry has the highest term and, among equals, the highest index.
  3. There: dmt recover --dir DIR. Then start it as before.
  4. Delete the directories of all other members, the survivors too. Start each with
     an empty one, and join: dmt serve --dir NEW --join ADDR-OF-THE-SURVIVOR.
  5. dmt verify, when they are members: it compares what all of them hold.

Members that are started with their old directories in spite of that do not reach the
recovered one; but together they may still be a cluster that answers and counts.

Recover asks the other members first, and refuses while a quorum answers: then nothing
is lost, and "dmt remove" takes members out. It checks every page, record and log
entry, and refuses what is damaged unless told --accept-damage: damaged records then
stay damaged, and the log ends before its first damaged entry.`,
		Example: "  dmt recover --dir dmt-data --dry-run\n  dmt recover --dir dmt-data",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cli.Required(cmd, "dir"); err != nil {
				return err
			}
			return runRecover(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringVar(&a.dir, "dir", "", "data `directory` of the survivor")
	f.BoolVar(&a.dryRun, "dry-run", false, "say what there is, and change nothing")
	f.BoolVar(&a.force, "force", false, "do not ask the other members whether they have a quorum")
	f.BoolVar(&a.acceptDamage, "accept-damage", false, "recover a damaged directory, as far as it can be read")
	a.others.Secure.Flags(cmd)
	a.others.Token.Flags(cmd)
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runRecover(ctx context.Context, s cli.Streams, a *recoverArgs) error {
	lines := cli.ProgressLines{Streams: s}
	o := raftfsm.RecoverOptions{DryRun: true, AcceptDamage: a.acceptDamage, Progress: func(n uint64) {
		if n%(1<<16) == 0 {
			lines.Say(a.dir, cli.Grouped(n)+" records checked")
		}
	}}
	cli.AnnounceConversion(s, stateFile(a.dir))
	r, err := raftfsm.Recover(ctx, a.dir, o)
	if err != nil {
		return recoverError(err)
	}
	if !a.dryRun && !a.force {
		if err := refuseQuorum(ctx, s, &a.others, &r); err != nil {
			return err
		}
	}
	if !a.dryRun {
		o.DryRun = false
		if r, err = raftfsm.Recover(ctx, a.dir, o); err != nil {
			return recoverError(err)
		}
	}
	if !r.Alone || r.Dropped > 0 {
		cli.Say(s.Err, "%s", tokenWarning(r.Tokens, "this member's last log entry", time.Now()))
	}
	t := recoveryTable(&r, a.dryRun)
	if err := t.WriteFields(s); err != nil {
		return err
	}
	if a.dryRun || r.Alone {
		return nil
	}
	_, err = fmt.Fprint(s.Out, cli.Printable(nextSteps(a.dir, &r)))
	return err
}

func recoverError(err error) error {
	if errors.Is(err, raftfsm.ErrDamaged) {
		return cli.Failuref("%w; see \"dmt verify --dir\", and --accept-damage if there is no better survivor", err)
	}
	return cli.DirError(err)
}

// recoveryTable has one row per fact.
func recoveryTable(r *raftfsm.Recovery, dryRun bool) cli.Table {
	var t cli.Table
	vote := "with a vote"
	if !r.Voter {
		vote = "without a vote: it may be behind the others"
	}
	t.Add("member", fmt.Sprintf("%s at %s, %s", r.ID, r.Address, vote))
	t.Add("cluster", cmp.Or(r.ClusterID, "none"))
	t.Add("last log entry", fmt.Sprintf("term %d, index %d", r.LogTerm, r.LogLast))
	t.Add("database", fmt.Sprintf("up to index %d; %d entries of the log come on top when it is started", r.StateIndex, r.Kept))
	if r.Dropped > 0 {
		t.Add("dropped", fmt.Sprintf("%d entries at the end of the log, which cannot be read", r.Dropped))
	}
	for _, d := range r.Damaged {
		t.Add("damaged", d.Error())
	}
	var others []string
	for _, m := range r.Others {
		others = append(others, fmt.Sprintf("%s at %s", m.ID, m.Address))
	}
	t.Add("other members", cmp.Or(strings.Join(others, ", "), "none"))
	switch {
	case r.Alone:
		t.Add("recovered", "nothing to do: it is the only member already; start it")
	case dryRun:
		t.Add("recovered", "no, this was a dry run")
	default:
		t.Add("recovered", fmt.Sprintf("yes: %s is the only member now", r.ID))
	}
	return t
}

// nextSteps says what to do with the members.
func nextSteps(dir string, r *raftfsm.Recovery) string {
	var b strings.Builder
	fmt.Fprintf(&b, "\nnext:\n  1. start %s as before, with --dir %s\n", r.ID, shell.Quote(dir))
	step := 2
	for _, m := range r.Others {
		fmt.Fprintf(&b, "  %d. delete the directory of %s; start it with an empty one: dmt serve --id %s --join %s\n", step, m.ID, shell.Quote(m.ID), shell.Quote(r.Address))
		step++
	}
	fmt.Fprintf(&b, "  %d. dmt verify --addr %s\n", step, shell.Quote(r.Address))
	return b.String()
}

// askedFor is how long the other members have to say that they run.
const askedFor = 2 * time.Second

// refuseQuorum asks whether so many of the other members run that nothing is lost.
func refuseQuorum(ctx context.Context, s cli.Streams, others *cli.Connection, r *raftfsm.Recovery) error {
	voters, up := 0, []string(nil)
	if r.Voter {
		voters++
	}
	for _, m := range r.Others {
		runs, err := memberRuns(ctx, others, m, r.ClusterID)
		if err != nil {
			return err
		}
		if m.Voter {
			voters++
		}
		if runs && m.Voter {
			up = append(up, m.ID)
		}
		if runs {
			cli.Say(s.Err, "member %s at %s runs: stop it, and delete its directory before it joins again", m.ID, m.Address)
		}
	}
	if len(up) > 0 && len(up) >= voters/2+1 {
		return cli.Failuref("%d of %d voters run (%s), which is a quorum: nothing is lost, and they go on without this one. "+
			"\"dmt remove %s\" takes it out; --force recovers it all the same, as a cluster of its own", len(up), voters, strings.Join(up, ", "), shell.Quote(r.ID))
	}
	return nil
}

// memberRuns says whether a member answers at its address.
func memberRuns(ctx context.Context, others *cli.Connection, m raftfsm.Member, cluster string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, askedFor)
	defer cancel()
	o, err := others.Options()
	if err != nil {
		return false, err
	}
	c, err := client.New([]string{m.Address}, o)
	if err != nil {
		return false, err
	}
	defer func() { _ = c.Close(ctx) }() // it has sent nothing
	st, err := c.Status(ctx)
	if cli.Denied(err) {
		return false, fmt.Errorf("member %s at %s runs: %w", m.ID, m.Address, err)
	}
	if err != nil && o.TLS != nil {
		// With other certificates, or none, it may still be one of a quorum.
		if conn, closed := net.DialTimeout("tcp", m.Address, askedFor); closed == nil {
			_ = conn.Close() // nothing was sent
			return false, cli.Failuref("member %s at %s listens, and does not answer who comes with these certificates: give others, or --force if it is lost: %w", m.ID, m.Address, err)
		}
	}
	return err == nil && st.ID == m.ID && st.ClusterID == cluster, nil
}
