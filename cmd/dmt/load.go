package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

type loadArgs struct {
	cli.Asker
	form  datafile.Options
	zone  string
	at    string
	files []string
	again bool

	noMetric error // --metric is missing
	dryRun   bool  // --check
}

func newLoadCmd(s cli.Streams) *cobra.Command {
	a := &loadArgs{}
	cmd := &cobra.Command{
		Use:   "load FILE...",
		Short: "Load measurements from files",
		Long: `Load reads CSV in any usual dialect, JSON lines and access logs, plain or compressed,
and "-" for stdin. The output of "dmt export" is loaded without --metric. The form of a file
is detected from its content and printed before anything is counted. If the content has
two readings, the error names the flag that decides.

Invalid rows are left out and kept in FILE.rejected.csv; the exit code is then 1, or 5 if
the cluster rejected rows. Within a week, a file is counted once: an interrupted load
continues, and of a file that has grown only the new rows are counted. --again counts all
rows once more.

docs/load.md has every form of a file, and a command for k6, JMeter, nginx, psql and others.`,
		Example: `  dmt load rtt.csv.gz --metric rtt_ms
  dmt load rtt.csv --metric rtt_ms --check
  dmt load a.csv b.csv --metric latency_us --time-column when --node-column host --value-column us
  dmt load k6.csv --metric http_ms --node gen-1 --where metric_name=http_req_duration --label-column status`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("FILE is missing")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			a.files = args
			a.noMetric = cli.Required(cmd, "metric")
			if !cmd.Flags().Changed("tz") && a.zone == "local" {
				a.zone = ""
			}
			return runLoad(cmd.Context(), s, a)
		},
	}
	a.declareFlags(cmd)
	return cmd
}

func (a *loadArgs) declareFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&a.form.Metric, "metric", "", "`name` of what was measured")
	f.StringVar(&a.form.TimeColumn, "time-column", "", "`column` that has the time, by name or number, or date,clock,zone, or none to use --at (default timestamp, or a usual name)")
	f.StringVar(&a.form.NodeColumn, "node-column", "", "`column` that has the node, or none to use --node (default node, or a usual name)")
	f.StringVar(&a.form.ValueColumn, "value-column", "", "`column` that has the value (default value, or a usual name)")
	f.StringVar(&a.form.Node, "node", "", "`node` of files that have no column for it")
	f.StringArrayVar(&a.form.LabelColumns, "label-column", nil, "`column` whose cells become a label, or label=column; may be repeated")
	f.StringVar(&a.form.Unit, "unit", "", "`unit` of the numbers, such as ns, ms, s or min, or none to ignore a unit in the header")
	f.StringVar(&a.at, "at", "", "`time` of all rows of a file without times, or from which relative times count")
	f.BoolVar(&a.form.Wide, "wide", false, "each column beside the time is a node")
	f.StringArrayVar(&a.form.Where, "where", nil, "only rows with `column=value`, or column!=value; two values for one column mean either")
	f.StringVar(&a.form.Delimiter, "delimiter", "", "what separates `fields`: comma, semicolon, tab, pipe, space or a character")
	f.StringVar(&a.form.Quotes, "quotes", "", "`meaning` of double quotes: csv if they enclose cells, none if they are text")
	f.StringVar(&a.form.Decimal, "decimal", "", "what stands before `decimals`: point or comma")
	f.StringVar(&a.form.TimeFormat, "time-format", "", "what times are, if the content leaves it open: a `form` of "+datafile.TimeFormats)
	f.StringVar(&a.zone, "tz", "local", "`zone` of times that name none: local, UTC, Europe/Berlin, +01:00")
	f.StringVar(&a.form.Encoding, "encoding", "", "`name` of the encoding, like windows-1252 (default UTF-8 or UTF-16)")
	f.BoolVar(&a.dryRun, "check", false, "read everything and count nothing; needs no cluster")
	f.BoolVar(&a.again, "again", false, "count what was loaded before once more")
	a.Asker.Flags(cmd)
	f.Lookup("timeout").Usage = loadTimeoutUsage
}

func runLoad(ctx context.Context, s cli.Streams, a *loadArgs) error {
	metric := window.Metric("")
	if a.noMetric == nil {
		var err error
		if metric, err = window.ParseMetric(a.form.Metric); err != nil {
			return err
		}
	}
	if err := a.checkForm(s, time.Now()); err != nil {
		return cli.UsageError{Err: err}
	}
	l := &loader{args: a, streams: s, metric: string(metric), counted: client.LoadStats{Refused: map[string]uint64{}}}
	defer l.forget()
	if err := l.openFiles(ctx); err != nil {
		return err
	}
	if a.dryRun {
		if err := l.announceAll(ctx, nil); err != nil {
			return err
		}
		l.say("nothing is counted, as --check asks")
		return errors.Join(l.summary(), l.verdict())
	}
	var err error
	if l.client, err = a.Open(); err != nil {
		return err
	}
	if err = l.all(ctx); err != nil && ctx.Err() != nil {
		err = cli.Failuref("interrupted")
	}
	err = errors.Join(err, l.close(context.WithoutCancel(ctx)))
	if err != nil && l.rows == 0 {
		return a.Where(err)
	}
	return errors.Join(l.summary(), a.Where(err), l.verdict())
}

