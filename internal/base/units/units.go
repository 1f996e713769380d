// Package units has the table of units and their spellings, and finds the unit of a metric's values.
package units

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"
)

// Dimension is the kind of quantity that a unit measures.
type Dimension int

// The dimensions.
const (
	Unknown      Dimension = iota // the unit is not in the table
	Time                          // its base is the second
	Size                          // its base is the byte
	VariableTime                  // time without a fixed length, such as months and ticks
	Other
)

// IsTime reports whether d is Time or VariableTime.
func (d Dimension) IsTime() bool { return d == Time || d == VariableTime }

// Unit is a unit of measurement. All spellings of a unit give equal values. The zero Unit is that of values which
// state none.
type Unit struct {
	Code      string // as a sender of OpenTelemetry writes it
	Symbol    string // for display; empty for plain numbers
	Dimension Dimension

	// The unit equals Factor × 10^Exponent of its dimension's base. Factor is 0 if it converts to no other unit.
	Factor   int64
	Exponent int
}

// byWord and byCode are the table. Words count in any case, also in names and files. Codes count only as they are
// written, and only where nothing but a unit can stand. A new word changes the rows that "dmt load" reads from a file.
var byWord, byCode = func() (byWord, byCode map[string]Unit) {
	byWord, byCode = make(map[string]Unit), make(map[string]Unit)
	add := func(d Dimension, factor int64, exponent int, symbol, codes, words string) {
		u := Unit{strings.Fields(codes + " " + words)[0], symbol, d, factor, exponent}
		for code := range strings.FieldsSeq(codes + " " + symbol) {
			byCode[code] = u
		}
		for word := range strings.FieldsSeq(words) {
			byWord[word] = u
		}
	}

	add(Time, 1, -9, "ns", "", "ns nsec nsecs nano nanos nanosecond nanoseconds")
	add(Time, 1, -6, "µs", "", "us µs μs usec usecs µsec μsec micro micros microsecond microseconds")
	add(Time, 1, -3, "ms", "", "ms msec msecs milli millis millisec millisecs millisecond milliseconds millisekunden")
	add(Time, 1, 0, "s", "", "s sec secs second seconds sek sekunden")
	add(Time, 60, 0, "min", "", "min mins minute minutes minuten")
	add(Time, 3600, 0, "h", "", "h hr hrs hour hours stunden")
	add(Time, 86400, 0, "d", "", "d day days tage")
	add(Time, 7*86400, 0, "wk", "", "weeks week")

	add(Size, 0, 0, "bit", "bit", "bits")
	add(Size, 1, 0, "B", "By", "bytes byte")
	add(Size, 1e3, 0, "kB", "kBy KBy", "kb kilobytes kbytes")
	add(Size, 1e6, 0, "MB", "MBy", "mb megabytes mbytes")
	add(Size, 1e9, 0, "GB", "GBy", "gb gigabytes")
	add(Size, 1e12, 0, "TB", "TBy", "tb terabytes")
	add(Size, 1e15, 0, "PB", "PBy", "")
	add(Size, 1<<10, 0, "KiB", "KiBy kibibytes", "kib")
	add(Size, 1<<20, 0, "MiB", "MiBy mebibytes", "mib")
	add(Size, 1<<30, 0, "GiB", "GiBy gibibytes", "gib")
	add(Size, 1<<40, 0, "TiB", "TiBy tebibytes", "tib")

	for _, words := range []string{"months month mon mons", "years year", "fortnights", "ticks", "jiffies", "cycles"} {
		add(VariableTime, 0, 0, strings.Fields(words)[0], "", words)
	}

	add(Other, 0, 0, "", "1 ratio", "")
	add(Other, 0, 0, "%", "", "% percent")
	add(Other, 0, 0, "°C", "Cel", "°c celsius")
	add(Other, 0, 0, "°F", "[degF]", "°f fahrenheit")
	add(Other, 0, 0, "K", "K", "kelvin")
	for _, codes := range []string{"m meters", "mm", "km", "g grams", "kg", "V volts", "A amperes", "J joules", "W watts", "Hz hertz"} {
		add(Other, 0, 0, strings.Fields(codes)[0], codes, "")
	}
	return byWord, byCode
}()

// OfWord returns the unit that a word in a name or a file stands for, or the zero Unit.
func OfWord(word string) Unit {
	if word == "H" || word == "D" { // "3D" is not three days
		return Unit{}
	}
	return byWord[strings.ToLower(word)]
}

// Lookup returns the unit with a code or a word, or the zero Unit.
func Lookup(text string) Unit {
	if u, ok := byCode[text]; ok || text == "Kb" || text == "Mb" || text == "Gb" { // these may be bits
		return u
	}
	return OfWord(text)
}

// Of returns the unit of a metric: the one that its sender has stated, or else that of its name. A stated unit that
// the table lacks has the dimension Unknown.
func Of(name, stated string) Unit {
	if stated == "" {
		return ofMetricName(name)
	}

	// In UCUM, text in braces is a comment, so {request} equals 1. But senders also write {bytes}. Things that are only
	// counted, such as {bits} and {cycles}, stay comments, because the table lacks their singular.
	code, rest, _ := strings.Cut(stated, "{")
	comment, rest, _ := strings.Cut(rest, "}")
	code += rest
	if u := OfWord(comment); code == "" && u.Factor != 0 {
		return u
	}
	return cmp.Or(Lookup(cmp.Or(code, "1")), Unit{Code: code, Symbol: code})
}

// Duration returns the duration of the value 1, or 0 unless u is a unit of Time.
func (u Unit) Duration() time.Duration {
	if u.Dimension != Time {
		return 0
	}
	return time.Duration(u.Factor) * time.Duration(math.Pow10(9+u.Exponent))
}

// Differ reports whether two of the units are known to differ, because both are in the table. Bits and cycles are
// counted, so a sender may give them the unit 1.
func Differ(list ...Unit) bool {
	hasCount := slices.Contains(list, byCode["1"])
	known := slices.DeleteFunc(slices.Clone(list), func(u Unit) bool {
		return u.Dimension == Unknown || hasCount && u.Factor == 0 && u.Dimension != Other
	})
	return len(slices.Compact(known)) > 1
}

// Agree reports whether all units are known to be equal. Values without a unit agree with plain numbers.
func Agree(list ...Unit) bool {
	return !slices.ContainsFunc(list, func(u Unit) bool { return u != list[0] && u.Symbol+list[0].Symbol != "" })
}
