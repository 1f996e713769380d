package datafile

import (
	"math/big"
	"regexp"
	"strings"
)

// maxInterval bounds the text that parseInterval examines.
const maxInterval = 64

var (
	isoInterval   = regexp.MustCompile(`^(-?)P(\d+D)?(?:T([\d.]+H)?([\d.]+M)?([\d.]+S)?)?$`)
	intervalPart  = regexp.MustCompile(`^([-+]?)(\d+(?:\.\d+)?) ?(\pL+),? ?`)
	intervalClock = regexp.MustCompile(`^([-+]?)(?:(\d+)\.)?(\d+):([0-5]\d):([0-5]\d)(?:[.,](\d+))?$`)
)

// parseInterval returns the seconds in a duration of several parts: 00:01:30.25,
// "1 day 02:00:00" (PostgreSQL, Python), 1.02:00:00 (.NET), 1m30s (Go) or PT90S (ISO 8601).
// It rejects 01:30, which may be hours or minutes.
func parseInterval(s string) (seconds float64, ok bool) {
	if s == "" || len(s) > maxInterval || !isDigit(s[0]) && !strings.Contains("+-P", s[:1]) {
		return 0, false
	}
	if m := isoInterval.FindStringSubmatch(s); m != nil {
		s = strings.Replace(strings.ToLower(strings.Join(m[1:], "")), "m", "min", 1)
	}
	// Beside a clock each part has its own sign: "-1 days +02:00:00". Otherwise the first
	// sign is that of the whole: -1m30s.
	hasClock := strings.Contains(s, ":")
	negative := !hasClock && strings.HasPrefix(s, "-")
	if negative {
		s = s[1:]
	}
	sum, parts := new(big.Rat), 0
	for m := intervalPart.FindStringSubmatch(s); m != nil; m = intervalPart.FindStringSubmatch(s) {
		u := lookupUnit(m[3])
		if m[3] == "m" && (parts > 0 || len(m[0]) < len(s)) { // 250m alone may be metres or millicores
			u = units["min"]
		}
		if u.dimension != duration || m[1] != "" && !hasClock {
			return 0, false
		}
		sum.Add(sum, secondsOf(m[1]+m[2], u))
		s, parts = s[len(m[0]):], parts+1
	}
	if m := intervalClock.FindStringSubmatch(s); m != nil {
		for i, symbol := range []string{"d", "h", "min"} {
			sum.Add(sum, secondsOf(m[1]+"0"+m[2+i], units[symbol]))
		}
		sum.Add(sum, secondsOf(m[1]+m[5]+"."+m[6]+"0", units["s"]))
	} else if s != "" || parts == 0 {
		return 0, false
	}
	if negative {
		sum.Neg(sum)
	}
	seconds, _ = sum.Float64() // the nearest float64 will do
	return seconds, true
}

// secondsOf converts a decimal number of a unit of time.
func secondsOf(decimal string, u unit) *big.Rat {
	n, _ := new(big.Rat).SetString(decimal) // the patterns above admit only decimals
	per := int64(1)
	for range -u.exponent {
		per *= 10
	}
	return n.Mul(n, big.NewRat(u.factor, per))
}
