package window

import (
	"fmt"
	"time"
)

// Times are Unix seconds in [MinTime, MaxTime).
const (
	MinTime int64 = -62135596800 // 0001-01-01T00:00:00Z
	MaxTime int64 = 253402300800 // 10000-01-01T00:00:00Z, exclusive
)

// Span is a half-open interval of time, [From, To), in unix seconds. The zero
// Span is all time. A span made by Last is relative, with From and To unset,
// until At resolves it. Spans are comparable with ==.
type Span struct {
	From, To int64

	kind           spanKind
	relativeLength time.Duration
}

type spanKind uint8

const (
	spanAbsolute spanKind = iota
	spanRelative          // a relative span that covers Span.relativeLength before now
	spanEmpty             // an empty span; it needs its own kind, because the zero Span means all time
)

// All returns the span of all time, the zero Span.
func All() Span { return Span{} }

// Last returns a relative span of length d. It ends at the time passed to At, and includes that
// second.
func Last(d time.Duration) Span { return Span{kind: spanRelative, relativeLength: d} }

// Between returns the smallest span of whole seconds that contains [from, to).
func Between(from, to time.Time) Span {
	s := Span{From: from.Unix(), To: to.Unix()}
	if to.Nanosecond() > 0 {
		s.To++
	}
	if s == (Span{}) {
		s.kind = spanEmpty
	}
	return s
}

// IsAll reports whether s is all time, either as the zero Span or as [MinTime, MaxTime).
func (s Span) IsAll() bool {
	return s == Span{} || s == Span{From: MinTime, To: MaxTime}
}

// Relative returns the duration passed to Last. It returns false if s is not a relative span.
func (s Span) Relative() (time.Duration, bool) { return s.relativeLength, s.kind == spanRelative }

// At resolves s to absolute times: a relative span ends at now, and all time becomes [MinTime,
// MaxTime). It returns an *InputError for a span that is empty or reaches outside the years 1 to
// 9999.
func (s Span) At(now time.Time) (Span, error) {
	switch {
	case s.kind == spanRelative:
		if s.relativeLength <= 0 {
			return Span{}, inputErrorf("last", ReasonRange, "%s is not a positive duration", FormatDuration(s.relativeLength))
		}
		// Use the closed interval [now-last, now] in whole seconds, so that values of the current
		// second are included.
		s = Span{From: now.Add(-s.relativeLength).Unix(), To: now.Unix() + 1}
	case s == Span{}:
		return Span{From: MinTime, To: MaxTime}, nil
	}
	switch {
	case s.From < MinTime || s.From >= MaxTime:
		return Span{}, yearRangeError("from", s.From)
	case s.To < MinTime || s.To > MaxTime:
		return Span{}, yearRangeError("to", s.To)
	case s.From >= s.To:
		return Span{}, inputErrorf("from", ReasonRange, "%s is not before to %s", FormatTime(s.From), FormatTime(s.To))
	}
	return Span{From: s.From, To: s.To}, nil
}

// Empty reports whether s has no length. s must have absolute times, as returned by At.
func (s Span) Empty() bool { return s.kind == spanEmpty || s.From >= s.To }

// Contains reports whether Unix time t lies in s. The span must have absolute times.
func (s Span) Contains(t int64) bool { return s.From <= t && t < s.To }

// Overlaps reports whether s and o share a second. Both must have absolute times.
func (s Span) Overlaps(o Span) bool { return max(s.From, o.From) < min(s.To, o.To) }

// Intersect returns the intersection of s and o, which is Empty if they are disjoint. Both must
// have absolute times.
func (s Span) Intersect(o Span) Span {
	both := Span{From: max(s.From, o.From), To: min(s.To, o.To)}
	if both.From >= both.To { // avoid returning the zero Span, which means all time
		return Span{kind: spanEmpty}
	}
	return both
}

// Outward widens s to whole buckets of width w. The span must have absolute times.
func (s Span) Outward(w Width) Span {
	return Span{From: w.Floor(s.From), To: w.Ceil(s.To), kind: s.kind}
}

// Aligned reports whether s consists of whole buckets of width w. The span must have absolute
// times.
func (s Span) Aligned(w Width) bool {
	return w.Floor(s.From) == s.From && w.Floor(s.To) == s.To
}

// Seconds returns the length of s, which must have absolute times.
func (s Span) Seconds() int64 { return s.To - s.From }

// String returns the span as RFC 3339, "all time", or "last 1h".
func (s Span) String() string {
	switch {
	case s.IsAll():
		return "all time"
	case s.kind == spanRelative:
		return "last " + FormatDuration(s.relativeLength)
	}
	return fmt.Sprintf("[%s, %s)", FormatTime(s.From), FormatTime(s.To))
}

// yearRangeError returns the error for a time out of range. It hints at the usual cause, a time in
// milliseconds or finer.
func yearRangeError(field string, t int64) *InputError {
	e := inputErrorf(field, ReasonRange, "%d is outside the years 1 to 9999", t)
	e.Limit = "0001-01-01T00:00:00Z to 9999-12-31T23:59:59Z"
	if t >= MaxTime {
		e.Message += "; times are seconds, is this milliseconds?"
	}
	return e
}

// FormatTime formats Unix seconds as RFC 3339 in UTC: "2026-11-23T10:00:00Z".
func FormatTime(unix int64) string { return time.Unix(unix, 0).UTC().Format(time.RFC3339) }
