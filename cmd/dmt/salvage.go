package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

type salvageArgs struct {
	cli.RequestFlags
	dir, file   string
	yes, dryRun bool
	progress    cli.ProgressLines
}

func newSalvageCmd(s cli.Streams) *cobra.Command {
	a := &salvageArgs{}
	cmd := &cobra.Command{
		Use:   "salvage DIR",
		Short: "Recover lost writes from a stopped member's data directory",
		Long: `Salvage restores acknowledged writes that a cluster has lost, for example because
members were restored from old disk images, or because a lagging member was used for
"dmt recover". DIR is a data directory that still has those writes: that of a stopped
member, or an older copy. It is not modified.

Salvage reads the Raft log in DIR, checks which of its batches the cluster at --addr
lacks, and lists their contents. After confirmation, it resubmits them with their
original producer IDs and sequence numbers. Each batch is therefore counted once, even
if salvage is repeated, several directories contain it, or its producer retries it.

OpenTelemetry and Prometheus data has no sequence numbers. For it, salvage compares each
stream's checkpoint and resubmits the missing values. Most active streams have already
repaired themselves by then.

Salvage reports the following, but cannot restore it:
  - Writes older than the log. They are merged into the member's state file, which you
    can query with "dmt query METRIC --file DIR/group-0/state.db".
  - Values of streams whose checkpoints are inconclusive. They are listed by metric.
  - Deletes, quarantines, and retention or clock changes. They are listed as commands.
  - Values that the cluster rejects, such as those past its retention. They are saved to
    a file. Query it with "dmt query METRIC --file FILE", or create a cluster from it
    with "dmt restore FILE --dir NEW --new-cluster".

Keep DIR if salvage fails or reports any of these, even if its exit code is 0. Keep it
too if the lost writes may be over a week old: salvage can overlook those that are no
longer in the log. Repeat any lost "dmt import".

Salvage asks for confirmation on a terminal; scripts must pass --yes.`,
		Example: "  dmt salvage dmt-data --dry-run\n  dmt salvage dmt-data --addr 127.0.0.1:7171 --yes",
		Args:    cli.ExactArgs("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.dir = args[0]
			return runSalvage(cmd.Context(), s, a)
		},
	}
	a.RequestFlags.Flags(cmd)
	f := cmd.Flags()
	f.Lookup("timeout").Usage = "timeout for each request to the cluster"
	f.StringVar(&a.file, "file", "", "`file` for values that the cluster rejects (default DIR.refused.db)")
	f.BoolVar(&a.dryRun, "dry-run", false, "list the missing data without changing anything")
	f.BoolVar(&a.yes, "yes", false, "skip the confirmation prompt")
	return cmd
}

func runSalvage(ctx context.Context, s cli.Streams, a *salvageArgs) (err error) {
	if !a.yes && !a.dryRun && (!s.InTerminal || !s.ErrTerminal) {
		return cli.Confirm(s, "") // without a terminal, Confirm returns the error that suggests --yes
	}
	a.file = cmp.Or(a.file, filepath.Clean(a.dir)+".refused.db")
	c, err := a.Open()
	if err != nil {
		return err
	}
	defer func() { err = a.WithAddresses(errors.Join(err, c.Close(ctx))) }()
	if err := a.WaitForMember(ctx, c); err != nil {
		return err
	}
	a.progress.Streams = s
	cli.AnnounceConversion(s, stateFile(a.dir))
	found, err := raftfsm.OpenSalvage(ctx, a.dir, func(n uint64) {
		if n%(1<<10) == 0 {
			a.progress.Update(a.dir, cli.WithThousands(n)+" log entries read")
		}
	})
	if err != nil {
		return cli.DirError(err)
	}
	defer func() { err = errors.Join(err, found.Close()) }()
	return a.resubmitMissing(ctx, s, found, salvageCluster{clienthook.Of(c), a.Timeout, found})
}

