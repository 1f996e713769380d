package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// errChanged aborts a load whose rows no longer match the content hash from the first pass. Loading
// the changed file may count some rows twice.
var errChanged = errors.New("the file changed while it was being loaded")

// rowStream yields the valid rows of a file and maintains their content hash.
type rowStream struct {
	*datafile.Reader
	hash       *contentHash
	rowsRead   int
	knownNodes knownNodes
}

func (l *loader) openRowStream(f *loadFile, progress io.Writer) (*rowStream, error) {
	r, err := f.Rows(progress)
	return &rowStream{Reader: r, hash: newContentHash(l.metric), knownNodes: l.knownNodes}, err
}

// next returns the next valid row. Callers read only rows that the first pass has seen, so EOF
// means that the file has changed.
func (s *rowStream) next() (datafile.Row, error) {
	for {
		r, err := s.Read()
		switch {
		case err == nil:
			r.Node = s.knownNodes.chooseNode(r)
			s.hash.add(r)
			s.rowsRead++
			return r, nil
		case errors.Is(err, io.EOF):
			return r, errChanged
		case !errors.As(err, new(*datafile.RejectedRow)):
			return r, err
		}
	}
}

// ingestFile sends the rows of a scanned file. Normally loadID is the hash of the file's content,
// and rows that earlier loads have sent are skipped. With any other ID, all rows are sent.
func (l *loader) ingestFile(ctx context.Context, f *loadFile, loadID [16]byte, tiers window.Tiers, bar *cli.Bar) error {
	say := func(format string, args ...any) { cli.Notef(bar.Above(), format, args...) }
	plan := planFullLoad(f, loadID)
	if loadID == f.contentID && f.rowCount > 0 {
		var err error
		if plan, err = l.planLoad(ctx, f); err != nil {
			return err
		}
		if plan.lineLoadedWithoutNewline > 0 {
			say("warning: %s: line %d had no newline during an earlier load; if it was incomplete, its truncated value may have been ingested", f.name, plan.lineLoadedWithoutNewline)
		}
		if warning := l.checkForDuplicates(ctx, f, plan.firstSeriesOfNewRows, tiers); warning != "" {
			say("warning: %s: %s", f.name, warning)
		}
	}
	before := l.stats
	err := l.sendPlannedRows(ctx, f, plan, bar)
	known, batches := l.stats.Known-before.Known, l.stats.Batches-before.Batches
	switch {
	case err != nil && l.args.loadAgain:
		say("%s: only partly loaded. Repeating the command with --again counts the loaded rows twice.", f.name)
	case err != nil:
		say("%s: only partly loaded. Repeat the command within a week to resume.", f.name)
	case known > 0 && batches == 0:
		say("%s: all of it was loaded before, so nothing was ingested; use --again to override. The cluster remembers a load for a week.", f.name)
	case plan.firstNewLine > 0:
		say("%s: the file has grown: skipped %d values that were loaded before; the new rows begin at line %d. Use --again to ingest all rows.", f.name, known, plan.firstNewLine)
	case known > 0:
		say("%s: skipped %d values that were loaded before", f.name, known)
	}
	return err
}

// sendPlannedRows sends the row ranges that the plan lists. Rows appended since the file was
// scanned are left for the next load.
func (l *loader) sendPlannedRows(ctx context.Context, f *loadFile, plan loadPlan, bar *cli.Bar) error {
	rows, err := l.openRowStream(f, bar)
	if err != nil {
		return err
	}
	for _, part := range plan.parts {
		if err = l.sendPart(ctx, rows, part, reportLoadWait(bar.Above(), f.name)); err != nil {
			break
		}
	}
	return errors.Join(err, rows.Close())
}

func (l *loader) sendPart(ctx context.Context, rows *rowStream, part plannedRowRange, onWait func(client.LoadWait)) error {
	beginCtx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()
	load, err := l.client.Load(beginCtx, part.id, client.LoadOptions{Timeout: l.args.Timeout, OnWait: onWait})
	if err != nil {
		return err
	}
	defer func() { l.addStats(load.Stats()) }()
	if err := load.Mark(ctx, part.markerIDsBeforeSend...); err != nil {
		return err
	}
	for rows.rowsRead < part.end {
		r, err := rows.next()
		switch {
		case err != nil:
		case !part.alreadyIngested:
			err = l.addRow(ctx, load, r)
		default:
			l.stats.Known += r.ValueCount()
			err = ctx.Err()
		}
		if err != nil {
			return err
		}
	}
	if rows.hash.id() != part.contentID {
		return errChanged
	}
	if err := load.Finish(ctx); err != nil {
		return err
	}
	return load.Mark(ctx, part.markerIDsAfterSend...)
}

func (l *loader) addRow(ctx context.Context, load *client.Load, r datafile.Row) error {
	at, metric := time.Unix(r.Unix, 0), cmp.Or(r.Metric, l.metric)
	if s := r.Exported; s != nil {
		return load.AddSketch(ctx, s.Metric, r.Node, at, time.Duration(s.Width)*time.Second, s.Sketch)
	}
	// A row with the count 1 has the same content hash as a row without a count, so it must also lead
	// to the same batches.
	if r.Count > 1 {
		var s sketch.Sketch
		addRowToSketch(&s, r)
		return load.AddSketch(ctx, metric, r.Node, at, 0, &s)
	}
	if n, whole := r.Value.Int64(); whole {
		return load.AddInt(ctx, metric, r.Node, at, n)
	}
	return load.Add(ctx, metric, r.Node, at, r.Value.Float64())
}

// addRowToSketch adds the value of a row to s, as often as the row counts.
func addRowToSketch(s *sketch.Sketch, r datafile.Row) {
	if n, whole := r.Value.Int64(); whole {
		s.AddIntN(n, r.ValueCount())
		return
	}
	_ = s.AddN(r.Value.Float64(), r.ValueCount()) // a sketch.Number is always finite
}

// addStats adds the statistics of one load to the totals.
func (l *loader) addStats(st client.LoadStats) {
	l.stats.Counted += st.Counted
	l.stats.Known += st.Known
	l.stats.Sketches += st.Sketches
	l.stats.Batches += st.Batches
	for reason, n := range st.Refused {
		l.stats.Refused[reason] += n
	}
}

// loadTimeoutUsage is the help for --timeout, which limits a stall and not the whole load.
const loadTimeoutUsage = "fail if no batch is acknowledged for this long, plus any retry delay requested by a busy cluster"

// reportLoadWait returns a callback that prints to w, every few seconds, the progress of a stalled
// load and the reason for the stall.
func reportLoadWait(w io.Writer, file string) func(client.LoadWait) {
	lines := &cli.ProgressLines{Streams: cli.Streams{Err: w}}
	return func(wait client.LoadWait) {
		text := "waiting for the cluster"
		if wait.Busy {
			text = "waiting for a busy cluster"
		}
		text += fmt.Sprintf(": %d values acknowledged", wait.Acknowledged)
		if wait.Stalled >= time.Second {
			text += fmt.Sprintf(", none for %v", wait.Stalled.Truncate(time.Second))
		}
		if wait.Err != nil {
			text += fmt.Sprintf("; last error: %.200s", wait.Err)
		}
		lines.Update(file, text)
	}
}