func (a *loadArgs) checkForm(s cli.Streams, now time.Time) error {
	zone, err := cli.ParseLocation(a.zone)
	if err != nil {
		return err
	}
	if a.zone != "" {
		a.form.Location = zone
	}
	if a.at != "" {
		if a.form.At, _, err = window.ReadTime(a.at, now, zone); err != nil {
			return window.InField(err, "--at")
		}
		if later, _, err := window.ReadTime(a.at, now.Add(48*time.Hour), zone); err != nil || !later.Equal(a.form.At) {
			cli.Say(s.Err, "--at %s changes with the clock: to repeat or continue this load without counting rows twice, say --at %s",
				shell.Quote(a.at), window.FormatTime(a.form.At.Unix()))
		}
	}
	if a.again && a.dryRun {
		cli.Say(s.Err, "warning: --again has no effect with --check")
	}
	return a.form.Check()
}

// loader counts the rows of files.
type loader struct {
	args    *loadArgs
	streams cli.Streams
	metric  string
	files   []*loadFile // as in args
	client  *client.Client

	rows    uint64 // read, broken ones included
	broken  uint64
	counted client.LoadStats // sums of all files
	sent    uint64           // bytes
}

// loadFile is a file and what the first reading of it found.
type loadFile struct {
	*datafile.File
	name string

	rows, broken int
	content      [16]byte   // stands for the metric and all rows
	blocks       [][16]byte // the same for the first blockRows rows, twice as many, and so on
	allButLast   [16]byte   // the same without the last row, if that has no line end
	probe        overlapProbe
	first, last  int64
	tooOld       int // rows older than the cluster keeps
	rejects      *rejects
	rejectsErr   error // why there is no such file
}

// openFiles finds out how each file is written, before anything is sent.
func (l *loader) openFiles(ctx context.Context) error {
	for _, name := range l.args.files {
		bar := cli.NewBar(l.streams, "receiving", -1)
		f, err := l.open(ctx, name, bar)
		bar.Finish()
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		l.files = append(l.files, &loadFile{File: f, name: name})
		if !f.HasSketches() && l.args.noMetric != nil {
			return l.args.noMetric
		}
		if f.HasSketches() && l.args.noMetric == nil {
			return cli.Usagef("%s: written by dmt export, with a metric in each line: load it without --metric", name)
		}
	}
	return nil
}

// open opens a file. A named pipe is received like stdin, so that it can be interrupted.
func (l *loader) open(ctx context.Context, name string, progress io.Writer) (*datafile.File, error) {
	in := l.streams.In
	if name != "-" {
		in = cli.FileUntil(ctx, name)
	}
	return datafile.Open(name, io.TeeReader(in, progress), l.args.form)
}

// forget closes the files. What was kept of stdin has been read by then.
func (l *loader) forget() {
	for _, f := range l.files {
		_ = f.Close()
	}
}

func (l *loader) close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()
	err := l.client.Close(ctx)
	l.sent = l.client.Stats().BytesSent
	return err
}

func (l *loader) all(ctx context.Context) error {
	tiers, err := l.tiers(ctx)
	if err != nil {
		return err
	}
	if err := l.announceAll(ctx, tiers); err != nil {
		return err
	}
	total := int64(0)
	for _, f := range l.files {
		total += f.Size()
	}
	bar := cli.NewBar(l.streams, "loading", total)
	defer bar.Finish()
	loaded := make(map[[16]byte]string) // the names of the files, by the id of their load
	for _, f := range l.files {
		id := f.content
		if twin, ok := loaded[id]; ok && f.rows > 0 {
			cli.Say(bar.Above(), "warning: %s has the same rows as %s; named twice in one command, they are counted twice", f.name, twin)
		}
		for loaded[id] != "" {
			id = again(id)
		}
		loaded[id] = f.name
		if l.args.again {
			_, _ = rand.Read(id[:]) // never fails
		}
		if err := l.file(ctx, f, id, tiers, bar); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	return nil
}

// tiers asks the cluster how it keeps what it is sent.
func (l *loader) tiers(ctx context.Context) (window.Tiers, error) {
	ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()
	if err := l.args.Reach(ctx, l.client); err != nil {
		return nil, err
	}
	st, err := l.client.Status(ctx)
	if err != nil {
		return nil, err
	}
	var text strings.Builder
	for _, t := range st.Tiers {
		fmt.Fprintf(&text, "%s node=%s fleet=%s\n", t.Width, cmp.Or(t.KeepNode, "forever"), cmp.Or(t.KeepFleet, "forever"))
	}
	return window.ParseTiers(text.String())
}

func (l *loader) say(format string, args ...any) {
	cli.Say(l.streams.Err, format, args...)
}
