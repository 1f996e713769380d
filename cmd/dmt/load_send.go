package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window"
)

// errChanged ends a load whose id stands for other rows. A load of the changed file may
// count some of them again.
var errChanged = errors.New("the file was changed while it was loaded")

// rowStream yields the valid rows of a file and keeps their content sum.
type rowStream struct {
	*datafile.Reader
	sum  *contentSum
	read int
}

func (l *loader) stream(f *loadFile, progress io.Writer) (*rowStream, error) {
	r, err := f.Rows(progress)
	return &rowStream{Reader: r, sum: newContentSum(l.metric)}, err
}

// next returns the next valid row. The caller knows from the scan that there is one.
func (s *rowStream) next() (datafile.Row, error) {
	for {
		r, err := s.Read()
		switch {
		case err == nil:
			s.sum.add(r)
			s.read++
			return r, nil
		case errors.Is(err, io.EOF):
			return r, errChanged
		case !errors.As(err, new(*datafile.RefusedRow)):
			return r, err
		}
	}
}

// file counts the rows of a file that scan has read. An id other than that of its content
// counts all of them, whatever was loaded before.
func (l *loader) file(ctx context.Context, f *loadFile, id [16]byte, tiers window.Tiers, bar *cli.Bar) error {
	say := func(format string, args ...any) { cli.Say(bar.Above(), format, args...) }
	plan := planAll(f, id)
	if id == f.content && f.rows > 0 {
		var err error
		if plan, err = l.plan(ctx, f); err != nil {
			return err
		}
		if plan.cutLine > 0 {
			say("warning: %s: line %d had no line end when the file was loaded before; if it was incomplete, it may be counted as it was then", f.name, plan.cutLine)
		}
		if warning := l.findOverlap(ctx, f, plan.probe, tiers); warning != "" {
			say("warning: %s: %s", f.name, warning)
		}
	}
	before := l.counted
	err := l.send(ctx, f, plan, bar)
	known, batches := l.counted.Known-before.Known, l.counted.Batches-before.Batches
	switch {
	case err != nil && l.args.again:
		say("%s: not all of it is counted. What is counted counts once more when the command is repeated, as --again asks.", f.name)
	case err != nil:
		say("%s: not all of it is counted. The same command goes on where the cluster has it, within a week.", f.name)
	case known > 0 && batches == 0:
		say("%s: all of it was loaded before, and nothing is counted again; --again does that. The cluster remembers a load for a week.", f.name)
	case plan.newLine > 0:
		say("%s: the file has grown: %d values were loaded before, and are not counted again; the new rows begin in line %d. --again counts all rows.", f.name, known, plan.newLine)
	case known > 0:
		say("%s: %d values were loaded before, and are not counted again", f.name, known)
	}
	return err
}

// send carries out a plan. Rows that were appended since the scan are left for the next load.
func (l *loader) send(ctx context.Context, f *loadFile, plan loadPlan, bar *cli.Bar) error {
	rows, err := l.stream(f, bar)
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

func (l *loader) sendPart(ctx context.Context, rows *rowStream, part loadPart, onWait func(client.LoadWait)) error {
	beginCtx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()
	load, err := l.client.Load(beginCtx, part.id, client.LoadOptions{Timeout: l.args.Timeout, OnWait: onWait})
	if err != nil {
		return err
	}
	defer func() { l.add(load.Stats()) }()
	if err := load.Mark(ctx, part.marksBefore...); err != nil {
		return err
	}
	for rows.read < part.end {
		r, err := rows.next()
		switch {
		case err != nil:
		case !part.counted:
			err = l.addRow(ctx, load, r)
		case r.Stored != nil:
			l.counted.Known += r.Stored.Sketch.Count()
		default:
			l.counted.Known++
			err = ctx.Err()
		}
		if err != nil {
			return err
		}
	}
	if rows.sum.id() != part.content {
		return errChanged
	}
	if err := load.Finish(ctx); err != nil {
		return err
	}
	return load.Mark(ctx, part.marksAfter...)
}

func (l *loader) addRow(ctx context.Context, load *client.Load, r datafile.Row) error {
	at, metric := time.Unix(r.Unix, 0), cmp.Or(r.Metric, l.metric)
	if s := r.Stored; s != nil {
		return load.AddSketch(ctx, s.Metric, r.Node, at, time.Duration(s.Width)*time.Second, s.Sketch)
	}
	if n, whole := r.Value.Int64(); whole {
		return load.AddInt(ctx, metric, r.Node, at, n)
	}
	return load.Add(ctx, metric, r.Node, at, r.Value.Float64())
}

// add adds the statistics of one load to those of all files.
func (l *loader) add(st client.LoadStats) {
	l.counted.Counted += st.Counted
	l.counted.Known += st.Known
	l.counted.Sketches += st.Sketches
	l.counted.Batches += st.Batches
	for reason, n := range st.Refused {
		l.counted.Refused[reason] += n
	}
}
