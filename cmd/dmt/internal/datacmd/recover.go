package datacmd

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
	probeTimeout     time.Duration  // time for each other member to respond to a status request
	peerConnection   cli.Connection // credentials for probing the other members; Addrs is unused
}

// NewRecover returns the command "dmt recover".
func NewRecover(s cli.Streams) *cobra.Command {
	a := &recoverArgs{probeTimeout: 2 * time.Second}
	cmd := &cobra.Command{
		Use:   "recover --dir DIR",
		Short: "Restart a cluster from one member after losing its quorum",
		Long: `Recover is for a cluster that has permanently lost a majority of its voters and cannot
elect a leader. It makes one stopped survivor the only member; others can join later. It
changes nothing on other machines. It also helps if a quorum runs, but elects no leader,
because the last one was lost for good while it removed a member.

The survivor keeps its state file and every entry of its log, committed or not. An
acknowledged write is preserved if this survivor was in the majority that stored it, so
choose the most up-to-date survivor. Retried batches are still counted once. A lagging
survivor may have missed a token revocation, which the salvage in step 4 reports.

Procedure:
  1. Make sure that the lost members cannot restart, and stop the survivors.
  2. On every survivor, run: dmt recover --dir DIR --dry-run
     Choose the one whose last log entry has the highest term, then the highest index.
  3. On that survivor, run: dmt recover --dir DIR
     Then start it as before.
  4. On every other survivor, run: dmt salvage DIR --addr SURVIVOR-ADDRESS
     Delete DIR only if the exit code is 0. Otherwise move it aside and keep it: it may
     have the last copy of some values.
  5. Start each other member with: dmt serve --dir NEW --join SURVIVOR-ADDRESS
  6. Once they have joined, run "dmt verify" to compare their data.

Members restarted with their old directories may still form a second cluster. It rejects
values once it reaches the recovered member at its old address, and both sides raise the
alarm split_cluster. If it cannot reach that member, it serves queries and writes. If
several survivors were recovered and reach each other, only the latest accepts values.

Recover first probes the other members, also with --dry-run. It fails if a quorum responds;
use "dmt remove" in that case. Members with an empty directory do not count. It also fails
if a running member seems to be ahead, but only step 2 compares the logs.

Recover also verifies every page, record and log entry, and fails on corruption unless
--accept-damage is given. Corrupt records then remain corrupt, and the log is truncated
before its first corrupt entry, except for changes of tokens. To get rid of corrupt records,
use "dmt restore DIR/group-0/state.db --dir NEW --accept-damage" instead.`,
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
	f.BoolVar(&a.force, "force", false, "recover even if the other members have a quorum, are ahead, or cannot be probed")
	f.BoolVar(&a.acceptCorruption, "accept-damage", false, "recover the readable part of a corrupt directory")
	a.peerConnection.Certificates.Flags(cmd)
	a.peerConnection.Token.Flags(cmd)
	a.stall.Flags(cmd)
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runRecover(ctx context.Context, s cli.Streams, a *recoverArgs) error {
	o := raftfsm.RecoverOptions{DryRun: true, AcceptDamage: a.acceptCorruption}
	AnnounceConversion(s, stateFile(a.dir))
	r, err := recoverDir(ctx, s, a, o)
	if err != nil {
		return err
	}
	if err := checkOtherMembers(ctx, s, a, &r); err != nil {
		if a.dryRun { // the operator still needs the last log entry, to compare the survivors
			t := recoveryTable(&r, true)
			err = errors.Join(t.WriteFields(s), err)
		}
		return err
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
	return dirError(err)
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
	// The probe misses a survivor that is stopped, or that joined while this member was down.
	addr := shell.Quote(r.Address)
	steps := []string{
		fmt.Sprintf("stop all other survivors, then start %s as before, with --dir %s", r.ID, shell.Quote(dir)),
		"on every other survivor, even one that is not listed here: dmt salvage DIR --addr " + addr + "\n" +
			"     delete DIR only if the exit code is 0; otherwise move it aside and keep it",
	}
	for _, m := range r.Others {
		steps = append(steps, fmt.Sprintf("start %s with an empty directory, and add to its usual flags: --id %s --join %s", m.ID, shell.Quote(m.ID), addr))
	}
	steps = append(steps, "dmt verify --addr "+addr)

	var b strings.Builder
	b.WriteString("\nnext:\n")
	for i, step := range steps {
		fmt.Fprintf(&b, "  %d. %s\n", i+1, step)
	}
	b.WriteString("with TLS or tokens, salvage and verify also need --ca, and --cert and --key or an admin's --token-file\n")
	return b.String()
}

// checkOtherMembers probes the other members. Except with --force, it fails if a member cannot be
// probed, if a quorum is running, or if a running member may have writes that the survivor lacks.
func checkOtherMembers(ctx context.Context, s cli.Streams, a *recoverArgs, r *raftfsm.Recovery) error {
	voters := 0
	if r.Voter {
		voters++
	}

	var up, ahead, notes []string
	for _, m := range r.Others {
		if m.Voter {
			voters++
		}
		st, err := a.probeMember(ctx, m, r.ClusterID)
		switch {
		case err != nil && !a.force:
			return err
		case err != nil:
			notes = append(notes, fmt.Sprintf("warning: cannot tell whether %s is ahead: %v", m.ID, err))
			continue
		case st == nil:
			continue
		case len(st.Members) == 0:
			// It has learned the cluster's ID from another member, but has no log and cannot vote.
			notes = append(notes, fmt.Sprintf("member %s at %s is running with an empty directory, so it is no survivor", m.ID, m.Address))
			continue
		case st.AppliedIndex > r.LogLast || st.Term > r.LogTerm:
			// A longer log proves nothing: the leader of a later term may have replaced its uncommitted end.
			ahead = append(ahead, fmt.Sprintf("member %s at %s is in term %d and has applied index %d", m.ID, m.Address, st.Term, st.AppliedIndex))
		}
		notes = append(notes, fmt.Sprintf("member %s at %s is running: stop it, and keep its directory for \"dmt salvage\"", m.ID, m.Address))
		if m.Voter {
			up = append(up, m.ID)
		}
	}

	// A refusal omits the notes: they would stop a cluster that works.
	switch {
	case a.force:
	case len(up) > voters/2:
		return cli.Failuref("%d of %d voters are running (%s), which is a quorum, so no recovery is needed. "+
			"Use \"dmt remove %s\" to remove this member, or --force to recover it as a separate cluster",
			len(up), voters, strings.Join(up, ", "), shell.Quote(r.ID))
	case len(ahead) > 0:
		return cli.Failuref("a running member may have writes that %s lacks: the log of %[1]s ends at term %d, index %d, but %s. "+
			"Stop all survivors, run \"dmt recover --dir DIR --dry-run\" on each, and recover the one with the latest log entry",
			r.ID, r.LogTerm, r.LogLast, strings.Join(ahead, ", and "))
	}
	for _, note := range notes {
		cli.Notef(s.Err, "%s", note)
	}
	return nil
}

// probeMember returns the status of m, or nil unless it responds at its address with the expected
// member and cluster IDs.
func (a *recoverArgs) probeMember(ctx context.Context, m raftfsm.FormerPeer, cluster string) (*client.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, a.probeTimeout)
	defer cancel()
	o, err := a.peerConnection.Options()
	if err != nil {
		return nil, err
	}
	c, err := client.New([]string{m.Address}, o)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close(ctx) }() // the client has no buffered values to lose
	st, err := c.Status(ctx)
	if cli.IsDenied(err) {
		return nil, fmt.Errorf("member %s at %s is running: %w", m.ID, m.Address, err)
	}
	if err != nil && o.TLS != nil {
		// The request may have failed only because the member uses other certificates or no TLS.
		// Such a member may still be part of a quorum, so check whether its port is open.
		if conn, dialErr := net.DialTimeout("tcp", m.Address, a.probeTimeout); dialErr == nil {
			_ = conn.Close() // the connection was only a probe
			return nil, cli.Failuref("member %s at %s is listening but does not respond with these certificates; use other certificates, or --force if it is lost: %w", m.ID, m.Address, err)
		}
	}
	if err == nil && st.ID == m.ID && st.ClusterID == cluster {
		return st, nil
	}
	return nil, nil
}
