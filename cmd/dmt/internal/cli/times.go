package cli

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/window"
)

// Times holds the flags and arguments of a command that are times, and --tz, which comes with the first of
// them. A time without a zone, a calendar and steps of whole days follow the zone of --tz, or else the local one.
//
// A command calls ResolveTimes, ReadQuery or ReplacePeriod before it parses its times. They rewrite each
// time that depends on a zone as an absolute one, so no later parser and no member needs the zone.
type Times struct {
	cmd   *cobra.Command
	zone  *time.Location // of --tz; nil if it is unset
	times []timeText
	spans []spanText

	last, from, to, period *string // nil if the command lacks the flag

	dateOffsets         []int32  // of the dates that have been made absolute; see window.Query.DateOffsets
	hasRelativeCalendar bool     // ReadQuery has read a period or an exception that depends on the present
	warnings            []string // that have been printed
}

// spanText is a pair of flags that are the ends of a window.
type spanText struct {
	prefix   string // of the names "from" and "to"
	from, to *string
}

// timeText is a flag or an argument that is a time.
type timeText struct {
	name string // such as --from or TIME
	text *string
}

// TimeVar declares a flag that takes a time.
func (t *Times) TimeVar(cmd *cobra.Command, p *string, name, usage string) {
	keep := func(s string) (string, error) { return s, nil }
	cmd.Flags().Var(&flagValue[string]{p, keep, strings.Clone, "time"}, name, usage)
	t.TimeArg(cmd, p, "--"+name)
}

// TimeArg declares an argument that is a time. The command must store it in *p.
func (t *Times) TimeArg(cmd *cobra.Command, p *string, name string) {
	if t.cmd == nil {
		t.cmd = cmd
		cmd.Flags().Var(&flagValue[*time.Location]{&t.zone, parseZoneFlag, formatZoneFlag, "zone"}, "tz",
			"time zone of times without one: local, UTC, Europe/Berlin, +01:00 (default local)")

		// A DMT_TZ that was set for "dmt load" must not move the values of "dmt add".
		Must(cmd.Flags().SetAnnotation("tz", commandLineOnly, []string{"true"}))
	}
	t.times = append(t.times, timeText{name, p})
}

// WindowVars declares --last, --from and --to.
func (t *Times) WindowVars(cmd *cobra.Command, last, from, to *string) {
	t.last, t.from, t.to = last, from, to
	cmd.Flags().StringVar(last, "last", "", "use the window of this `duration` that ends now, or at --to")
	t.TimeVar(cmd, from, "from", "start of the window: 2026-11-23T10:00Z, 19:00 for today, or an age such as 1h or now-1h")
	t.TimeVar(cmd, to, "to", "end of the window (exclusive)")
	t.spans = append(t.spans, spanText{"", from, to})
}

// BaseWindowVars declares --base-from and --base-to.
func (t *Times) BaseWindowVars(cmd *cobra.Command, from, to *string) {
	t.TimeVar(cmd, from, "base-from", "start of the base window")
	t.TimeVar(cmd, to, "base-to", "end of the base window (exclusive)")
	t.spans = append(t.spans, spanText{"base-", from, to})
}

// PeriodVar declares --period. It must follow WindowVars.
func (t *Times) PeriodVar(cmd *cobra.Command, p *string) {
	t.period = p
	cmd.Flags().StringVar(p, "period", "",
		"use this calendar `period` as the window: 2026-11-23, 2026-W48, 2026-11, 2026-Q4, 2026, today, yesterday, "+
			"or this- or last-week, -month, -quarter or -year")
	cmd.Flags().Lookup("tz").Usage = "time zone of days, tables and times without one: local, UTC, Europe/Berlin, +01:00 (default local)"

	words := []string{"this-month", "last-month", "this-week", "last-week", "this-quarter", "last-quarter", "this-year", "last-year", "today", "yesterday"}
	Must(cmd.RegisterFlagCompletionFunc("period", cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)))
}

// Zone returns the zone of --tz, or else the local one. It fails if that is unknown.
func (t *Times) Zone() (*time.Location, error) {
	if t.zone != nil {
		return t.zone, nil
	}
	return localZone()
}

// ResolveTimes makes the times absolute. It leaves an invalid time to the command's parser.
func (t *Times) ResolveTimes(now time.Time) error {
	if t.period != nil && *t.period != "" && *t.last+*t.from+*t.to != "" {
		return Usagef("--period cannot be combined with --last, --from or --to")
	}

	// Absolute times no longer show a slip.
	for _, given := range t.spans {
		if slip := api.CheckWindowSlips(*given.from, *given.to, now, cmp.Or(t.zone, time.Local)); slip != nil {
			return window.InField(slip, "--"+given.prefix+slip.Field)
		}
	}

	for _, given := range t.times {
		if _, ok := given.readAsUTC(now); !ok {
			continue
		}
		zone, err := t.Zone()
		if err != nil {
			return err
		}

		at, form, err := timetext.Read(*given.text, now, zone)
		if err != nil {
			return window.InField(err, given.name)
		}
		if form == timetext.Date || form == timetext.Day {
			t.AddDates(at.Unix())
		}
		*given.text = window.FormatTime(at.Unix())
	}
	return nil
}

