package cli

import (
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// ZoneFlag declares --tz.
func (o *Output) ZoneFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.tz, "tz", "", "time `zone` for daily steps, tables and times without a zone: local, UTC, Europe/Berlin, +01:00")
}

// Location returns the time zone for displaying times.
func (o *Output) Location() *time.Location {
	switch {
	case o.UTC:
		return time.UTC
	case o.zone != nil:
		return o.zone
	}
	return time.Local
}

// ReadQuery parses a query request, and chooses the time zone in which steps of whole days begin.
// That is the zone of --tz. Without --tz, it is the local zone if --from is written with the local
// UTC offset.
func (o *Output) ReadQuery(r *dmtv1.QueryRequest, now time.Time) (q window.Query, err error) {
	if o.tz != "" {
		if o.zone, err = ParseLocation(o.tz); err != nil {
			return q, err
		}
		return api.QueryIn(r, now, o.zone)
	}
	if q, err = api.QueryFromProto(r, now); err != nil || r.From == "" {
		return q, err
	}
	from, form, err := window.ReadTime(r.From, now, time.UTC)
	_, offset := from.Zone()
	// A "Z" suffix means UTC, even if the local offset is also zero on that day.
	if _, local := from.Local().Zone(); form == window.TimeZoned && from.Location() != time.UTC && offset == local {
		q.Zone = window.ZoneOf(time.Local)
	}
	return q, err
}

// NoteZone prints a note if the oldest steps of a result are UTC days instead of days in the
// requested time zone. It prints nothing for JSON output, which has a field for this.
func (o *Output) NoteZone(to io.Writer, answer window.Answer) {
	if answer.UTCUntil != 0 && o.Format != "json" {
		Notef(to, "steps until %s are UTC days: the buckets retained for that time are too wide to align with midnight in %s", o.Time(answer.UTCUntil), Cell(answer.Zone))
	}
}

// ParseLocation returns the zone that --tz names.
func ParseLocation(name string) (*time.Location, error) {
	if name == "" || strings.EqualFold(name, "local") {
		return time.Local, nil
	}
	l, err := api.LoadZone(name)
	return l, window.InField(err, "--tz")
}
