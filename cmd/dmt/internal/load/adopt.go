package load

import (
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/window"
)

// The IDs of a load depend on its parsed rows. An earlier load may have parsed other rows from the same lines, if it
// decided otherwise about a header with numbers (see datafile.File.OtherReadings). Such a load is adopted: it is
// finished in its own reading, and then its lines get a done marker in the present one. From there on, the file is
// like any other that has grown.

// adoptEarlierLoads adopts the loads of another reading of f, if they end after those of plan. It returns the plan
// that applies afterwards.
func (l *loader) adoptEarlierLoads(ctx context.Context, f *loadFile, plan loadPlan, tiers window.Tiers, bar *cli.Bar) (loadPlan, error) {
	if plan.oldRowCount == f.rowCount {
		return plan, nil
	}
	other, earlier, err := l.findFurthestReading(ctx, f)
	if err != nil || earlier.oldLastLine <= plan.oldLastLine || earlier.oldLastLine < f.rows.firstLine {
		return plan, err
	}

	// The user may have deleted the values in order to replace them.
	if !earlier.hasRejections() && l.clusterHasNoValuesInRange(ctx, other) {
		return plan, nil
	}

	say := func(format string, args ...any) { cli.Notef(bar.Above(), format, args...) }
	say("warning: %s: an earlier load decided otherwise whether the first row is the header. The lines up to %d stay as it "+
		"read them; to replace them, delete their values and use --again", f.name, earlier.oldLastLine)

	// An interrupted load can be finished only with its own rows.
	counted := l.stats.Counted
	record, err := l.sendPlannedRows(ctx, other, earlier, func(loadRecord) error { return nil }, noBar, bar.Above())
	l.reportRefusedRows(other, tiers.Base(), say)
	if err == nil {
		record.isAdopted = true
		err = l.markLinesAsSent(ctx, f, earlier.oldLastLine, record)
	}
	if err != nil {
		say("%s: only partly loaded. %s", f.name, l.adviseAfterFailure(err))
		return plan, err
	}
	f.adoptedIngested, f.adoptedRefused = l.stats.Counted-counted, other.refusedValues

	plan, err = l.planLoad(ctx, f)
	plan.lineLoadedWithoutNewline = earlier.lineLoadedWithoutNewline
	return plan, err
}

// findFurthestReading returns the other reading of f whose earlier loads end last, and a plan with only their rows.
// The plan is empty if there are no such loads.
func (l *loader) findFurthestReading(ctx context.Context, f *loadFile) (furthest *loadFile, earlier loadPlan, _ error) {
	readings, err := f.OtherReadings()
	if err != nil {
		return nil, loadPlan{}, err
	}

	for _, reading := range readings {
		other := &loadFile{File: reading, name: f.name, isOtherReading: true}

		// A scan takes a third of a load's time. It is needless if the cluster lacks even the first row.
		if l.beginsInRangeOf(other, f) && l.clusterHasNoValuesInRange(ctx, f) {
			continue
		}

		if _, _, err := l.scanFile(ctx, other, window.MinTime); err != nil || other.rowCount == 0 {
			continue // an earlier load would have failed too
		}

		plan, err := l.planLoad(ctx, other)
		if err != nil {
			return nil, loadPlan{}, err
		}
		if plan.oldLastLine > earlier.oldLastLine {
			furthest, earlier = other, plan
		}
	}

	earlier.parts = slices.DeleteFunc(earlier.parts, func(p plannedRowRange) bool { return p.end > earlier.oldRowCount })
	return furthest, earlier, ctx.Err()
}

// beginsInRangeOf reports whether the first row of another reading lies in the time range of f. That reading may
// take its times from another column, or in another zone.
func (l *loader) beginsInRangeOf(other, f *loadFile) bool {
	rows, err := l.openRowStream(other, noBar)
	if err != nil {
		return false
	}

	first, err := rows.next()
	err = errors.Join(err, rows.Close())
	return err == nil && f.earliestTime <= first.Unix && first.Unix <= f.latestTime
}

// markLinesAsSent writes the done marker for the rows of f up to a line, with its record and resume hint.
func (l *loader) markLinesAsSent(ctx context.Context, f *loadFile, lastLine int, record loadRecord) error {
	rowCount, content, err := l.hashRowsUpToLine(f, lastLine)
	if err != nil {
		return err
	}

	done := deriveProducerID(doneID, content)
	load, err := l.beginLoad(ctx, done, client.LoadOptions{})
	if err != nil {
		return err
	}
	if err := writeRecord(ctx, load, done, record); err != nil {
		return err
	}
	return clienthook.MarkLoad(ctx, load, append(f.resumeHintIDs(rowCount), done)...)
}

// hashRowsUpToLine returns the number and the content hash of the rows of f that begin on or before a line.
func (l *loader) hashRowsUpToLine(f *loadFile, line int) (count int, content [16]byte, err error) {
	rows, err := l.openRowStream(f, noBar)
	if err != nil {
		return 0, content, err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()

	rows.hash = newContentHash(l.metric)
	for rows.rowsRead < f.rowCount {
		before := rows.hash.id()
		r, err := rows.next()
		if err != nil || r.Line > line {
			return rows.rowsRead - 1, before, err
		}
	}
	return rows.rowsRead, rows.hash.id(), nil
}
