package window

import (
	"time"
)

// NodeMatcher returns a matcher for the nodes in q.Nodes, minus those in q.Exclude. Under AutoNodes
// it treats every string as a pattern, because it cannot look up which node names exist.
func (q Query) NodeMatcher() (NodeMatcher, error) {
	m, err := compileNodePatterns("nodes", q.NodeSyntax.Patterns(q.Nodes, nil))
	if err != nil || len(q.Exclude) == 0 {
		return m, err
	}
	except, err := compileNodePatterns("exclude", q.NodeSyntax.Patterns(q.Exclude, nil))
	m.excluded = &except
	return m, err
}

// resolveSpan makes the span absolute at now, and applies the offset.
func (q *Query) resolveSpan(now time.Time) error {
	var err error
	all := q.Span.IsAll()
	if q.Span, err = q.Span.At(now); err != nil || q.Offset == 0 {
		return err
	}
	switch {
	case q.Offset < 0:
		return inputErrorf("offset", ReasonRange, "%s is negative", FormatDuration(q.Offset))
	case q.Offset%time.Second != 0:
		return inputErrorf("offset", ReasonRange, "%s is not a whole number of seconds", FormatDuration(q.Offset))
	case all:
		return inputErrorf("offset", ReasonConflict, `cannot be applied to all time: give the window as "last", or as "from" and "to"`)
	}
	by := int64(q.Offset / time.Second)
	if q.Span.From != MinTime { // MinTime means that the window has no start, so do not shift it
		q.Span.From -= by
	}
	q.Span.To -= by
	if q.Span.From < MinTime || q.Span.To <= q.Span.From {
		return inputErrorf("offset", ReasonRange, "%s moves the window to before the year 1", FormatDuration(q.Offset))
	}
	q.Offset = 0
	return nil
}

// checkSlidingWindow rejects a Range without steps, or one that is not a whole number of buckets.
func (q Query) checkSlidingWindow(base Width) error {
	switch {
	case q.Range == 0:
		return nil
	case !q.HasSteps():
		return inputErrorf("range", ReasonConflict, "requires step, the time between the ends of two windows")
	case q.Range < 0 || q.Range%base.Duration() != 0:
		e := inputErrorf("range", ReasonRange, "%s is not a positive multiple of %s, the finest bucket", FormatDuration(q.Range), base)
		e.Limit = base.String()
		return e
	}
	return nil
}

// Rolls reports whether the query has sliding windows, which may overlap or leave gaps.
func (q Query) Rolls() bool { return q.Range != 0 }