// resubmitMissing lists the data that the cluster lacks, and resubmits it after confirmation.
func (a *salvageArgs) resubmitMissing(ctx context.Context, s cli.Streams, found *raftfsm.Salvage, cluster salvageCluster) error {
	err := found.Compare(ctx, cluster)
	if other := (*raftfsm.OtherClusterError)(nil); errors.As(err, &other) {
		return cli.Failuref("%w; check --addr", err)
	}
	if err != nil {
		return err
	}
	r := newSalvageResult(found)
	if err := a.showMissing(s, r); err != nil {
		return err
	}
	if found.Missing > 0 && !a.dryRun {
		if !a.yes {
			if err := cli.Confirm(s, "Resubmit "+cli.Count(r.Missing.Batches, "batch")+"?"); err != nil {
				return err
			}
		}
		var done raftfsm.HandedIn
		done, err = found.HandIn(ctx, cluster, raftfsm.HandInOptions{Keep: a.file, Progress: func(n uint64) {
			a.progress.Update(a.dir, fmt.Sprintf("%s of %s batches resubmitted", cli.WithThousands(n), cli.WithThousands(r.Missing.Batches)))
		}})
		// Update the values that the cluster may or may not have, because resubmitting can change
		// that list.
		r.Unclear.Values, r.Unclear.Series = toSalvageSeries(found.Unclear)
		r.HandedIn = &salvageResubmitSummary{Batches: done.Batches, Values: done.Values, Refused: done.Refused}
		if len(done.Refused) > 0 {
			r.HandedIn.File = a.file
		}
		if err != nil {
			err = fmt.Errorf("%w; the batches resubmitted so far are ingested; run salvage again to resume", err)
		}
	}
	err = errors.Join(a.showResubmitted(s, r), err, r.exitError())

	// The exit code is 0 even if data remains behind, so say that the directory is still needed.
	isIncomplete := r.Merged > 0 || r.Streams > 0 || r.Unclear.Values > 0 || r.Missing.Doubtful > 0 || len(r.Commands) > 0
	if a.Format != "json" && (err != nil || isIncomplete) {
		cli.Notef(s.Err, "keep %s: it may have data that salvage has not restored", a.dir)
	}
	return err
}

// stateFile returns the path of the state file in a member's data directory.
func stateFile(dir string) string { return filepath.Join(dir, "group-0", "state.db") }

// salvageCluster adapts a client to the cluster interface that raftfsm.Salvage uses.
type salvageCluster struct {
	client  clienthook.Client
	timeout time.Duration // applies to each request
	salvage *raftfsm.Salvage
}

func (c salvageCluster) Settled(ctx context.Context, producers []storage.ProducerID) (raftfsm.SettledBatches, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	ids := make([][16]byte, len(producers))
	for i, id := range producers {
		ids[i] = id
	}
	got, err := c.client.Settled(ctx, ids)
	if err != nil {
		return raftfsm.SettledBatches{}, err
	}

	known := raftfsm.SettledBatches{
		ClusterID: got.GetClusterId(), ClockMs: got.GetClockMs(), Producers: make(map[storage.ProducerID]storage.ProducerState),
	}
	for _, p := range got.GetProducers() {
		known.Producers[storage.ProducerID(p.GetProducer())] = storage.ProducerState{Low: p.GetLow(), Ahead: p.GetAhead(), Hashes: p.GetHashes()}
	}
	return known, nil
}

