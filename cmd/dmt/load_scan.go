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

func (l *loader) announceAll(ctx context.Context, tiers window.Tiers) error {
	for _, f := range l.files {
		if err := l.announce(ctx, f, tiers); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	for _, f := range l.files {
		l.rows += uint64(f.rows + f.broken)
		l.broken += uint64(f.broken)
	}
	return nil
}

// announce reads a file once and says how it is understood and where its times will
// land, so that nobody counts what was meant otherwise, or waits for a load that will
// be refused. Without tiers it says nothing about the cluster.
func (l *loader) announce(ctx context.Context, f *loadFile, tiers window.Tiers) error {
	now, oldest, lands := time.Now().Unix(), window.MinTime, ""
	if tiers != nil {
		oldest = tiers.MaxPast(now)
	}
	form, warnings, err := l.scan(ctx, f, oldest)
	if err != nil {
		return err
	}
	defer func() {
		for _, text := range warnings {
			l.say("warning: %s: %s", f.name, text)
		}
	}()
	if f.first > f.last {
		l.say("%s: %s; no rows", f.name, form)
		return nil
	}
	if tiers != nil {
		lands = ", " + landing(tiers, f.first, f.last, now)
	}
	l.say("%s: %s; %s to %s%s", f.name, form, l.args.Time(f.first), l.args.Time(f.last), lands)
	if f.tooOld > 0 {
		l.say("%s: %d rows are older than anything the cluster keeps (since %s): they will be refused", f.name, f.tooOld, l.args.Time(oldest))
	}
	return nil
}

// scan reads a file once, names its broken rows, and returns how it is understood.
func (l *loader) scan(ctx context.Context, f *loadFile, oldest int64) (form string, warnings []string, err error) {
	bar := cli.NewBar(l.streams, "checking", f.Size())
	rows, err := f.Rows(bar)
	if err != nil {
		return "", nil, err
	}
	defer func() {
		err = errors.Join(err, rows.Close())
		l.rejected(f, err == nil)
	}()
	defer bar.Finish()
	f.first, f.last = window.MaxTime, window.MinTime
	sum := newContentSum(l.metric)
	for ctx.Err() == nil {
		r, err := rows.Read()
		switch refused, isRefused := errors.AsType[*datafile.RefusedRow](err); {
		case isRefused:
			l.reject(bar.Above(), f, refused)
			continue
		case errors.Is(err, io.EOF):
			f.content = sum.id()
			return rows.Form(), rows.Warnings(), nil
		case err != nil:
			return "", nil, err
		}
		if f.rows > 0 && f.rows%blockRows == 0 {
			f.blocks = append(f.blocks, sum.id())
		}
		if f.rows > 0 && rows.Unterminated() {
			f.allButLast = sum.id()
		}
		f.rows++
		sum.add(r)
		f.probe.add(r)
		f.first, f.last = min(f.first, r.Unix), max(f.last, r.Unix)
		if r.Unix < oldest {
			f.tooOld++
		}
	}
	return "", nil, ctx.Err()
}

// landing says which tiers values from first to last end up in: the finest that
// still keeps their time, so a coarser one the older they are.
func landing(tiers window.Tiers, first, last, now int64) string {
	finest, ok := tiers.Landing(last, now)
	if !ok {
		return "lands nowhere"
	}
	coarsest, _ := tiers.Landing(max(first, tiers.MaxPast(now)), now)
	if coarsest == finest {
		return fmt.Sprintf("lands in the %s tier, kept %s", finest.Width, window.FormatKeep(finest.KeepNode))
	}
	return fmt.Sprintf("lands in the %s to %s tiers, kept %s to %s", finest.Width, coarsest.Width,
		window.FormatKeep(finest.KeepNode), window.FormatKeep(coarsest.KeepNode))
}
