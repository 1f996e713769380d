package streamtest

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Class is a group of kinds with the same bounds for their counts.
type Class struct {
	Name  string
	Kinds []Kind
	// Since is the time from which values are compared with the bounds.
	Since time.Duration
	// HasStartTimes tells whether the histories can also be sent with start times.
	HasStartTimes bool

	// lowest and highest are the bounds in percent of the new values. For a single honest sender, the
	// lowest refers to the count by Prometheus' rule for resets.
	lowest, highest uint64
	isHonest        bool
}

// Classes lists all kinds.
var Classes = []Class{
	{Name: "healthy", Kinds: Healthy, lowest: 99, highest: 101, isHonest: true, HasStartTimes: true},
	{Name: "honest", Kinds: Honest, lowest: 99, highest: 101, isHonest: true, HasStartTimes: true},
	{Name: "partial", Kinds: Partial, lowest: 85, highest: 105},
	{Name: "shared", Kinds: Shared, lowest: 15, highest: 110, Since: settledAt},
	{Name: "mended", Kinds: Mended, lowest: 90, highest: 101, Since: settledAt},
	{Name: "misconfigured", Kinds: Misconfigured, highest: 100},
	{Name: "ambiguous", Kinds: Ambiguous, highest: 110},
}

// slack is the number of values by which a count may miss any bound.
const slack = 5

// Score describes how the histories of one kind were counted.
type Score struct {
	class Class
	kind  string

	shares []float64 // in percent of the new values
	// These are numbers of histories: outside their bounds, outside without a warning, and inside with one.
	Missed, Silent, Warned int
}

// NewScore returns an empty score for a kind of the class.
func (c Class) NewScore(k Kind) *Score { return &Score{class: c, kind: k.Name} }

// Add records the count of a history since Class.Since, and whether a query would warn of its sender.
// It reports whether the count is within its bounds.
func (s *Score) Add(h History, isClassic bool, count uint64, warns bool) bool {
	h = slices.DeleteFunc(slices.Clone(h), func(sample Sample) bool { return sample.At < s.class.Since })
	truth := h.NewValues()
	s.shares = append(s.shares, 100*float64(count)/float64(max(1, truth)))

	reference := truth
	if s.class.isHonest {
		reference = min(truth, h.ByResetRule(isClassic))
	}
	isWithin := reference*s.class.lowest/100 <= count+slack && count <= truth*s.class.highest/100+slack

	switch {
	case isWithin && warns:
		s.Warned++
	case !isWithin && warns:
		s.Missed++
	case !isWithin:
		s.Missed++
		s.Silent++
	}
	return isWithin
}

// FormatScores returns a table with a row for each score.
func FormatScores(scores []*Score) string {
	const row = "%-13s  %-46s  %7s  %7s  %8s  %6v  %6v  %6v\n"

	var table strings.Builder
	fmt.Fprintf(&table, row, "class", "kind", "lowest", "median", "highest", "missed", "silent", "warned")
	for _, s := range scores {
		shares := slices.Sorted(slices.Values(s.shares))
		percent := func(i int) string { return fmt.Sprintf("%.0f%%", shares[i]) }
		fmt.Fprintf(&table, row, s.class.Name, s.kind, percent(0), percent(len(shares)/2), percent(len(shares)-1), s.Missed, s.Silent, s.Warned)
	}
	return table.String()
}