// AddDates records Unix times that stand for dates, and so may move to midnight UTC.
func (t *Times) AddDates(starts ...int64) {
	for _, start := range starts {
		year, month, day := time.Unix(start, 0).In(cmp.Or(t.zone, time.Local)).Date()
		offset := int32(time.Date(year, month, day, 0, 0, 0, 0, time.UTC).Unix() - start)
		if offset != 0 && !slices.Contains(t.dateOffsets, offset) {
			t.dateOffsets = append(t.dateOffsets, offset)
		}
	}
}

// DateOffsets returns window.Query.DateOffsets for the dates and the period that have been read.
func (t *Times) DateOffsets() []int32 { return t.dateOffsets }

// RequireZones rejects a time without a zone, unless --tz is given, or the local zone is UTC from that time and the
// present on. A command that removes data without a prompt calls it before ResolveTimes.
func (t *Times) RequireZones(now time.Time) error {
	local := window.ZoneOf(time.Local)
	if t.zone != nil || local.IsUTC() {
		return nil
	}

	last := local.Offsets[len(local.Offsets)-1]
	for _, given := range t.times {
		if at, ok := given.readAsUTC(now); ok && (last.Seconds != 0 || last.From > min(at.Unix(), now.Unix())) {
			return Usagef("%s %q has no zone, which --yes needs because %s is not always UTC; "+
				"choose with --tz local or --tz UTC; nothing was changed", given.name, *given.text, zoneName(time.Local))
		}
	}
	return nil
}

// readAsUTC returns false if the time is invalid, or does not depend on a zone.
func (t timeText) readAsUTC(now time.Time) (time.Time, bool) {
	at, form, err := timetext.Read(*t.text, now, time.UTC)
	return at, err == nil && (form == timetext.Local || form == timetext.Date || form == timetext.Day || form == timetext.Clock)
}

// ReadQuery parses a query request. It warns of steps and hours that are probably mistaken.
func (t *Times) ReadQuery(r *dmtv1.QueryRequest, now time.Time) (window.Query, error) {
	if err := t.ResolveTimes(now); err != nil {
		return window.Query{}, err
	}

	// An unknown local zone stops only a query that depends on it.
	zone, zoneErr := t.Zone()
	q, err := api.QueryIn(r, now, cmp.Or(zone, time.UTC))
	if err != nil {
		return q, err
	}
	if zoneErr != nil && (q.UsesCalendar() || q.Step >= window.Day.Duration()) {
		return q, zoneErr
	}

	if !q.Zone.IsUTC() {
		q.Zone.Name = zoneName(zone)
	}
	if q.Period != "" {
		t.AddDates(q.Span.From, q.Span.To)
	}
	q.DateOffsets = t.dateOffsets

	isRelative := func(text string) bool {
		written, _ := api.ReadSpan(text, now, zone) // QueryIn has accepted it
		return written.IsRelative()
	}
	if !strings.EqualFold(r.Period, string(q.Period)) || slices.ContainsFunc(r.Except, isRelative) {
		t.hasRelativeCalendar = true
	}

	for _, warning := range api.CalendarWarnings(r) {
		t.warnOnce("--" + warning)
	}
	return q, nil
}

// warnOnce prints a warning unless it has already. A command may read several queries.
func (t *Times) warnOnce(warning string) {
	if !slices.Contains(t.warnings, warning) {
		t.warnings = append(t.warnings, warning)
		Notef(t.cmd.ErrOrStderr(), "warning: %s", warning)
	}
}

// Period is the value of --period. The zero value stands for a window without one.
type Period struct {
	Name window.CalendarPeriod // absolute
	Span window.Span
	Zone window.Zone
}

// ReplacePeriod is ResolveTimes for a command whose only calendar flag is --period. It replaces that flag by
// --from and --to, which are dates. offset is the value of --offset.
func (t *Times) ReplacePeriod(now time.Time, offset string) (Period, error) {
	if *t.period == "" {
		return Period{}, t.ResolveTimes(now)
	}

	q, err := t.ReadQuery(&dmtv1.QueryRequest{Metric: "any", Period: *t.period, Offset: offset}, now)
	if err != nil {
		return Period{}, err
	}

	*t.period = ""
	*t.from, *t.to = window.FormatTime(q.Span.From), window.FormatTime(q.Span.To)
	return Period{Name: q.Period, Span: q.Span, Zone: q.Zone}, nil
}

// Previous returns the period before p.
func (p Period) Previous() (_ Period, err error) {
	// An absolute name does not depend on the present.
	if p.Name, err = p.Name.Previous(time.Time{}, p.Zone); err != nil {
		return Period{}, err
	}
	p.Span, err = p.Name.Span(time.Time{}, p.Zone)
	return p, err
}
