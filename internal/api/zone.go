package api

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// LoadZone returns the time zone of a name like Europe/Berlin, or of an offset like
// +01:00 or +0100. The empty name is UTC. The error is a *window.InputError in the field "tz".
func LoadZone(name string) (*time.Location, error) {
	if strings.EqualFold(name, "UTC") {
		return time.UTC, nil
	}
	for _, layout := range []string{"-07:00", "-0700"} {
		if t, err := time.Parse(layout, name); err == nil {
			_, offset := t.Zone()
			return time.FixedZone(name[:3]+":"+name[len(name)-2:], offset), nil
		}
	}

	l, err := time.LoadLocation(name)
	if err != nil || name == "Local" { // the local zone differs between members
		return nil, &window.InputError{
			Field: "tz", Reason: window.ReasonUnknown,
			Message: fmt.Sprintf("%.40q is not a known time zone; use a name like Europe/Berlin, an offset like +01:00, or UTC", name),
		}
	}
	return l, nil
}

// zoneFromOffsets builds a zone from the offsets that the caller supplied in tz_offsets.
func zoneFromOffsets(r *dmtv1.QueryRequest) (window.Zone, error) {
	z, list := window.Zone{Name: r.GetTz()}, r.GetTzOffsets()
	for ; len(list) > 1 && int64(int32(list[1])) == list[1]; list = list[2:] {
		z.Offsets = append(z.Offsets, window.Offset{From: list[0], Seconds: int32(list[1])})
	}
	if len(list) > 0 {
		return z, &window.InputError{Field: "tz_offsets", Reason: ReasonRange, Message: "must be pairs of a time and an offset"}
	}
	return z, nil
}

// zoneToRequest copies the time zone of q to r if a calendar or steps of a day or more depend on it. A zone
// without a name is sent as "unnamed". The member echoes the name in its response.
func zoneToRequest(q window.Query, r *dmtv1.QueryRequest) {
	if q.Zone.IsUTC() || q.Step < window.Day.Duration() && !q.UsesCalendar() {
		return
	}
	r.Tz = cmp.Or(q.Zone.Name, "unnamed")
	for _, o := range q.Zone.Offsets {
		r.TzOffsets = append(r.TzOffsets, o.From, int64(o.Seconds))
	}
}

func zoneToResponse(a window.Answer, r *dmtv1.QueryResponse) {
	if a.Zone != "" {
		r.Tz = new(a.Zone)
	}
	if a.UTCUntil != 0 {
		r.UtcDaysUntil = TimeToProto(a.UTCUntil)
	}
}
