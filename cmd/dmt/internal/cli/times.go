package cli

import (
	"fmt"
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
// them. A time without a zone is in the zone of --tz. Without --tz, it is local if the command line has a
// calendar flag, and otherwise in UTC.
//
// A command calls ResolveTimes, ReadQuery or ReplacePeriod before it parses its times. They rewrite each
// time that depends on a zone as an absolute one, so no later parser and no member needs the zone.
type Times struct {
	cmd   *cobra.Command
	zone  *time.Location // of --tz; nil if it is unset
	times []timeText
	spans []spanText

	last, from, to, period *string // nil if the command lacks the flag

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
			"time zone of times without one: local, UTC, Europe/Berlin, +01:00 (default UTC)")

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
	cmd.Flags().Lookup("tz").Usage = "time zone of the calendar, tables and times without one: local, UTC, Europe/Berlin, +01:00 " +
		"(default: times are read as UTC, or as local time with a calendar flag such as --period)"

	words := []string{"this-month", "last-month", "this-week", "last-week", "this-quarter", "last-quarter", "this-year", "last-year", "today", "yesterday"}
	Must(cmd.RegisterFlagCompletionFunc("period", cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)))
}

// ResolveTimes makes the times absolute, for a command without calendar flags. It leaves an invalid time to
// the command's parser.
func (t *Times) ResolveTimes(now time.Time) error {
	_, err := t.resolve(now, false)
	return err
}

// RequireZones rejects a time without a zone if it would mean something else in the local zone. A command that changes
// data calls it before ResolveTimes, whose warning would come too late.
func (t *Times) RequireZones(now time.Time) error {
	isZoneless := func(given timeText) bool {
		_, ok := given.readAsUTC(now)
		return ok
	}
	if _, err := localZone(); err != nil && t.zone == nil && slices.ContainsFunc(t.times, isZoneless) {
		return err
	}

	if doubt := t.describeZonelessTimes(now); doubt != "" {
		return Usagef("%s; nothing was changed", doubt)
	}
	return nil
}

// ResolveQueryTimes is ResolveTimes for the flags of a query, which may include a calendar.
func (t *Times) ResolveQueryTimes(r *dmtv1.QueryRequest, now time.Time) error {
	_, err := t.resolve(now, api.CalendarField(r) != "")
	return err
}

// resolve makes the times absolute, and returns the zone in which it has read them.
func (t *Times) resolve(now time.Time, usesCalendar bool) (*time.Location, error) {
	if t.period != nil && *t.period != "" && *t.last+*t.from+*t.to != "" {
		return nil, Usagef("--period cannot be combined with --last, --from or --to")
	}

	zone := time.UTC
	switch {
	case t.zone != nil:
		zone = t.zone
	case usesCalendar:
		var err error
		if zone, err = localZone(); err != nil {
			return nil, err
		}
	default:
		if doubt := t.describeZonelessTimes(now); doubt != "" {
			t.warnOnce(doubt)
		}
	}

	// Absolute times no longer show a slip.
	for _, given := range t.spans {
		if slip := api.CheckWindowSlips(*given.from, *given.to, now, zone); slip != nil {
			return nil, window.InField(slip, "--"+given.prefix+slip.Field)
		}
	}

	for _, given := range t.times {
		if _, ok := given.readAsUTC(now); !ok {
			continue
		}

		at, _, err := timetext.Read(*given.text, now, zone)
		if err != nil {
			return nil, window.InField(err, given.name)
		}
		*given.text = window.FormatTime(at.Unix())
	}
	return zone, nil
}

// readAsUTC returns false if the time is invalid, or does not depend on a zone.
func (t timeText) readAsUTC(now time.Time) (time.Time, bool) {
	at, form, err := timetext.Read(*t.text, now, time.UTC)
	return at, err == nil && (form == timetext.Local || form == timetext.Date || form == timetext.Day || form == timetext.Clock)
}

// describeZonelessTimes returns one sentence on all times that would mean something else in the local zone, or "" if
// there are none or --tz has settled it.
func (t *Times) describeZonelessTimes(now time.Time) string {
	if t.zone != nil {
		return ""
	}

	var first string
	var others []string

	for _, given := range t.times {
		utc, ok := given.readAsUTC(now)
		if !ok {
			continue
		}

		local, _, err := timetext.Read(*given.text, now, time.Local)
		localReading := local.Format(tableTimeLayout)
		if err != nil { // the local clocks skip that time, or show it twice
			localReading = utc.Format(time.DateTime)
		}

		switch {
		case err == nil && local.Equal(utc):
		case first == "":
			first = fmt.Sprintf("%s %q has no zone, so it means %s UTC (%s) and not %s in %s", given.name, *given.text,
				utc.Format(time.DateTime), utc.Local().Format(tableTimeLayout), localReading, zoneName(time.Local))
		default:
			others = append(others, given.name)
		}
	}

	if first == "" {
		return ""
	}
	if len(others) > 0 {
		first += "; likewise " + strings.Join(others, ", ")
	}
	return first + "; choose with --tz local or --tz UTC"
}

// ReadQuery parses a query request. Its calendar and its steps of whole days follow the zone in which its
// times are read. It warns of steps and hours that are probably mistaken.
func (t *Times) ReadQuery(r *dmtv1.QueryRequest, now time.Time) (window.Query, error) {
	zone, err := t.resolve(now, api.CalendarField(r) != "")
	if err != nil {
		return window.Query{}, err
	}

	q, err := api.QueryIn(r, now, zone)
	if err != nil {
		return q, err
	}
	if q.UsesCalendar() && !q.Zone.IsUTC() {
		q.Zone.Name = zoneName(zone)
	}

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

// ReadQueryWithLocalDays is ReadQuery for the commands whose days are also local if nothing else gives a
// zone, and --from is written with the local UTC offset.
func (t *Times) ReadQueryWithLocalDays(r *dmtv1.QueryRequest, now time.Time) (window.Query, error) {
	q, err := t.ReadQuery(r, now)
	if err != nil || t.zone != nil || q.UsesCalendar() || r.From == "" {
		return q, err
	}

	from, form, err := timetext.Read(r.From, now, time.UTC)
	_, offset := from.Zone()
	// A "Z" suffix means UTC, even if the local offset is also zero on that day.
	if _, local := from.Local().Zone(); form == timetext.Zoned && from.Location() != time.UTC && offset == local {
		q.Zone = window.ZoneOf(time.Local)
	}
	return q, err
}

// Period is the value of --period. The zero value stands for a window without one.
type Period struct {
	Name window.CalendarPeriod // absolute
	Span window.Span
	Zone window.Zone
}

// ReplacePeriod is ResolveTimes for a command whose only calendar flag is --period. It replaces that flag by
// --from and --to, so the period is widened to whole buckets like any span. offset is the value of --offset.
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
