package units

import (
	"slices"
	"strings"
	"sync/atomic"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// Mention is the unit found in the name of a column or metric. At most one field is set.
type Mention struct {
	Known        string
	Ambiguous    string // a word that may or may not be a unit, such as "min" in rtt_min
	Unrecognised string // bracketed text that is not a known unit, or a unit in the middle of the name
}

var (
	// StatisticPattern matches words that name an aggregation, such as max or p99.
	StatisticPattern = lazy.Regexp(`(?i)^(max|maximum|avg|average|mean|median|sum|total|p\d+)$`)
	// attachedUnitPattern matches a unit attached directly to a duration word, as in durationms or
	// RTTMs. Other words are not split, so that "CPUs" does not yield "us".
	attachedUnitPattern = lazy.Regexp(`(?i)(duration|latency|time|elapsed|rtt|delay|p\d\d+)(ms|us|ns|secs?|seconds|millis)$`)
	// periodWords are words that introduce a period of time in a column name. In
	// latency_business_hours, "business" shows that "hours" is not the unit.
	periodWords = strings.Fields("all last past by business office working work peak off after two three four seven thirty")
)

type namedUnit struct {
	name string
	unit Unit
}

// lastMetricName caches one result of ofMetricName, because all rows of a query have the same name.
var lastMetricName atomic.Pointer[namedUnit]

// ofMetricName returns the unit to which "dmt load" converts the values of a name. A name such as "s" states none.
func ofMetricName(name string) Unit {
	last := lastMetricName.Load()
	if last == nil || last.name != name {
		last = &namedUnit{name: name}
		if word := InName(name).Known; word != name {
			last.unit = OfWord(word)
		}
		lastMetricName.Store(last)
	}
	return last.unit
}

// InName finds the unit among the words of a name, such as latency_ms, durationMs or age_days_p99.
func InName(name string) (found Mention) {
	last := strings.LastIndexByte(name, '_') + 1 // the pattern is slow on a long text
	name = name[:last] + attachedUnitPattern().ReplaceAllString(name[last:], "$1 $2")
	words := SplitWords(strings.ReplaceAll(name, "/", " slash "))
	for n := len(words); n > 1 && (StatisticPattern().MatchString(words[n-1]) || words[n-1] == "min" && IsTypical(words[n-2])); n-- {
		words = words[:n-1] // drop a trailing statistic, as in latency_ms_p99
	}
	word := func(i int) string {
		if i < 0 || i >= len(words) {
			return ""
		}
		return strings.ToLower(words[i])
	}
	for i, unit := range slices.Backward(words) {
		u, before, after := OfWord(unit), word(i-1), word(i+1)
		spelledOut := len(unit) > 3 && (strings.HasSuffix(word(i), "s") || strings.HasSuffix(word(i), "sec") || strings.HasSuffix(word(i), "en")) || word(i) == "hrs"
		switch {
		case u.Dimension == Unknown:
		case before == "per", before == "slash" && u.Exponent == 0 && !IsDurationWord(word(i-2)):
			// The name is a rate such as Pages/sec, which has no known unit. "Latency / s" is not a
			// rate, because a latency is a duration.
			return Mention{}
		case after == "" && (IsTypical(unit) || u.Dimension == Other):
			return Mention{Known: unit}
		case !u.Dimension.IsTime() || before != "" && strings.Trim(before, "0123456789") == "" || slices.Contains(periodWords, before):
		case after == "" && (spelledOut || before == "in"), i == 0 && spelledOut, (after == "per" || after == "slash") && len(unit) > 1:
			// the word is clearly the unit, as in the names age_days, hours_worked and ns/op
			return Mention{Known: unit}
		case after == "" && u.Dimension == Time:
			return Mention{Ambiguous: unit}
		case spelledOut || word(i) == "ms" || word(i) == "ns":
			// a unit in the middle of a name, as in cpu_ns_default, may not apply to the values
			found = Mention{Unrecognised: unit}
		}
	}
	return found
}

// IsDurationWord reports whether a word in lower case names a duration.
func IsDurationWord(word string) bool {
	return slices.Contains([]string{"t", "time", "latency", "duration", "elapsed", "delay", "rtt"}, word)
}

// IsTypical reports whether s is a unit that usually marks a measurement: a size, a
// percentage, or a second or less. Longer time units do not count, because they are also common in
// columns such as "age" or "window".
func IsTypical(s string) bool {
	u := OfWord(s)
	return u.Factor == 1 || u.Dimension == Size || s == "%"
}

// SplitWords splits a name at punctuation and where lower case turns to upper case.
func SplitWords(name string) []string {
	var b strings.Builder
	previous := ' '
	for _, r := range name {
		if unicode.IsUpper(r) && unicode.IsLower(previous) && r != 'B' { // do not split units such as kB or MiB
			b.WriteByte(' ')
		}
		b.WriteRune(r)
		previous = r
	}
	return strings.FieldsFunc(b.String(), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}
