package window

import (
	"time"
)

// NodeMatcher returns who the query is about: Nodes without Exclude. It does not know which
// nodes exist, so under AutoNodes it reads patterns: see NodeSyntax.Patterns.
func (q Query) NodeMatcher() (NodeMatcher, error) {
	m, err := compileNodes("nodes", q.NodeSyntax.Patterns(q.Nodes, nil))
	if err != nil || len(q.Exclude) == 0 {
		return m, err
	}
	except, err := compileNodes("exclude", q.NodeSyntax.Patterns(q.Exclude, nil))
	m.except = &except
	return m, err
}

// resolve resolves the span at now and moves it by the offset.
func (q *Query) resolve(now time.Time) error {
	var err error
	all := q.Span.IsAll()
	if q.Span, err = q.Span.At(now); err != nil || q.Offset == 0 {
		return err
	}
	switch {
	case q.Offset < 0:
		return badInput("offset", ReasonRange, "%s is negative", FormatDuration(q.Offset))
	case q.Offset%time.Second != 0:
		return badInput("offset", ReasonRange, "%s is not a whole number of seconds", FormatDuration(q.Offset))
	case all:
		return badInput("offset", ReasonConflict, "all time cannot be moved: it needs last, or from and to")
	}
	by := int64(q.Offset / time.Second)
	if q.Span.From != MinTime { // a window that begins with time still does
		q.Span.From -= by
	}
	q.Span.To -= by
	if q.Span.From < MinTime || q.Span.To <= q.Span.From {
		return badInput("offset", ReasonRange, "%s before the window there is no time", FormatDuration(q.Offset))
	}
	q.Offset = 0
	return nil
}

// checkRange refuses windows that are not made of whole buckets.
func (q Query) checkRange(base Width) error {
	switch {
	case q.Range == 0:
		return nil
	case q.Step == 0:
		return badInput("range", ReasonConflict, "it needs step: how often a window ends")
	case q.Range < 0 || q.Range%base.Duration() != 0:
		e := badInput("range", ReasonRange, "%s is not a positive multiple of %s, the finest bucket", FormatDuration(q.Range), base)
		e.Limit = base.String()
		return e
	}
	return nil
}

// Rolls reports whether the windows of the steps may overlap or leave gaps.
func (q Query) Rolls() bool { return q.Range != 0 }

// Windows calls fn for the window of every step of a query with Range whose
// covered span this is, oldest first, until fn returns false. A window reaches
// back to before the span, and not before MinTime.
func (q Query) Windows(covered Span, fn func(Span) bool) { q.Steps(nil).Windows(covered, q.Range, fn) }

// Reach returns how many seconds before a covered span the first window of a query
// with Range may begin. Days of a zone may be longer than those of UTC.
func (q Query) Reach() int64 {
	seconds := int64(q.Range / time.Second)
	if !q.Zone.IsUTC() {
		seconds += 2 * int64(Day)
	}
	return seconds
}
