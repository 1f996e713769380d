package window

import (
	"fmt"
	"strings"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Limits of the counts, statistics and histograms in a query.
const (
	MaxCounts = 1000
	MaxStats  = 32   // maximum number of statistics per query; low, because each one scans the whole distribution
	MaxEdges  = 1000 // maximum number of histogram edges
	MinBins   = 2    // values of both signs need at least two bins
)

// Method selects how a quantile that lies between two values is computed.
type Method uint8

const (
	// Linear interpolates between the two values, as NumPy does by default. The quantile is the
	// value at position (count-1)·q, which is computed in float64. So the median of an even count
	// is the mean of the middle two.
	Linear Method = iota
	// NearestRank takes the ⌈q·count⌉-th smallest value, which is always a measured one.
	NearestRank
)

var methodNames = [...]string{"linear", "nearest-rank"}

// String returns "linear" or "nearest-rank".
func (m Method) String() string { return enumName(methodNames[:], int(m)) }

// ParseMethod is the inverse of Method.String. The empty string is Linear.
func ParseMethod(s string) (Method, error) {
	i, err := parseEnum("method", s, methodNames[:])
	return Method(i), err
}

// Range is an interval of values. OpenFrom and OpenTo exclude the respective end. An infinite end
// is always excluded.
type Range struct {
	From, To         sketch.Real
	OpenFrom, OpenTo bool
}

// AtMost is the range of the values ≤ x.
func AtMost(x sketch.Real) Range {
	return Range{From: sketch.Inf(-1), To: x, OpenFrom: true, OpenTo: x.Infinite() != 0}
}

// Below is the range of the values < x.
func Below(x sketch.Real) Range {
	return Range{From: sketch.Inf(-1), To: x, OpenFrom: true, OpenTo: true}
}

// ParseRange parses interval notation, in which a bracket includes its end and a parenthesis
// excludes it. "[10,20)" is 10 ≤ v < 20, and "(-inf,5]" is v ≤ 5. Errors are *InputErrors with the
// field "range".
func ParseRange(s string) (Range, error) {
	text := strings.TrimSpace(s)
	from, to, _ := strings.Cut(strings.Trim(text, "[]()"), ",")
	if first, last := strings.HasPrefix(text, "["), strings.HasSuffix(text, "]"); !first && !strings.HasPrefix(text, "(") ||
		!last && !strings.HasSuffix(text, ")") || text[1:len(text)-1] != from+","+to {
		return Range{}, inputErrorf("range", ReasonBadRange, "%.60q is not a range; write [10,20) for 10 ≤ value < 20", s)
	}
	var r Range
	var err error
	if r.From, err = ParseThreshold(strings.TrimSpace(from)); err != nil {
		return Range{}, InField(err, "range")
	}
	if r.To, err = ParseThreshold(strings.TrimSpace(to)); err != nil {
		return Range{}, InField(err, "range")
	}
	r.OpenFrom = text[0] == '(' || r.From.Infinite() != 0
	r.OpenTo = text[len(text)-1] == ')' || r.To.Infinite() != 0
	return r, r.check()
}

func (r Range) check() error {
	switch c := r.From.Cmp(r.To); {
	case c > 0:
		return inputErrorf("range", ReasonRange, "%v begins above its end", r)
	case c == 0 && (r.OpenFrom || r.OpenTo) && r.To.Infinite() == 0:
		return inputErrorf("range", ReasonRange, "%v is empty; write [%v,%v] for a single value", r, r.From, r.To)
	}
	return nil
}

// ParseThreshold parses a bound to compare values with: a decimal number, "inf" or "-inf". Errors
// are *InputErrors with the field "threshold".
func ParseThreshold(s string) (sketch.Real, error) {
	x, err := sketch.ParseReal(s)
	if err != nil {
		reason := ReasonBadNumber
		if strings.EqualFold(s, "nan") {
			reason = ReasonNotFinite
		}
		return x, inputErrorf("threshold", reason, "%.40q is neither a decimal number nor inf or -inf", s)
	}
	return x, nil
}

// String returns the canonical text of the range, which ParseRange accepts.
func (r Range) String() string {
	from, to := "[", "]"
	if r.OpenFrom {
		from = "("
	}
	if r.OpenTo {
		to = ")"
	}
	return from + r.From.String() + "," + r.To.String() + to
}

// checkDistributionFields validates the method, counts, statistics and histogram of the query.
func (q Query) checkDistributionFields() error {
	if q.Method > NearestRank {
		return inputErrorf("method", ReasonUnknown, "%v is not one of %q", q.Method, methodNames)
	}
	if q.Closed > ClosedAuto {
		return inputErrorf("closed", ReasonUnknown, "%v is not one of %q", q.Closed, closedNames)
	}
	if q.Closed != ClosedLeft && q.Bins == 0 && len(q.Edges) == 0 {
		return inputErrorf("closed", ReasonConflict, "requires bins or edges")
	}
	if len(q.Counts) > MaxCounts {
		return limitExceededError("between", ReasonTooMany, len(q.Counts), MaxCounts, "ranges")
	}
	for i, r := range q.Counts {
		if err := r.check(); err != nil {
			return InField(err, fmt.Sprintf("between[%d]", i))
		}
	}
	if len(q.Stats) > MaxStats {
		return limitExceededError("stats", ReasonTooMany, len(q.Stats), MaxStats, "statistics")
	}
	for i, s := range q.Stats {
		if err := s.check(); err != nil {
			return InField(err, fmt.Sprintf("stats[%d]", i))
		}
	}
	return q.checkHistogramFields()
}
