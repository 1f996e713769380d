package evaluate

import (
	"cmp"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// Coverage states the time that the results of a query cover.
type Coverage struct {
	query    *window.Query
	selected spanset.Measure

	secondsByWeekPart []int64 // nil unless the query is by weekday or hour
}

// NewCoverage returns the coverage of a validated query whose results lie in a span. If the query omits time or has
// parts of the week, selected must have its spans in all windows.
func NewCoverage(q *window.Query, selected spanset.Set, span window.Span) Coverage {
	c := Coverage{query: q, selected: spanset.NewMeasure(selected)}
	if q.ByWeekPart() {
		c.secondsByWeekPart = make([]int64, numWeekParts)
		for s, part := range CutAtWeekParts(q, selected, span) {
			c.secondsByWeekPart[part] += s.Seconds()
		}
	}
	return c
}

// SetSeconds sets the CoveredSeconds of results.
func (c Coverage) SetSeconds(results []window.Result) {
	switch {
	case c.query.ByWeekPart():
		for i := range results {
			results[i].CoveredSeconds = c.secondsByWeekPart[results[i].WeekPart]
		}
	case c.query.OmitsTime():
		for i := range results {
			results[i].CoveredSeconds = c.selected.SecondsIn(results[i].Span)
		}
	}
}

// Describe sets the Zone and the Calendar of an answer that has its Span. For isWidened, see window.Calendar.
func (c Coverage) Describe(a *window.Answer, isWidened bool) {
	q := c.query
	a.Zone = q.Steps(nil).Zone.Name
	if !q.UsesCalendar() {
		return
	}

	a.Zone = cmp.Or(q.Zone.Name, "UTC")
	a.Calendar = &window.Calendar{Period: q.Period, Step: q.CalendarStep, Hours: q.Hours, Except: q.Except, Widened: isWidened}
	if q.OmitsTime() {
		a.Calendar.CoveredSeconds = c.selected.SecondsIn(a.Span)
	} else {
		a.Calendar.CoveredSeconds = a.Span.Seconds()
	}
}
