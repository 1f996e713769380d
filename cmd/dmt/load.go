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
	"github.com/distributed-median-tracker/dmt/window"
)

type loadArgs struct {
	cli.Asker
	form  datafile.Options
	zone  string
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
		Long: `Load reads CSV in any usual dialect or JSON lines, plain or compressed, and "-" for
stdin. What "dmt export" wrote is counted as it was, without --metric. How a file is read is told from its content, and said before anything is counted.
Where the content has two readings, the error names the flag that decides.

Rows that cannot be read are left out and kept in FILE.rejected.csv; the exit code is
then 1, or 5 if the cluster refused rows. A file is counted once, however often it is
loaded within a week, and an interrupted load goes on. --again counts it once more.

docs/load.md has every form of a file, and how to correct rows.`,
		Example: `  dmt load rtt.csv.gz --metric rtt_ms
  dmt load rtt.csv --metric rtt_ms --check
  dmt load a.csv b.csv --metric latency_us --time-column when --node-column host --value-column us`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("FILE is missing")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			a.files = args
			a.noMetric = cli.Required(cmd, "metric")
			return runLoad(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringVar(&a.form.Metric, "metric", "", "`name` of what was measured")
	f.StringVar(&a.form.TimeColumn, "time-column", "", "`column` that has the time, by name or number, or date,clock (default timestamp, or a usual name)")
	f.StringVar(&a.form.NodeColumn, "node-column", "", "`column` that has the node (default node, or a usual name)")
	f.StringVar(&a.form.ValueColumn, "value-column", "", "`column` that has the value (default value, or a usual name)")
	f.StringVar(&a.form.Node, "node", "", "`node` of files that have no column for it")
	f.BoolVar(&a.form.Wide, "wide", false, "each column beside the time is a node")
	f.StringArrayVar(&a.form.Where, "where", nil, "only rows with `column=value`; may be repeated")
	f.StringVar(&a.form.Delimiter, "delimiter", "", "what separates `fields`: comma, semicolon, tab, pipe, space or a character")
	f.StringVar(&a.form.Decimal, "decimal", "", "what stands before `decimals`: point or comma")
	f.StringVar(&a.form.TimeFormat, "time-format", "", "what times are, if the content leaves it open: a `form` of "+datafile.TimeFormats)
	f.StringVar(&a.zone, "tz", "local", "`zone` of times that name none: local, UTC, Europe/Berlin, +01:00")
	f.StringVar(&a.form.Encoding, "encoding", "", "`name` of the encoding, like windows-1252 (default UTF-8 or UTF-16)")
	f.BoolVar(&a.dryRun, "check", false, "read everything and count nothing; needs no cluster")
	f.BoolVar(&a.again, "again", false, "count what was loaded before once more")
	a.Asker.Flags(cmd)
	f.Lookup("timeout").Usage = loadTimeoutUsage
	return cmd
}

func runLoad(ctx context.Context, s cli.Streams, a *loadArgs) error {
	metric := window.Metric("")
	if a.noMetric == nil {
		var err error
		if metric, err = window.ParseMetric(a.form.Metric); err != nil {
			return err
		}
	}
	if err := a.checkForm(); err != nil {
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

func (a *loadArgs) checkForm() (err error) {
	if a.form.Location, err = cli.ParseLocation(a.zone); err != nil {
		return err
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

	lines       int // with rows, or broken
	broken      int
	content     [16]byte // stands for the metric and all rows
	first, last int64
	tooOld      int // rows older than the cluster keeps
	rejects     *rejects
	rejectsErr  error // why there is no such file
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
	ids := make(map[[16]byte]bool)
	for _, f := range l.files {
		id := f.content
		for ids[id] { // named twice in one command, a file counts twice
			id = again(id)
		}
		ids[id] = true
		if l.args.again {
			_, _ = rand.Read(id[:]) // never fails
		}
		if err := l.file(ctx, f, id, bar); err != nil {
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

// file counts the rows of a file that scan has read.
func (l *loader) file(ctx context.Context, f *loadFile, id [16]byte, bar *cli.Bar) (err error) {
	rows, err := f.Rows(bar)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()
	load, err := l.begin(ctx, id, reportLoadWait(bar.Above(), f.name))
	if err != nil {
		return err
	}
	err = l.send(ctx, f, rows, load)
	st := load.Stats()
	l.add(st)
	say := func(format string, args ...any) { cli.Say(bar.Above(), format, args...) }
	switch {
	case err != nil && l.args.again:
		say("%s: not all of it is counted. What is counted counts once more when the command is repeated, as --again asks.", f.name)
	case err != nil:
		say("%s: not all of it is counted. The same command goes on where the cluster has it, within a week.", f.name)
	case st.Known > 0 && st.Batches == 0:
		say("%s: all of it was loaded before, and nothing is counted again; --again does that. The cluster remembers a load for a week.", f.name)
	case st.Known > 0:
		say("%s: %d values were loaded before, and are not counted again", f.name, st.Known)
	}
	return err
}

func (l *loader) begin(ctx context.Context, id [16]byte, onWait func(client.LoadWait)) (*client.Load, error) {
	ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()
	return l.client.Load(ctx, id, client.LoadOptions{Timeout: l.args.Timeout, OnWait: onWait})
}

// errChanged ends a load whose id stands for other rows. What a load of the file as
// it is now would count again is not known.
var errChanged = errors.New("the file was changed while it was loaded")

func (l *loader) send(ctx context.Context, f *loadFile, rows *datafile.Reader, load *client.Load) error {
	sum := newContentSum(l.metric)
	for range f.lines { // what was appended since is not announced
		r, err := rows.Read()
		refused := (*datafile.RefusedRow)(nil)
		switch {
		case errors.As(err, &refused):
			continue
		case errors.Is(err, io.EOF):
			return errChanged
		case err != nil:
			return err
		}
		sum.add(r)
		at := time.Unix(r.Unix, 0)
		if s := r.Stored; s != nil {
			err = load.AddSketch(ctx, s.Metric, r.Node, at, time.Duration(s.Width)*time.Second, s.Sketch)
		} else if n, whole := r.Value.Int64(); whole {
			err = load.AddInt(ctx, l.metric, r.Node, at, n)
		} else {
			err = load.Add(ctx, l.metric, r.Node, at, r.Value.Float64())
		}
		if err != nil {
			return err
		}
	}
	if sum.id() != f.content {
		return errChanged
	}
	return load.Finish(ctx)
}

// add adds up what became of the values of all files.
func (l *loader) add(st client.LoadStats) {
	l.counted.Counted += st.Counted
	l.counted.Known += st.Known
	l.counted.Sketches += st.Sketches
	l.counted.Batches += st.Batches
	for reason, n := range st.Refused {
		l.counted.Refused[reason] += n
	}
}