// HandIn resubmits a batch under its original producer ID and sequence number, so that it is ingested once even if
// the producer also resends it.
func (c salvageCluster) HandIn(ctx context.Context, b *storage.Batch) (map[int]string, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	result, err := c.client.HandIn(ctx, &dmtv1.Batch{
		Producer: b.Producer[:], Seq: b.Seq, SeenMs: b.SeenMs,
		Salvaged: &dmtv1.Salvaged{Hash: b.Hash, Refused: b.Refused}, Entries: c.toEntries(b.Deltas),
	})

	// An old member is no fault of the batch, so it ends the salvage.
	if e, ok := errors.AsType[*client.RefusedError](err); ok && e.Reason != api.ReasonMemberTooOld {
		return nil, &raftfsm.BatchRefusedError{Reason: e.Reason, Message: e.Message}
	}
	if err != nil {
		return nil, err
	}

	// Only the first response identifies the rejected sketches. If it was lost, any of them may be one.
	refused := reasonsByEntry(result.GetRefused(), len(b.Deltas))
	if result.GetRefusedCount() > uint64(b.Refused)+uint64(len(refused)) {
		for i := range b.Deltas {
			refused[i] = client.ReasonRefused
		}
	}
	return refused, nil
}

func (c salvageCluster) HandInMarked(ctx context.Context, list []storage.Marked) (raftfsm.MarkedAnswers, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	request := &dmtv1.HandInStreamsRequest{ClusterId: c.salvage.ClusterID}
	for _, m := range list {
		mark := m.Marks[0]
		request.Streams = append(request.Streams, &dmtv1.SalvagedStream{
			Stream: mark.Key[:], Before: mark.Before, Memory: mark.Value, Entries: c.toEntries(m.Deltas),
		})
	}

	res, err := c.client.HandInStreams(ctx, request)
	if err != nil {
		return raftfsm.MarkedAnswers{}, err
	}
	if len(res.GetStreams()) != len(list) {
		return raftfsm.MarkedAnswers{}, fmt.Errorf("decode response: got %d results for %d streams", len(res.GetStreams()), len(list))
	}

	answers := raftfsm.MarkedAnswers{KnownFromMs: res.GetKnownFromMs()}
	for i, m := range res.GetStreams() {
		refused := reasonsByEntry(m.GetRefused(), len(list[i].Deltas))
		answers.Answers = append(answers.Answers, raftfsm.MarkedAnswer{Counted: m.GetCounted(), Refused: refused, Mark: m.GetMemory()})
	}
	return answers, nil
}

func (c salvageCluster) toEntries(deltas []storage.Delta) []*dmtv1.Entry {
	entries := make([]*dmtv1.Entry, len(deltas))
	for i, d := range deltas {
		entries[i] = &dmtv1.Entry{Metric: d.Metric, Node: d.Node, Start: d.Start, Sketch: d.Sketch, WidthS: uint32(c.salvage.Width(d.Metric, d.Start))}
	}
	return entries
}

// reasonsByEntry returns the reason for each rejected one of entryCount entries, keyed by its index.
func reasonsByEntry(refusals []*dmtv1.Refusal, entryCount int) map[int]string {
	reasons := make(map[int]string, len(refusals))
	for _, r := range refusals {
		if uint64(r.GetEntry()) < uint64(entryCount) {
			reasons[int(r.GetEntry())] = r.GetReason()
		}
	}
	return reasons
}

// salvageResult is the JSON report of a salvage. Counts are strings, as in all JSON output.
type salvageResult struct {
	Member    string `json:"member"`
	ClusterID string `json:"cluster_id"`
	Missing   struct {
		Batches  uint64          `json:"batches,string"`
		Values   uint64          `json:"values,string"`
		Doubtful uint64          `json:"doubtful_batches,string"`
		Series   []salvageSeries `json:"series"`
	} `json:"missing"`
	Unclear    possiblyLostStreamValues `json:"unclear"`
	Merged     uint64                   `json:"merged_batches,string"`
	Streams    uint64                   `json:"merged_streams,string"`
	Commands   []string                 `json:"commands"`
	Unreadable []string                 `json:"unreadable"`
	HandedIn   *salvageResubmitSummary  `json:"handed_in,omitempty"`
}

type salvageSeries struct {
	Metric string `json:"metric"`
	Node   string `json:"node"`
	From   string `json:"from"`
	To     string `json:"to"`
	Values uint64 `json:"values,string"`

	span window.Span
}

