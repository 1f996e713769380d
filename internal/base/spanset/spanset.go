// Package spanset implements sets of time. A set is a list of absolute spans that are ascending,
// not empty and not adjacent.
package spanset

import (
	"cmp"
	"iter"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/window"
)

// Set is a set of time. The zero value is empty.
type Set = []window.Span

// Add merges s, which may be empty, into a set, in place.
func Add(set Set, s window.Span) Set {
	n := len(set)
	switch {
	case s.From >= s.To:
		return set
	case n == 0 || set[n-1].To < s.From:
		return append(set, s)
	case set[n-1].From <= s.From:
		set[n-1].To = max(set[n-1].To, s.To)
		return set
	}
	from := firstReaching(set, s.From)
	to := from
	for ; to < n && set[to].From <= s.To; to++ {
		s = window.Span{From: min(s.From, set[to].From), To: max(s.To, set[to].To)}
	}
	return slices.Replace(set, from, to, s)
}

// firstReaching returns the index of the first span that ends at or after t.
func firstReaching(set Set, t int64) int {
	i, _ := slices.BinarySearchFunc(set, t, func(s window.Span, t int64) int { return cmp.Compare(s.To, t) })
	return i
}

// AddAll merges other into a set, in place.
func AddAll(set, other Set) Set {
	for _, s := range other {
		set = Add(set, s)
	}
	return set
}

// Subtract returns a new set of the time that is in a but not in b.
func Subtract(a, b Set) (rest Set) {
	for _, s := range a {
		for i := firstReaching(b, s.From); i < len(b) && b[i].From < s.To; i++ {
			rest, s.From = Add(rest, window.Span{From: s.From, To: b[i].From}), b[i].To
		}
		rest = Add(rest, s)
	}
	return rest
}

// Intersect returns a new set of the time that is in both a and b.
func Intersect(a, b Set) Set { return Subtract(a, Subtract(a, b)) }

// Overlaps reports whether any time of s is in the set.
func Overlaps(set Set, s window.Span) bool {
	i := firstReaching(set, s.From+1)
	return i < len(set) && set[i].Overlaps(s)
}

// Contains reports whether a time is in the set.
func Contains(set Set, t int64) bool { return Overlaps(set, window.Span{From: t, To: t + 1}) }

// Within yields the parts of a set that lie in s.
func Within(set Set, s window.Span) iter.Seq[window.Span] {
	return func(yield func(window.Span) bool) {
		for i := firstReaching(set, s.From+1); i < len(set) && set[i].Overlaps(s); i++ {
			if !yield(set[i].Intersect(s)) {
				return
			}
		}
	}
}

// Measure gives the length of any part of a set in logarithmic time. The zero value is the empty set.
type Measure struct {
	set           Set
	secondsBefore []int64 // for each span, the length of the earlier ones
	totalSeconds  int64
}

// NewMeasure returns the measure of a set, which must not change afterwards.
func NewMeasure(set Set) Measure {
	m := Measure{set: set, secondsBefore: make([]int64, len(set))}
	for i, s := range set {
		m.secondsBefore[i] = m.totalSeconds
		m.totalSeconds += s.Seconds()
	}
	return m
}

// SecondsIn returns the length of the set's time in s.
func (m Measure) SecondsIn(s window.Span) int64 { return m.secondsUntil(s.To) - m.secondsUntil(s.From) }

func (m Measure) secondsUntil(t int64) int64 {
	i := firstReaching(m.set, t)
	if i == len(m.set) {
		return m.totalSeconds
	}
	return m.secondsBefore[i] + max(0, t-m.set[i].From)
}

// Seconds returns the total length of a set.
func Seconds(set Set) (n int64) {
	for _, s := range set {
		n += s.Seconds()
	}
	return n
}

// Enclosing returns the smallest span that contains a and b, either of which may be empty.
func Enclosing(a, b window.Span) window.Span {
	switch {
	case a.Empty():
		return b
	case b.Empty():
		return a
	}
	return window.Span{From: min(a.From, b.From), To: max(a.To, b.To)}
}

// Find returns the index of the first of some ascending, disjoint spans that ends after a time, or their number. It
// is fastest if the result is at or shortly after a hint, such as the result for an earlier time.
func Find(spans []window.Span, t int64, hint int) int {
	const maxSteps = 4 // more would cost as much as the search
	if hint == 0 || spans[hint-1].To <= t {
		for at := hint; at < min(len(spans), hint+maxSteps); at++ {
			if spans[at].To > t {
				return at
			}
		}
	}
	return sort.Search(len(spans), func(i int) bool { return spans[i].To > t })
}
