package datafile

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

var (
	zoneOffsetPattern = lazy.Regexp(`(?i)(?:utc|gmt) ?[-+]\d[\d:.,]{0,4}`)
	zoneRegionPattern = lazy.Regexp(`\b(?:Africa|America|Antarctica|Asia|Atlantic|Australia|Canada|Etc|Europe|Indian|Pacific|US)/[A-Za-z][\w/+-]*`)
	// bracketedZonePattern matches zone spellings that are recognised only inside brackets, because
	// they are ambiguous elsewhere.
	bracketedZonePattern = lazy.Regexp(`^(?:[-+]\d\d(?::?\d\d)?|Z|[PMCE]T|.* (?:Standard|Daylight|Summer|European) Time|(?:Pacific|Mountain|Central|Eastern|Atlantic)(?: Time)?)$`)
	// windowsZoneBiasPattern extracts the zone, in minutes behind UTC, from the header of a Windows
	// performance log.
	windowsZoneBiasPattern = lazy.Regexp(`^\(PDH-.*\((-?\d{1,3})\)$`)

	zoneAbbreviations = strings.Fields(`utc gmt zulu cet cest mez mesz eet eest bst msk ist sgt hkt jst kst aest aedt awst nzst nzdt
		est edt cst cdt mst mdt pst pdt akst akdt hst brt sast acst acdt wib wat wet ast adt ict pkt pht nst`)
)

// zoneInName returns the time zone in the name of a column, as in time_utc, "Time (UTC+2)",
// "Time (CET)" and "time [Europe/Berlin]", or "".
func zoneInName(name string) string {
	name = strings.ReplaceAll(name, "\u2212", "-")
	if m := windowsZoneBiasPattern().FindStringSubmatch(name); m != nil {
		minutes, _ := strconv.Atoi(m[1]) // cannot fail: the pattern matched digits
		return time.Unix(0, 0).In(time.FixedZone("", -60*minutes)).Format("-07:00")
	}
	for _, form := range []*regexp.Regexp{zoneOffsetPattern(), zoneRegionPattern()} {
		if zone := form.FindString(name); zone != "" {
			return zone
		}
	}
	if plain := canonicalName(name); plain != "utc" && (strings.HasPrefix(plain, "utc") || strings.HasSuffix(plain, "utc")) && len(units.SplitWords(name)) == 1 {
		return "UTC" // the column name is a single word that starts or ends with "utc", such as UTCTime
	}
	for i, word := range units.SplitWords(name) {
		// In "Est. Time" and est_time, "est" means estimated, not Eastern Standard Time. So a zone
		// abbreviation at the start of the name must be in upper case, unless it is UTC or GMT.
		lower := strings.ToLower(word)
		if slices.Contains(zoneAbbreviations, lower) && (i > 0 || lower == "utc" || lower == "gmt" || word == strings.ToUpper(word)) {
			return word
		}
	}
	for _, m := range bracketedTextPattern().FindAllStringSubmatch(name, 4) {
		if bracketedZonePattern().MatchString(m[1]) {
			return m[1]
		}
	}
	return ""
}

// isZone reports whether a cell is a time zone and nothing else.
func isZone(cell string) bool {
	return cell != "" && len(cell) < 64 && zoneInName("("+cell+")") == cell
}

// loadZone resolves a UTC offset, "UTC" or a zone name such as Europe/Berlin. An abbreviation such
// as CST is an error, because several zones use it.
func loadZone(text string) (*time.Location, error) {
	if strings.Contains(text, "/") {
		if loc, err := time.LoadLocation(text); err == nil {
			return loc, nil
		}
	}
	var d parsedDate
	p := dateScanner{strings.ReplaceAll(strings.Replace(strings.ToUpper(text), "ZULU", "Z", 1), " ", "")}
	switch err := p.scanZone(&d); {
	case err != nil || !d.hasUTCOffset || p.rest != "":
		return nil, fmt.Errorf("%.40q is not a known time zone", text)
	case d.utcOffsetSeconds == 0:
		return time.UTC, nil
	}
	return time.FixedZone(text, d.utcOffsetSeconds), nil
}

// usesAbbreviation reports whether name is the abbreviation of standard or daylight saving time in
// loc.
func usesAbbreviation(loc *time.Location, name string) bool {
	return slices.ContainsFunc([]time.Month{time.January, time.July}, func(month time.Month) bool {
		own, _ := time.Date(2025, month, 1, 0, 0, 0, 0, loc).Zone()
		return strings.EqualFold(own, name)
	})
}

// setZone chooses the time zone for timestamps without a zone. It prefers --tz, then the zone in
// the header, then the local zone.
func (p *timeParser) setZone(flag *time.Location, stated string) {
	p.loc, p.unknownZoneErr = flag, nil
	if flag != nil && flag != time.Local {
		return
	}
	p.loc = time.Local
	if stated == "" {
		return
	}
	if loc, err := loadZone(stated); err == nil {
		p.loc = loc
	} else if flag == nil && !usesAbbreviation(time.Local, stated) {
		p.unknownZoneErr = ambiguousFormatErrorf("the header states the time zone %.40q, which is ambiguous or unknown: name the zone with --tz, as in --tz Europe/Berlin or --tz +01:00", stated)
	}
}

// isDifferentZone reports whether the zone stated in the header is known and differs from loc.
func isDifferentZone(stated string, loc *time.Location) bool {
	own, err := loadZone(stated)
	return err == nil && own.String() != loc.String()
}
