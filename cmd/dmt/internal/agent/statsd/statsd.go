// Package statsd parses StatsD and DogStatsD lines.
//
//	page.load:320|ms                               a timer
//	page.load:1.5:2.5:0.2|d|@0.1|#env:prod,canary  three values of a distribution
//	page.load:320|ms:12|ms|@0.1                    two timers, one of them sampled
//	page.load,env=prod:320|ms                      a tag in the name, in Influx syntax
//
// A line is either parsed completely, or rejected with an *intake.Rejection that gives the reason.
// Allocations are bounded by the length of the line. Valid lines of types without quantiles
// (counter, gauge, set, event, service check) are distinguished from malformed lines.
//
// Package intake maps names and tags to metrics. A tag without a value gets the value "true".
//
// The caller receives the lines, limits their length, and stores their values.
package statsd

import (
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Kind is the StatsD type of a line.
type Kind uint8

// The StatsD types. Values are parsed only for Timer, Histogram and Distribution.
const (
	Timer Kind = iota + 1
	Histogram
	Distribution
	Counter
	Gauge
	Set
	Meter
	Event
	ServiceCheck
)

// String returns the name of the type.
func (k Kind) String() string {
	return [...]string{"none", "timer", "histogram", "distribution", "counter", "gauge", "set", "meter", "event", "service_check"}[k]
}

// HasQuantiles reports whether lines of this type carry values that have quantiles.
func (k Kind) HasQuantiles() bool { return k >= Timer && k <= Distribution }

// Reasons for rejecting a line.
var (
	ErrNoName    = intake.NewRejection("no_name", "no name before the colon")
	ErrNoValue   = intake.NewRejection("no_value", "no colon with a value after the name")
	ErrNoType    = intake.NewRejection("no_type", "no | with a type after the value")
	ErrType      = intake.NewRejection("bad_type", "the type is not one of ms, h, d, c, g, s, m")
	ErrValue     = intake.NewRejection("bad_value", "a value is not a finite decimal number")
	ErrRate      = intake.NewRejection("bad_rate", "the rate is not a number from 0.000001 to 1")
	ErrSection   = intake.NewRejection("bad_section", "a section is not one of @rate, #tags, c:container, e:external data")
	ErrTimestamp = intake.NewRejection("timestamp", "timestamps are for counters and gauges only")
)

// minSampleRate is the lowest sample rate accepted. It limits the weight of one value, so that a
// single line cannot overflow a sketch.
const minSampleRate = 1e-6

// Line is one parsed line. The zero value is ready for use, and reusing a Line saves allocations.
// Name and Tags are substrings of the input, and keep all of it in memory.
type Line struct {
	Name   string // the name as sent, including any embedded tags
	Values []Value
	Tags   string // the tag section as sent, without the leading #
}

// Value is one value of a StatsD line. The numbers of counters and other types without quantiles
// are not parsed. A list of such numbers becomes a single Value whose Number is unset.
type Value struct {
	Kind   Kind
	Number sketch.Number
	Rate   float64 // sample rate, from minSampleRate to 1
}

// Parse parses one line, without its line terminator, into l. Any error is an *intake.Rejection, and
// leaves the contents of l undefined.
func (l *Line) Parse(s string) error {
	*l = Line{Values: l.Values[:0]}
	switch {
	case strings.HasPrefix(s, "_e{"):
		l.Values = append(l.Values, Value{Kind: Event})
		return nil
	case strings.HasPrefix(s, "_sc|"):
		l.Values = append(l.Values, Value{Kind: ServiceCheck})
		return nil
	}
	name, rest, ok := strings.Cut(s, ":")
	switch {
	case !ok:
		return ErrNoValue
	case name == "":
		return ErrNoName
	}
	l.Name = name
	for more := true; more; {
		var err error
		if rest, more, err = l.parseTypedValues(rest); err != nil {
			return err
		}
	}
	return nil
}

// parseTypedValues parses a list of values, their type, and the optional sections after the type.
// If more is true, rest holds another list of values, as in name:1|ms:2|ms.
func (l *Line) parseTypedValues(s string) (rest string, more bool, err error) {
	values, s, ok := strings.Cut(s, "|")
	if !ok {
		return "", false, ErrNoType
	}
	word, s := cutWord(s)
	kind, first := parseKind(word), len(l.Values)
	switch {
	case kind == 0:
		return "", false, ErrType
	case !kind.HasQuantiles():
		l.Values = append(l.Values, Value{Kind: kind})
	default:
		if err := l.parseValues(values, kind); err != nil {
			return "", false, err
		}
	}
	for s != "" {
		if s[0] == ':' {
			return s[1:], true, nil
		}
		var section string
		if s = s[1:]; strings.HasPrefix(s, "@") {
			section, s = cutWord(s)
		} else if end := strings.IndexByte(s, '|'); end >= 0 {
			section, s = s[:end], s[end:]
		} else {
			section, s = s, ""
		}
		if !kind.HasQuantiles() {
			continue
		}
		if err := l.parseSection(section, l.Values[first:]); err != nil {
			return "", false, err
		}
	}
	return "", false, nil
}

// cutWord cuts s before the first : or |.
func cutWord(s string) (word, rest string) {
	if end := strings.IndexAny(s, ":|"); end >= 0 {
		return s[:end], s[end:]
	}
	return s, ""
}

func parseKind(text string) Kind {
	switch text {
	case "ms":
		return Timer
	case "h":
		return Histogram
	case "d":
		return Distribution
	case "c":
		return Counter
	case "g":
		return Gauge
	case "s":
		return Set
	case "m":
		return Meter
	}
	return 0
}

func (l *Line) parseValues(s string, kind Kind) error {
	for more := true; more; {
		var text string
		text, s, more = strings.Cut(s, ":")
		v, err := sketch.ParseNumber(text)
		if err != nil {
			return ErrValue
		}
		l.Values = append(l.Values, Value{kind, v, 1})
	}
	return nil
}

// parseSection parses one |-delimited section after the type, and applies it to values. Protocol
// extensions of the form "word:..." identify the sender, and are skipped. Any other unknown section
// is rejected, because it might change the meaning of the values.
func (l *Line) parseSection(s string, values []Value) error {
	switch {
	case s == "":
		return ErrSection
	case s[0] == '@':
		rate, ok := parseRate(s[1:])
		if !ok {
			return ErrRate
		}
		for i := range values {
			values[i].Rate = rate
		}
	case s[0] == '#':
		l.Tags = s[1:]
	case s[0] == 'T':
		return ErrTimestamp
	default:
		word, _, ok := strings.Cut(s, ":")
		if !ok || word == "" || strings.ContainsFunc(word, func(r rune) bool { return r < 'a' || r > 'z' }) {
			return ErrSection
		}
	}
	return nil
}

func parseRate(s string) (float64, bool) {
	if strings.ContainsAny(s, "xXpP_nN") {
		return 0, false // reject hexadecimal, underscores, Inf and NaN, which ParseFloat accepts
	}
	rate, err := strconv.ParseFloat(s, 64)
	return rate, err == nil && rate >= minSampleRate && rate <= 1
}
