package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window"
)

func (l *loader) previewAllFiles(ctx context.Context, tiers window.Tiers) error {
	for _, f := range l.files {
		if err := l.previewFile(ctx, f, tiers); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	for _, f := range l.files {
		l.rowsRead += uint64(f.rowCount + f.invalidRowCount)
		l.invalidRowCount += uint64(f.invalidRowCount)
	}
	return nil
}

// previewFile scans a file and prints its detected format, its time range and the tiers that will store
// it. This lets the user notice a misread format or expired rows before anything is sent. If tiers
// is nil, retention is not reported.
func (l *loader) previewFile(ctx context.Context, f *loadFile, tiers window.Tiers) error {
	now, oldest, target := time.Now().Unix(), window.MinTime, ""
	if tiers != nil {
		oldest = tiers.MaxPast(now)
	}
	form, warnings, err := l.scanFile(ctx, f, oldest)
	if err != nil {
		return err
	}
	defer func() {
		for _, text := range warnings {
			l.printNote("warning: %s: %s", f.name, text)
		}
	}()
	if f.earliestTime > f.latestTime {
		l.printNote("%s: %s; no rows", f.name, form)
		return nil
	}
	if tiers != nil {
		target = ", " + describeTargetTiers(tiers, f.earliestTime, f.latestTime, now)
	}
	l.printNote("%s: %s; %s to %s%s", f.name, form, l.args.Time(f.earliestTime), l.args.Time(f.latestTime), target)
	if f.expiredRowCount > 0 {
		l.printNote("%s: %d rows are older than the retention cutoff (%s) and will be rejected", f.name, f.expiredRowCount, l.args.Time(oldest))
	}
	return nil
}

// scanFile makes the first pass over a file. It reports invalid rows, computes the content hashes and
// the time range, and returns a description of the detected format.
func (l *loader) scanFile(ctx context.Context, f *loadFile, oldest int64) (form string, warnings []string, err error) {
	bar := cli.NewBar(l.streams, "checking", f.Size())
	rows, err := f.Rows(bar)
	if err != nil {
		return "", nil, err
	}
	defer func() {
		err = errors.Join(err, rows.Close())
		l.finishRejectsFile(f, err == nil)
	}()
	defer bar.Finish()
	f.earliestTime, f.latestTime = window.MaxTime, window.MinTime
	sum := newContentHash(l.metric)
	for ctx.Err() == nil {
		r, err := rows.Read()
		switch refused, isRefused := errors.AsType[*datafile.RejectedRow](err); {
		case isRefused:
			l.rejectRow(bar.Above(), f, refused)
			continue
		case errors.Is(err, io.EOF):
			f.contentID = sum.id()
			return rows.DescribeFormat(), rows.Warnings(), nil
		case err != nil:
			return "", nil, err
		}
		if f.rowCount > 0 && f.rowCount%blockRows == 0 {
			f.contentIDsPerBlock = append(f.contentIDsPerBlock, sum.id())
		}
		if f.rowCount > 0 && rows.Unterminated() {
			f.contentIDWithoutLastRow = sum.id()
		}
		f.rowCount++
		sum.add(r)
		f.overlapSample.add(r)
		f.earliestTime, f.latestTime = min(f.earliestTime, r.Unix), max(f.latestTime, r.Unix)
		if r.Unix < oldest {
			f.expiredRowCount++
		}
	}
	return "", nil, ctx.Err()
}

// describeTargetTiers describes the tiers that will store values with times from first to last.
// Each value goes to the finest tier that still retains its time.
func describeTargetTiers(tiers window.Tiers, first, last, now int64) string {
	finest, ok := tiers.Landing(last, now)
	if !ok {
		return "older than all retention"
	}
	coarsest, _ := tiers.Landing(max(first, tiers.MaxPast(now)), now)
	if coarsest == finest {
		return fmt.Sprintf("stored in the %s tier, kept %s", finest.Width, window.FormatKeep(finest.KeepNode))
	}
	return fmt.Sprintf("stored in the %s to %s tiers, kept %s to %s", finest.Width, coarsest.Width,
		window.FormatKeep(finest.KeepNode), window.FormatKeep(coarsest.KeepNode))
}
