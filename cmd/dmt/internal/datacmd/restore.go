package datacmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

type restoreArgs struct {
	file, dir string
	stdin     bool
	output    cli.Output
	stall     cli.StallLimit
	raftfsm.RestoreOptions
}

// NewRestore returns the command "dmt restore".
func NewRestore(s cli.Streams) *cobra.Command {
	a := &restoreArgs{}
	cmd := &cobra.Command{
		Use:   "restore {FILE | --stdin} --dir DIR",
		Short: "Create a cluster from a backup",
		Long: `Restore creates DIR as the data directory of a one-member cluster with the contents of
the backup. To add members, start this one, then start the others with empty directories
and --join.

The cluster keeps its ID, so existing clients continue to work. They send their pending
batches, and batches that are already in the backup are counted once. To run a copy
alongside the original cluster, use --new-cluster; each cluster then rejects the other's
clients. The new ID keeps the last 16 digits of the old one. A gateway recognises the copy
by them, and rejects it beside its original, whose values it would count twice.

Every page and record of the backup is verified first. If the backup is corrupt or DIR
already contains a member, nothing is changed. To finish an interrupted restore, repeat
the command; if DIR was empty before, no member can start there until then. A backup
of an older layout is not modified, but DIR gets the current layout, which the release
that wrote the backup cannot open.

With --stdin, or "-" as FILE, the backup is read from a pipe. A truncated stream is always
rejected. --stall-timeout begins with the first byte, because "dmt backup --stdout"
verifies the whole backup before it writes any.

FILE may be group-0/state.db in the directory of a stopped member; the writes that are
only in that member's log are then restored too. With --accept-damage, restore keeps
everything readable of a corrupt FILE, and lists the lost metrics and time spans. FILE
is never changed. For other programs, use --json or -o csv; DMT_OUTPUT has no effect.

The log clock jumps from the time of the backup to the present. Data that is then past
its retention expires after "dmt clock accept", or by itself after a day or more; see
"dmt clock --help". Use "dmt retention set" to keep it longer.

With --force, the cluster keeps the tokens of the replaced member, so revoked ones stay
revoked and newer ones work. If DIR is empty or unreadable, nothing can tell of such
changes: the tokens are then those of the backup, and restore lists them.

A running cluster cannot be restored in place. Stop all members, restore one with
--force, and let the others rejoin with empty directories. The old directories have the
only copy of the values since the backup. If you want those, copy the directories first
for "dmt salvage". Old members that run on their directories reject values once they
reach the restored one, and both sides raise the alarm split_cluster. It says how to keep
the restore, or undo it. If several members were restored and reach each other, only the
latest accepts values, and all raise that alarm.`,
		Example: `  dmt restore dmt-2026-11-23.db --dir dmt-data
  dmt restore dmt-2026-11-23.db --dir drill --new-cluster
  gzip -dc today.db.gz | dmt restore --stdin --dir restored
  dmt restore dmt-data/group-0/state.db --dir repaired --accept-damage`,
		Args: func(cmd *cobra.Command, args []string) error {
			// This runs before the environment is applied. Scripts that set DMT_OUTPUT rely on the text.
			if f := cmd.Flags(); !f.Changed("output") && !f.Changed("json") {
				cli.Must(f.Set("output", "table"))
			}
			return fileUnlessPiped(&a.stdin)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cli.RequireFlag(cmd, "dir"); err != nil {
				return err
			}
			a.stdin = a.stdin || args[0] == fileops.Stream
			switch {
			case !a.stdin:
				a.file = args[0]
				AnnounceConversion(s, a.file)
			case s.InTerminal:
				return cli.Usagef("--stdin needs a pipe or a file, but standard input is a terminal")
			default:
				a.file = "standard input"
			}
			return runRestore(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringVar(&a.dir, "dir", "", "data `directory` to create")
	f.StringVar(&a.ID, "id", "", "member `name` (default: the name of the replaced member, or a random one)")
	f.BoolVar(&a.NewCluster, "new-cluster", false, "give the cluster a new ID, of which the last 16 digits still show its origin")
	f.BoolVar(&a.Force, "force", false, "overwrite an existing member in the directory")
	f.BoolVar(&a.stdin, "stdin", false, "read the backup from standard input instead of FILE")
	f.BoolVar(&a.AcceptDamage, "accept-damage", false, "restore the readable part of a corrupt file, and list the losses")
	a.output.Flags(cmd)
	a.stall.Flags(cmd)
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runRestore(ctx context.Context, s cli.Streams, a *restoreArgs) error {
	var r raftfsm.Restored
	err := a.stall.RunOffline(ctx, s, func(ctx context.Context, op *cli.Operation) (err error) {
		r, err = restoreDir(ctx, s, op, a)
		return err
	})
	if err != nil {
		return err
	}

	if r.Again {
		cli.Notef(s.Err, "an earlier restore into %s was interrupted; started over", a.dir)
	}
	if r.LogEntries > 0 {
		cli.Notef(s.Err, "applied %s later entries of the member's log; the last ones may never have been acknowledged, "+
			"and other members may have more", cli.WithThousands(r.LogEntries))
	}
	if r.LogErr != nil {
		cli.Notef(s.Err, "warning: read the member's log: %v", r.LogErr)
	}
	if r.TokensAreCurrent {
		cli.Notef(s.Err, "%s", currentTokensNote(r.Tokens, time.Now()))
	} else {
		cli.Notef(s.Err, "%s", validTokensWarning(r.Tokens, "the backup", time.Now()))
	}
	return writeRestored(s, a, &r)
}

// restoreDir creates the data directory.
func restoreDir(ctx context.Context, s cli.Streams, op *cli.Operation, a *restoreArgs) (raftfsm.Restored, error) {
	o := a.RestoreOptions
	o.Progress = op.RecordCounter(a.file)
	o.Logger = cli.ProgressLogger(s)
	if a.stdin {
		o.From = cli.ReaderUntil(ctx, s.In)
		op.Pause() // until the first bytes have arrived in the directory
	}

	defer op.WatchDir(a.dir)()
	r, err := raftfsm.Restore(ctx, a.file, a.dir, o)
	switch {
	case errors.Is(err, raftfsm.ErrNotEmpty):
		return r, cli.Failuref("%w; use another directory, or --force to overwrite it; "+
			`if you want its values since the backup, first copy it for "dmt salvage"`, err)
	case errors.Is(err, raftfsm.ErrDamaged):
		return r, cli.Failuref("%w; if there is no intact backup, --accept-damage restores the readable part of a damaged one", err)
	case err != nil:
		return r, dirError(err)
	}
	return r, nil
}

// restoreResult is the JSON output of "dmt restore".
type restoreResult struct {
	ID           string       `json:"id"`
	ClusterID    string       `json:"cluster_id"`
	AppliedIndex uint64       `json:"applied_index,string"`
	Clock        time.Time    `json:"clock"`
	Lost         []lossResult `json:"lost"`
}

// lossResult is a storage.Loss. Open ends are empty, and so is the metric if any may be affected.
type lossResult struct {
	Kind   string `json:"kind"`
	Metric string `json:"metric,omitempty"`
	From   string `json:"from,omitempty"`
	To     string `json:"to,omitempty"`
}

var lossExplanations = map[storage.LossKind]string{
	storage.LossOfValues:        "results for the listed spans may be wrong, and queries will not say so: keep this list",
	storage.LossOfResolution:    "all values remain, but queries widen their windows to whole buckets in the listed spans",
	storage.LossOfName:          "the values remain under the substitute names lost_metric_N or lost-node-N",
	storage.LossOfLiveness:      "some idle series may appear absent in past results",
	storage.LossOfGaps:          "past rates may show a spike after a sender's outage",
	storage.LossOfDeletes:       "some deletes are forgotten, so their values may return with an import or from an upstream Prometheus",
	storage.LossOfCheckpoints:   "the next point of each OpenTelemetry or Prometheus stream is only a baseline; dmt load has forgotten its files",
	storage.LossOfPending:       "the latest scrape of some classic histograms is missing; their next scrape, if any, brings its values",
	storage.LossOfDeduplication: "some clients' earlier batches are rejected; a retry of an earlier AddValues call may count twice",
	storage.LossOfWrites:        "the log is unreadable or absent, so any writes that arrived from that time on are missing",
}

func writeRestored(s cli.Streams, a *restoreArgs, r *raftfsm.Restored) error {
	formatEnd := func(unix int64) string {
		if unix <= window.MinTime || unix >= window.MaxTime {
			return ""
		}
		return a.output.Time(unix)
	}
	result := restoreResult{r.ID, r.State.Cluster.ID, r.State.Index, time.UnixMilli(r.State.ClockMs).UTC(), []lossResult{}}
	lost := cli.Table{Header: []string{"lost", "metric", "from", "to"}}
	explained := make(map[storage.LossKind]bool)
	for _, l := range r.Losses {
		row := lossResult{string(l.Kind), string(l.Metric), formatEnd(l.Span.From), formatEnd(l.Span.To)}
		result.Lost = append(result.Lost, row)
		lost.Add(row.Kind, cmp.Or(row.Metric, "*"), row.From, row.To)
		if !explained[l.Kind] {
			explained[l.Kind] = true
			cli.Notef(s.Err, "warning: lost %s: %s", l.Kind, lossExplanations[l.Kind])
		}
	}
	switch a.output.Format {
	case "json":
		return json.NewEncoder(s.Out).Encode(result)
	case "csv":
		return lost.WriteCSV(s.Out)
	}
	var t cli.Table
	t.Add("member", r.ID)
	t.Add("cluster", r.State.Cluster.ID)
	holds := fmt.Sprintf("everything up to log entry %d, of %s", r.State.Index, result.Clock.Local().Format("2006-01-02 15:04:05 -0700"))
	if len(r.Losses) > 0 {
		holds += ", except:"
	}
	t.Add("holds", holds)
	if a.AcceptDamage && len(r.Losses) == 0 {
		t.Add("lost", "nothing")
	}
	err := t.WriteFields(s)
	if err == nil && len(r.Losses) > 0 {
		err = lost.WriteText(s.Out)
	}
	if err != nil {
		return err
	}
	_, err = fmt.Fprint(s.Out, cli.Printable(fmt.Sprintf(`
next:
  1. dmt serve --dir %s --addr HOST:PORT
  2. for each other member, with an empty directory: dmt serve --dir NEW --join HOST:PORT
  3. dmt verify --addr HOST:PORT
`, shell.Quote(a.dir))))
	return err
}

const tokenResetAdvice = `"dmt token reset --dir DIR" creates an admin token`

// currentTokensNote describes the tokens after a restore that has taken them from the replaced member.
func currentTokensNote(list []storage.Token, now time.Time) string {
	if len(list) == 0 {
		return "this cluster has no tokens and requires none, like the replaced member; " + tokenResetAdvice
	}
	names := cmp.Or(formatValidTokens(list, now), "none; "+tokenResetAdvice)
	return "the replaced member's changes of tokens were kept; valid now: " + names
}

// validTokensWarning lists the valid tokens after a restore or recovery that had no record of later
// revocations. restorePoint is a phrase that describes the time of its state.
func validTokensWarning(list []storage.Token, restorePoint string, now time.Time) string {
	names := formatValidTokens(list, now)
	switch {
	case len(list) == 0:
		return fmt.Sprintf("warning: this cluster has no tokens and requires none, even if some were created after %s; %s", restorePoint, tokenResetAdvice)
	case names == "":
		return fmt.Sprintf("warning: all tokens have expired, and those created after %s are gone; %s", restorePoint, tokenResetAdvice)
	}
	return fmt.Sprintf("warning: these tokens are valid, even if they were revoked or rotated after %s: %s\n"+
		"Revoke or rotate such tokens again. Newer tokens and secrets are gone; %s.", restorePoint, names, tokenResetAdvice)
}

func formatValidTokens(list []storage.Token, now time.Time) string {
	valid := func(expiresMs int64) bool { return expiresMs == 0 || now.UnixMilli() < expiresMs }
	var names []string
	for _, t := range list {
		if valid(t.ExpiresMs) && slices.ContainsFunc(t.Secrets, func(s storage.Secret) bool { return valid(s.ExpiresMs) }) {
			names = append(names, fmt.Sprintf("%s (%s)", t.Name, t.Role))
		}
	}
	return strings.Join(names, ", ")
}
