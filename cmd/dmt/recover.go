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
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

type recoverArgs struct {
	stall            cli.StallLimit
	dir              string
	dryRun           bool
	force            bool
	acceptCorruption bool
	peerConnection   cli.Connection // credentials for probing the other members; Addrs is unused
}

func newRecoverCmd(s cli.Streams) *cobra.Command {
	a := &recoverArgs{}
	cmd := &cobra.Command{
		Use:   "recover --dir DIR",
		Short: "Restart a cluster from one member after losing its quorum",
		Long: `Recover is for a cluster that has permanently lost a majority of its voters and cannot
elect a leader. It makes one stopped survivor the only member; others can join later. It
changes nothing on other machines. It also helps if a quorum runs, but elects no leader
after a missed change of membership, and the other voters cannot be started.

The survivor keeps its state file and every entry of its log, committed or not. An
acknowledged write is preserved if this survivor was in the majority that stored it, so
choose the most up-to-date survivor. Retried batches are still counted once. A lagging
survivor may have missed a token revocation, so recover lists the valid tokens.

Procedure:
  1. Make sure that the lost members cannot restart, and stop the survivors.
  2. On every survivor, run: dmt recover --dir DIR --dry-run
     Choose the one whose last log entry has the highest term, then the highest index.
  3. On that survivor, run: dmt recover --dir DIR
     Then start it as before.
  4. Delete the directories of all other members, including the other survivors.
     Start each one with: dmt serve --dir NEW --join SURVIVOR-ADDRESS
  5. Once they have joined, run "dmt verify" to compare their data.

Members restarted with their old directories may still form a second cluster. It rejects
values once it reaches the recovered member at its old address, and both sides raise the
alarm split_cluster. If it cannot reach that member, it serves queries and writes. If
several survivors were recovered and reach each other, only the latest accepts values.

Recover first probes the other members, and fails if a quorum responds; use "dmt remove"
in that case. It also verifies every page, record and log entry, and fails on corruption
unless --accept-damage is given. Corrupt records then remain corrupt, and the log is
truncated before its first corrupt entry. To get rid of corrupt records, use
"dmt restore DIR/group-0/state.db --dir NEW --accept-damage" instead.`,
		Example: "  dmt recover --dir dmt-data --dry-run\n  dmt recover --dir dmt-data",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cli.RequireFlag(cmd, "dir"); err != nil {
				return err
			}
			return runRecover(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringVar(&a.dir, "dir", "", "data `directory` of the survivor")
	f.BoolVar(&a.dryRun, "dry-run", false, "show the survivor's state without changing anything")
	f.BoolVar(&a.force, "force", false, "skip the check for a quorum among the other members")
	f.BoolVar(&a.acceptCorruption, "accept-damage", false, "recover the readable part of a corrupt directory")
	a.peerConnection.Certificates.Flags(cmd)
	a.peerConnection.Token.Flags(cmd)
	a.stall.Flags(cmd)
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runRecover(ctx context.Context, s cli.Streams, a *recoverArgs) error {
	o := raftfsm.RecoverOptions{DryRun: true, AcceptDamage: a.acceptCorruption}
	cli.AnnounceConversion(s, stateFile(a.dir))
	r, err := recoverDir(ctx, s, a, o)
	if err != nil {
		return err
	}
	if !a.dryRun && !a.force {
		if err := checkNoQuorum(ctx, s, &a.peerConnection, &r); err != nil {
			return err
		}
	}
	if !a.dryRun {
		o.DryRun = false
		if r, err = recoverDir(ctx, s, a, o); err != nil {
			return err
		}
	}
	if !r.Alone || r.Dropped > 0 {
		cli.Notef(s.Err, "%s", validTokensWarning(r.Tokens, "this member's last log entry", time.Now()))
	}
	if len(r.Damaged) > 0 {
		cli.Notef(s.Err, "warning: the corrupt records remain, and can stop the member again; %s", restoreAdvice(a.dir))
	}
	t := recoveryTable(&r, a.dryRun)
	if err := t.WriteFields(s); err != nil {
		return err
	}
	if a.dryRun || r.Alone {
		return nil
	}
	_, err = fmt.Fprint(s.Out, cli.Printable(recoveryInstructions(a.dir, &r)))
	return err
}

// recoverDir calls raftfsm.Recover, and shows its progress.
func recoverDir(ctx context.Context, s cli.Streams, a *recoverArgs, o raftfsm.RecoverOptions) (raftfsm.Recovery, error) {
	var r raftfsm.Recovery
	err := a.stall.RunOffline(ctx, s, func(ctx context.Context, op *cli.Operation) (err error) {
		o.Progress = op.RecordCounter(a.dir)
		if r, err = raftfsm.Recover(ctx, a.dir, o); err != nil {
			return recoverError(err, a.dir)
		}
		return nil
	})
	if err != nil {
		return raftfsm.Recovery{}, err
	}
	return r, nil
}

func recoverError(err error, dir string) error {
	if errors.Is(err, raftfsm.ErrDamaged) || errors.Is(err, fileops.ErrPages) || errors.As(err, new(*storage.DamagedError)) {
		return cli.Failuref("%w; if there is no better survivor, %s", err, restoreAdvice(dir))
	}
	return cli.DirError(err)
}

func restoreAdvice(dir string) string {
	return fmt.Sprintf(`"dmt restore %s --dir NEW --accept-damage" copies everything readable to a new directory and lists the losses`,
		shell.Quote(stateFile(dir)))
}

// recoveryTable returns the recovery report as a table of fields and values.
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
	case r.Alone && len(r.Damaged) > 0:
		t.Add("recovered", "nothing to do: it is the only member already, but its state file is damaged")
	case r.Alone:
		t.Add("recovered", "nothing to do: it is the only member already; start it")
	case dryRun:
		t.Add("recovered", "no, this was a dry run")
	default:
		t.Add("recovered", fmt.Sprintf("yes: %s is the only member now", r.ID))
	}
	return t
}

// recoveryInstructions returns the operator's instructions for rebuilding the cluster after a recovery.
func recoveryInstructions(dir string, r *raftfsm.Recovery) string {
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

// probeTimeout is the time allowed for each other member to respond to a status request.
const probeTimeout = 2 * time.Second

// checkNoQuorum returns an error if a quorum of the other voters is running, in which case recovery
// is unnecessary.
func checkNoQuorum(ctx context.Context, s cli.Streams, others *cli.Connection, r *raftfsm.Recovery) error {
	voters, up := 0, []string(nil)
	if r.Voter {
		voters++
	}
	for _, m := range r.Others {
		runs, err := isMemberRunning(ctx, others, m, r.ClusterID)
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
			cli.Notef(s.Err, "member %s at %s is running: stop it, and delete its directory before it rejoins", m.ID, m.Address)
		}
	}
	if len(up) > 0 && len(up) >= voters/2+1 {
		return cli.Failuref("%d of %d voters are running (%s), which is a quorum, so no recovery is needed. Use \"dmt "+
			"remove %s\" to remove this member, or --force to recover it as a separate cluster", len(up), voters, strings.Join(up, ", "), shell.Quote(r.ID))
	}
	return nil
}

// isMemberRunning reports whether m responds at its address with the expected member and cluster
// IDs.
func isMemberRunning(ctx context.Context, others *cli.Connection, m raftfsm.Member, cluster string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	o, err := others.Options()
	if err != nil {
		return false, err
	}
	c, err := client.New([]string{m.Address}, o)
	if err != nil {
		return false, err
	}
	defer func() { _ = c.Close(ctx) }() // the client has no buffered values to lose
	st, err := c.Status(ctx)
	if cli.IsDenied(err) {
		return false, fmt.Errorf("member %s at %s is running: %w", m.ID, m.Address, err)
	}
	if err != nil && o.TLS != nil {
		// The request may have failed only because the member uses other certificates or no TLS.
		// Such a member may still be part of a quorum, so check whether its port is open.
		if conn, dialErr := net.DialTimeout("tcp", m.Address, probeTimeout); dialErr == nil {
			_ = conn.Close() // the connection was only a probe
			return false, cli.Failuref("member %s at %s is listening but does not respond with these certificates; use other certificates, or --force if it is lost: %w", m.ID, m.Address, err)
		}
	}
	return err == nil && st.ID == m.ID && st.ClusterID == cluster, nil
}