// possiblyLostStreamValues lists the stream values for which salvage cannot determine whether the
// cluster has them.
type possiblyLostStreamValues struct {
	Values uint64          `json:"values,string"`
	Series []salvageSeries `json:"series"`
}

type salvageResubmitSummary struct {
	Batches uint64     `json:"batches,string"`
	Values  uint64     `json:"values,string"`
	Refused cli.Counts `json:"refused"`
	File    string     `json:"file,omitempty"` // path of the file with the rejected values
}

func newSalvageResult(s *raftfsm.Salvage) *salvageResult {
	r := &salvageResult{Member: s.ID, ClusterID: s.ClusterID, Merged: s.Merged, Streams: uint64(s.MergedStreams), Commands: []string{}, Unreadable: append([]string{}, s.Unreadable...)}
	r.Missing.Batches, r.Missing.Doubtful = uint64(s.Missing), uint64(s.Doubtful)
	r.Missing.Values, r.Missing.Series = toSalvageSeries(s.Values)
	r.Unclear.Values, r.Unclear.Series = toSalvageSeries(s.Unclear)
	if s.UnreadableMore > 0 {
		r.Unreadable = append(r.Unreadable, fmt.Sprintf("%d more", s.UnreadableMore))
	}
	for i := range s.Commands {
		r.Commands = append(r.Commands, adminCommandLine(&s.Commands[i]))
	}
	return r
}

func toSalvageSeries(list []raftfsm.SalvageValues) (values uint64, series []salvageSeries) {
	series = make([]salvageSeries, len(list))
	for i, v := range list {
		values += v.Values
		series[i] = salvageSeries{Metric: v.Metric, Node: v.Node, From: window.FormatTime(v.Span.From), To: window.FormatTime(v.Span.To), Values: v.Values, span: v.Span}
	}
	return values, series
}

// adminCommandLine returns the dmt command line that would repeat an admin entry of the log.
func adminCommandLine(e *storage.Entry) string {
	choice := func(verb string, d *storage.Deletion) string {
		words := []string{"dmt", verb, d.Metric}
		for _, n := range d.Nodes {
			words = append(words, "--node", n)
		}
		// The log entry stores node patterns. If a pattern could be mistaken for a node name, state
		// the syntax explicitly.
		if slices.ContainsFunc(d.Nodes, window.AmbiguousNode) {
			words = append(words, "--node-syntax", window.PatternNodes.String())
		}
		if d.Span.From > window.MinTime {
			words = append(words, "--from", window.FormatTime(d.Span.From))
		}
		if d.Span.To < window.MaxTime {
			words = append(words, "--to", window.FormatTime(d.Span.To))
		}
		return shell.Join(words...)
	}
	switch e.Kind {
	case storage.KindDelete:
		return choice("delete", e.Deletion)
	case storage.KindQuarantine:
		if e.Quarantine.Release {
			return choice("release", &e.Quarantine.Deletion)
		}
		return choice("quarantine", &e.Quarantine.Deletion) + " --reason " + shell.Quote(e.Quarantine.Reason)
	case storage.KindRetention:
		return "dmt retention set, to " + strings.Join(strings.Split(strings.TrimSpace(e.Tiers.String()), "\n"), ", ")
	case storage.KindRetentionRule:
		return retentionRuleCommand(*e.RetentionRule)
	case storage.KindSetClock:
		return "dmt clock set " + window.FormatTime(e.SetMs/1000)
	}
	return "dmt clock accept"
}

