package datafile

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

var (
	zoneOffset = regexp.MustCompile(`(?i)(?:utc|gmt) ?[-+]\d[\d:.,]{0,4}`)
	zoneRegion = regexp.MustCompile(`\b(?:Africa|America|Antarctica|Asia|Atlantic|Australia|Canada|Etc|Europe|Indian|Pacific|US)/[A-Za-z][\w/+-]*`)
	// zoneInBrackets has the forms that could be anything else outside of brackets.
	zoneInBrackets = regexp.MustCompile(`^(?:[-+]\d\d(?::?\d\d)?|Z|[PMCE]T|.* (?:Standard|Daylight|Summer|European) Time|(?:Pacific|Mountain|Central|Eastern|Atlantic)(?: Time)?)$`)
	// zoneBias is the number of minutes behind UTC in the header of a Windows performance log.
	zoneBias = regexp.MustCompile(`^\(PDH-.*\((-?\d{1,3})\)$`)

	zoneAbbreviations = strings.Fields(`utc gmt zulu cet cest mez mesz eet eest bst msk ist sgt hkt jst kst aest aedt awst nzst nzdt
		est edt cst cdt mst mdt pst pdt akst akdt hst brt sast acst acdt wib wat wet ast adt ict pkt pht nst`)
)

// zoneInName returns the time zone in the name of a column, as in time_utc, "Time (UTC+2)",
// "Time (CET)" and "time [Europe/Berlin]", or "".
func zoneInName(name string) string {
	name = strings.ReplaceAll(name, "\u2212", "-")
	if m := zoneBias.FindStringSubmatch(name); m != nil {
		minutes, _ := strconv.Atoi(m[1]) // digits, as matched
		return time.Unix(0, 0).In(time.FixedZone("", -60*minutes)).Format("-07:00")
	}
	for _, form := range []*regexp.Regexp{zoneOffset, zoneRegion} {
		if zone := form.FindString(name); zone != "" {
			return zone
		}
	}
	if plain := plainName(name); plain != "utc" && (strings.HasPrefix(plain, "utc") || strings.HasSuffix(plain, "utc")) && len(splitWords(name)) == 1 {
		return "UTC" // UTCTime
	}
	for i, word := range splitWords(name) {
		// At the start, "Est. Time" and est_time are estimates.
		lower := strings.ToLower(word)
		if slices.Contains(zoneAbbreviations, lower) && (i > 0 || lower == "utc" || lower == "gmt" || word == strings.ToUpper(word)) {
			return word
		}
	}
	for _, m := range bracketed.FindAllStringSubmatch(name, 4) {
		if zoneInBrackets.MatchString(m[1]) {
			return m[1]
		}
	}
	return ""
}

// isZone reports whether a cell is a time zone and nothing else.
func isZone(cell string) bool {
	return cell != "" && len(cell) < 64 && zoneInName("("+cell+")") == cell
}

// loadZone returns the zone that an offset, "UTC" or a name such as Europe/Berlin stands for.
// An abbreviation such as CST is an error, because several zones use it.
func loadZone(text string) (*time.Location, error) {
	if strings.Contains(text, "/") {
		if loc, err := time.LoadLocation(text); err == nil {
			return loc, nil
		}
	}
	var d date
	p := scanner{strings.ReplaceAll(strings.Replace(strings.ToUpper(text), "ZULU", "Z", 1), " ", "")}
	switch err := p.zone(&d); {
	case err != nil || !d.zoned || p.s != "":
		return nil, fmt.Errorf("%.40q is no known time zone", text)
	case d.offset == 0:
		return time.UTC, nil
	}
	return time.FixedZone(text, d.offset), nil
}

// usesAbbreviation reports whether loc calls its winter or summer time by that name.
func usesAbbreviation(loc *time.Location, name string) bool {
	return slices.ContainsFunc([]time.Month{time.January, time.July}, func(month time.Month) bool {
		own, _ := time.Date(2025, month, 1, 0, 0, 0, 0, loc).Zone()
		return strings.EqualFold(own, name)
	})
}

// setZone chooses the zone of times that have none: that of --tz, else the one that the
// header states, else the local one.
func (r *timeReader) setZone(flag *time.Location, stated string) {
	r.loc, r.unknownZone = flag, nil
	if flag != nil && flag != time.Local {
		return
	}
	r.loc = time.Local
	if stated == "" {
		return
	}
	if loc, err := loadZone(stated); err == nil {
		r.loc = loc
	} else if flag == nil && !usesAbbreviation(time.Local, stated) {
		r.unknownZone = ambiguousf("the header states the time zone %.40q, which does not identify one: name it with --tz, as in --tz Europe/Berlin or --tz +01:00", stated)
	}
}

// differentZone reports whether the header states another zone than loc.
func differentZone(stated string, loc *time.Location) bool {
	own, err := loadZone(stated)
	return err == nil && own.String() != loc.String()
}
