package window

import (
	"strings"
	"testing"
	"time"
)

// A location that has only a POSIX rule changes its offset in every year since the year 1.
func TestZoneOf_FollowsARuleWithoutAFirstTransition(t *testing.T) {
	header := "TZif2" + strings.Repeat("\x00", 31)
	prefix := header + strings.Repeat("\x00", 8) + header + "\x00\x00\x00\x01\x00\x00\x00\x01" + strings.Repeat("\x00", 7)

	for _, rule := range []string{
		"CET-1CEST,M3.5.0,M10.5.0/3", "AEST-10AEDT,M10.1.0,M4.1.0/3", "IST-1GMT0,M10.5.0,M3.5.0/1",
		"<-04>4<-03>,M9.1.6/24,M4.1.6/24", "<-02>2<-01>,M3.5.0/-1,M10.5.0/0", "AAA3BBB,J60,300",
	} {
		location, err := time.LoadLocationFromTZData(rule, []byte(prefix+"\n"+rule+"\n"))
		if err != nil {
			t.Fatal(err)
		}
		zone := ZoneOf(location)
		if err := zone.check(); err != nil {
			t.Errorf("ZoneOf(%s): %v", rule, err)
		}

		for at := time.Date(2023, time.December, 1, 0, 0, 0, 0, time.UTC); at.Year() < 2027; at = at.Add(time.Hour) {
			if _, want := at.In(location).Zone(); zone.offsetSeconds(at.Unix()) != int64(want) {
				t.Errorf("ZoneOf(%s) has the offset %d at %v, want %d", rule, zone.offsetSeconds(at.Unix()), at, want)
				break
			}
		}
	}
}