// showMissing prints the data that the cluster lacks.
func (a *salvageArgs) showMissing(s cli.Streams, r *salvageResult) error {
	if a.Format == "json" {
		return nil // JSON output is a single report, which is printed at the end
	}
	t := cli.Table{Header: []string{"metric", "node", "from", "to", "values"}}
	for _, v := range r.Missing.Series {
		t.Add(v.Metric, v.Node, a.Time(v.span.From), a.Time(v.span.To), fmt.Sprint(v.Values))
	}
	if err := a.Write(s.Out, t, nil); err != nil {
		return err
	}
	cli.Notef(s.Err, "the log of %s has %s with %s that the cluster lacks", cmp.Or(r.Member, a.dir), cli.Count(r.Missing.Batches, "batch"), cli.Count(r.Missing.Values, "value"))
	if n := r.Missing.Doubtful; n > 0 {
		cli.Notef(s.Err, "%s of these are too old to be deduplicated, so the cluster will reject them", cli.WithThousands(n))
	}
	if r.Merged > 0 {
		cli.Notef(s.Err, "the cluster also lacks %s that are only in this directory's state file and cannot be "+
			"resubmitted; to query them: dmt query METRIC --file %s",
			cli.Count(r.Merged, "batch"), shell.Quote(stateFile(a.dir)))
	}
	if r.Streams > 0 {
		cli.Notef(s.Err, "this directory's state file may have older values of %s from OpenTelemetry or Prometheus "+
			"that the cluster lacks; they cannot be resubmitted; to query them: dmt query METRIC --file %s",
			cli.Count(r.Streams, "stream"), shell.Quote(stateFile(a.dir)))
	}
	if len(r.Commands) > 0 {
		cli.Notef(s.Err, "the cluster may have lost these commands, which salvage does not repeat:\n  %s", strings.Join(r.Commands, "\n  "))
	}
	return nil
}

// showResubmitted prints how many values were resubmitted and how many were rejected. With JSON
// output, it prints the whole salvage report instead.
func (a *salvageArgs) showResubmitted(s cli.Streams, r *salvageResult) error {
	if a.Format == "json" {
		return json.NewEncoder(s.Out).Encode(r)
	}
	if u := r.Unclear; u.Values > 0 {
		cli.Notef(s.Err, "cannot determine whether the cluster has %s from OpenTelemetry or Prometheus; not resubmitted:\n  %s", cli.Count(u.Values, "value"), strings.Join(u.formatPerMetric(), "\n  "))
	}
	h := r.HandedIn
	if h == nil {
		return nil
	}
	cli.Notef(s.Err, "resubmitted and ingested: %s with %s", cli.Count(h.Batches, "batch"), cli.Count(h.Values, "value"))
	if refused := h.Refused.Total(); refused > 0 {
		cli.Notef(s.Err, "rejected and saved in %s: %s; to query them: dmt query METRIC --file %s", h.File, cli.Count(refused, "value"), shell.Quote(h.File))
	}
	return nil
}

// maxUnclearMetrics limits the metrics that possiblyLostStreamValues.formatPerMetric lists. JSON
// output lists them all.
const maxUnclearMetrics = 20

// formatPerMetric returns one line per metric with its number of values, up to maxUnclearMetrics.
func (u possiblyLostStreamValues) formatPerMetric() []string {
	var lines []string
	for rest := u.Series; len(rest) > 0; {
		n, values := 0, uint64(0)
		for ; n < len(rest) && rest[n].Metric == rest[0].Metric; n++ {
			values += rest[n].Values
		}
		lines = append(lines, fmt.Sprintf("%s: %s", rest[0].Metric, cli.WithThousands(values)))
		rest = rest[n:]
	}
	if more := len(lines) - maxUnclearMetrics; more > 0 {
		lines = append(lines[:maxUnclearMetrics], fmt.Sprintf("%d more metrics, which --json lists", more))
	}
	return lines
}

// exitError returns an error with the right exit code if values were rejected or part of the
// directory was unreadable.
func (r *salvageResult) exitError() error {
	if h := r.HandedIn; h != nil && h.Refused.Total() > 0 {
		return &client.RefusedError{Reason: strings.Join(slices.Sorted(maps.Keys(h.Refused)), ", "), Values: h.Refused.Total(), Message: "all other values were resubmitted"}
	}
	if len(r.Unreadable) > 0 {
		return cli.Failure{Err: errors.New("part of the directory cannot be read:\n" + strings.Join(r.Unreadable, "\n"))}
	}
	return nil
}
