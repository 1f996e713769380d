package datafile

import (
	"math/big"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// maxIntervalBytes is the longest text that parseInterval accepts.
const maxIntervalBytes = 64

var (
	isoIntervalPattern   = lazy.Regexp(`^(-?)P(\d+D)?(?:T([\d.]+H)?([\d.]+M)?([\d.]+S)?)?$`)
	intervalPartPattern  = lazy.Regexp(`^([-+]?)(\d+(?:\.\d+)?) ?(\pL+),? ?`)
	intervalClockPattern = lazy.Regexp(`^([-+]?)(?:(\d+)\.)?(\d+):([0-5]\d):([0-5]\d)(?:[.,](\d+))?$`)
)

// parseInterval parses a compound duration and returns it in seconds. It accepts 00:01:30.25, "1
// day 02:00:00" (PostgreSQL, Python), 1.02:00:00 (.NET), 1m30s (Go) and PT90S (ISO 8601). It
// rejects 01:30, which could be hours and minutes or minutes and seconds.
func parseInterval(s string) (seconds float64, ok bool) {
	if s == "" || len(s) > maxIntervalBytes || !isDigit(s[0]) && !strings.Contains("+-P", s[:1]) {
		return 0, false
	}
	if m := isoIntervalPattern().FindStringSubmatch(s); m != nil {
		s = strings.Replace(strings.ToLower(strings.Join(m[1:], "")), "m", "min", 1)
	}
	// If the text has an hh:mm:ss part, each part has its own sign, as in "-1 days +02:00:00".
	// Otherwise the leading sign applies to the whole duration, as in -1m30s.
	hasClock := strings.Contains(s, ":")
	negative := !hasClock && strings.HasPrefix(s, "-")
	if negative {
		s = s[1:]
	}
	sum, parts := new(big.Rat), 0
	for m := intervalPartPattern().FindStringSubmatch(s); m != nil; m = intervalPartPattern().FindStringSubmatch(s) {
		u := units.OfWord(m[3])
		// "m" means minutes only next to other parts; 250m alone may be metres or millicores
		if m[3] == "m" && (parts > 0 || len(m[0]) < len(s)) {
			u = units.OfWord("min")
		}
		if u.Dimension != units.Time || m[1] != "" && !hasClock {
			return 0, false
		}
		sum.Add(sum, toSeconds(m[1]+m[2], u))
		s, parts = s[len(m[0]):], parts+1
	}
	if m := intervalClockPattern().FindStringSubmatch(s); m != nil {
		for i, symbol := range []string{"d", "h", "min"} {
			sum.Add(sum, toSeconds(m[1]+"0"+m[2+i], units.OfWord(symbol)))
		}
		sum.Add(sum, toSeconds(m[1]+m[5]+"."+m[6]+"0", units.OfWord("s")))
	} else if s != "" || parts == 0 {
		return 0, false
	}
	if negative {
		sum.Neg(sum)
	}
	seconds, _ = sum.Float64() // rounding to the nearest float64 is acceptable
	return seconds, true
}

// toSeconds converts a decimal number in the time unit u to seconds, exactly.
func toSeconds(decimal string, u units.Unit) *big.Rat {
	n, _ := new(big.Rat).SetString(decimal) // cannot fail: the regular expressions match only decimal numbers
	return n.Mul(n, big.NewRat(int64(u.Duration()), 1e9))
}
