package window

import (
	"strings"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// StatKind is a kind of statistic over all values, such as the sum or the mean.
type StatKind uint8

const (
	// Sum is the sum of all values.
	Sum StatKind = iota
	// Mean is the arithmetic mean of all values.
	Mean
	// Trimmed is the mean of the values between two quantiles.
	Trimmed
	// Winsorised is the mean after the values outside two quantiles are replaced by the nearest
	// value inside.
	Winsorised
	// InterquartileMean is Trimmed between the quantiles 0.25 and 0.75.
	InterquartileMean
	// InterquartileRange is the quantile 0.75 minus the quantile 0.25.
	InterquartileRange
)

var statNames = [...]string{"sum", "mean", "trimmed", "winsorised", "iqm", "iqr"}

// Stat is a requested statistic. From and To are the lower and upper quantile of Trimmed and
// Winsorised, and zero for other kinds.
type Stat struct {
	Kind     StatKind
	From, To sketch.Billionths
}

// ParseStat parses "sum", "mean", "iqm" (the interquartile mean), "iqr" (the interquartile range),
// "trimmed:A:B" or "winsorised:A:B", with 0 ≤ A < B ≤ 1. Errors are *InputErrors with the field
// "stat".
func ParseStat(s string) (Stat, error) {
	words := strings.Split(s, ":")
	kind, err := parseEnum("stat", words[0], statNames[:])
	if err != nil || words[0] == "" {
		return Stat{}, inputErrorf("stat", ReasonUnknown, "%.40q is not one of sum, mean, trimmed:A:B, winsorised:A:B, iqm, iqr", s)
	}
	stat := Stat{Kind: StatKind(kind)}
	switch {
	case stat.hasQuantiles() && len(words) != 3:
		return Stat{}, inputErrorf("stat", ReasonRange, "%.40q needs two quantiles, as in %s:0.1:0.9", s, words[0])
	case !stat.hasQuantiles() && len(words) != 1:
		return Stat{}, inputErrorf("stat", ReasonRange, "%.40q: %s takes no quantiles", s, words[0])
	}
	if stat.hasQuantiles() {
		for i, b := range []*sketch.Billionths{&stat.From, &stat.To} {
			if *b, err = sketch.ParseBillionths(words[i+1]); err != nil {
				return Stat{}, inputErrorf("stat", ReasonRange, "%.40q is not a decimal from 0 to 1 with at most nine decimals", words[i+1])
			}
		}
	}
	return stat, stat.check()
}

// hasQuantiles reports whether the statistic uses From and To.
func (s Stat) hasQuantiles() bool { return s.Kind == Trimmed || s.Kind == Winsorised }

func (s Stat) check() error {
	switch {
	case s.Kind > InterquartileRange:
		return inputErrorf("stat", ReasonUnknown, "%s is not one of %q", enumName(statNames[:], int(s.Kind)), statNames)
	case !s.hasQuantiles() && (s.From != 0 || s.To != 0):
		return inputErrorf("stat", ReasonRange, "%s takes no quantiles", statNames[s.Kind])
	case s.hasQuantiles() && (s.From >= s.To || s.To > sketch.Whole):
		return inputErrorf("stat", ReasonRange, "%v: the first quantile must be below the second, and the second at most 1", s)
	}
	return nil
}

// String returns the canonical text of the statistic, which ParseStat accepts.
func (s Stat) String() string {
	text := enumName(statNames[:], int(s.Kind))
	if s.hasQuantiles() {
		text += ":" + s.From.String() + ":" + s.To.String()
	}
	return text
}

func (s Stat) compute(p *sketch.Profile) sketch.Measure {
	switch s.Kind {
	case Sum:
		return p.Sum()
	case Mean:
		return p.Mean()
	case Trimmed:
		return p.Trimmed(s.From, s.To)
	case Winsorised:
		return p.Winsorised(s.From, s.To)
	case InterquartileMean:
		return p.Trimmed(sketch.Whole/4, sketch.Whole-sketch.Whole/4)
	case InterquartileRange:
		return p.Range(0.25, 0.75)
	}
	panic("window: unknown statistic") // Query.Check rejects unknown kinds
}
