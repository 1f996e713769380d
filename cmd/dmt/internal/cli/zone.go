package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/window"
)

// isTZUnread reports whether TZ is set, and Go has silently taken UTC for it.
func isTZUnread() bool {
	value := strings.TrimPrefix(os.Getenv("TZ"), ":")
	return value != "" && value != "UTC" && time.Local.String() == "UTC"
}

// posixRule matches the names and offsets of a POSIX rule. Go checks only the dates after them, and would take
// Asia/Kolkata+05:30 for a zone west of Greenwich.
var posixRule = lazy.Regexp(`^` + posixName + posixOffset + `(` + posixName + `(` + posixOffset + `)?(,.*)?)?$`)

const (
	posixName   = `([A-Za-z]{3,}|<[A-Za-z0-9+-]{3,}>)`
	posixOffset = `[+-]?([01]?\d|2[0-4])(:[0-5]?\d){0,2}`
)

// AdoptPOSIXZone makes a rule in TZ, such as JST-9, the local zone, as the C library does. It must be called before
// any other goroutine uses the local zone.
func AdoptPOSIXZone() {
	rule := strings.TrimPrefix(os.Getenv("TZ"), ":")
	if !isTZUnread() || !posixRule().MatchString(rule) {
		return
	}

	// Go reads such a rule only at the end of a zone file (RFC 9636). This one has an empty block of version 1, and then
	// one unnamed zone, which applies if the rule is invalid.
	header := "TZif2" + strings.Repeat("\x00", 31)
	file := header + strings.Repeat("\x00", 8) + header + "\x00\x00\x00\x01\x00\x00\x00\x01" + strings.Repeat("\x00", 7) + "\n" + rule + "\n"

	zone, err := time.LoadLocationFromTZData(rule, []byte(file))
	if err != nil {
		return // localZone reports it
	}
	if name, _ := time.Now().In(zone).Zone(); name != "" {
		time.Local = zone
	}
}

// localZone returns the local zone for reading times, or an error if it is unknown.
func localZone() (*time.Location, error) {
	if isTZUnread() {
		return nil, Usagef("TZ=%.80q is not a time zone; set it to a name like Asia/Tokyo, or pass --tz", os.Getenv("TZ"))
	}
	return time.Local, nil
}

// ParseLocation returns the zone that --tz names.
func ParseLocation(name string) (*time.Location, error) {
	if name == "" || strings.EqualFold(name, "local") {
		return localZone()
	}
	l, err := api.LoadZone(name)
	return l, window.InField(err, "--tz")
}

// parseZoneFlag is ParseLocation for a flag's Set method. The empty name leaves the flag unset.
func parseZoneFlag(name string) (*time.Location, error) {
	if name == "" {
		return nil, nil
	}

	l, err := ParseLocation(name)
	if in, ok := errors.AsType[*window.InputError](err); ok {
		return nil, errors.New(in.Message) // FlagError names the flag
	}
	return l, err
}

func formatZoneFlag(l *time.Location) string {
	switch l {
	case nil:
		return ""
	case time.Local: // its name may be a path, which --tz rejects
		return "local"
	}
	return l.String()
}

var utcTime = lazy.Regexp(`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ`)

// inZoneOfFlag rewrites the UTC times in a member's message in the zone of --tz, or else the local one. The member
// knows the zone only if the request has a calendar.
func inZoneOfFlag(cmd *cobra.Command, message string) string {
	f := cmd.Flags().Lookup("tz")
	if f == nil {
		return message
	}
	location, err := ParseLocation(f.Value.String())
	if err != nil {
		return message
	}

	zone := window.ZoneOf(location)
	return utcTime().ReplaceAllStringFunc(message, func(text string) string {
		if unix, err := timetext.Parse(text, time.Time{}); err == nil {
			return zone.FormatTime(unix)
		}
		return text
	})
}

// zoneName returns a name such as Europe/Berlin. Go names the local zone "Local", or by the path of its file,
// unless TZ is a name.
func zoneName(l *time.Location) string {
	switch name := l.String(); {
	case name == "Local":
		return zoneNameOfFile("/etc/localtime")
	case filepath.IsAbs(name):
		return zoneNameOfFile(name)
	default:
		return name
	}
}

// zoneNameOfFile returns the name of a file in a zone database, or of the file that it links to. A copy of
// such a file does not contain its name.
func zoneNameOfFile(path string) string {
	// The first link has the name that was chosen. A further one may lead to another city with the same rules.
	candidates := []string{path}
	if target, err := os.Readlink(path); err == nil {
		candidates = append(candidates, target)
	}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		candidates = append(candidates, target)
	}

	for _, candidate := range candidates {
		if _, name, ok := strings.Cut(candidate, "zoneinfo/"); ok {
			return strings.TrimPrefix(name, "posix/")
		}
	}
	return "local time"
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

// DescribeSpan formats an absolute span for a confirmation. It gives the span in UTC, and also in the zone of
// --tz and in local time where they differ.
func (t *Times) DescribeSpan(s window.Span) string {
	text := s.String()
	switch {
	case s.IsAll():
		return text
	case s.From == window.MinTime:
		text = "before " + window.FormatTime(s.To)
	case s.To == window.MaxTime:
		text = "from " + window.FormatTime(s.From) + " without an end"
	}

	shown := []string{formatSpanIn(s, time.UTC)}
	for _, zone := range []*time.Location{t.zone, time.Local} {
		if zone == nil {
			continue
		}
		if inZone := formatSpanIn(s, zone); !slices.Contains(shown, inZone) {
			shown = append(shown, inZone)
			text += fmt.Sprintf(" (%s in %s)", inZone, zoneName(zone))
		}
	}
	return text
}

// formatSpanIn leaves out an open end.
func formatSpanIn(s window.Span, zone *time.Location) string {
	var words []string
	if s.From != window.MinTime {
		words = append(words, "from", time.Unix(s.From, 0).In(zone).Format(tableTimeLayout))
	}
	if s.To != window.MaxTime {
		words = append(words, "until", time.Unix(s.To, 0).In(zone).Format(tableTimeLayout))
	}
	return strings.Join(words, " ")
}
