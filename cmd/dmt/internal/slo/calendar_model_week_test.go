package slo_test

import (
	"reflect"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

// partAt numbers the part of the week that the clocks show, in the order of results. It is 0 without parts.
func (c referenceCalendar) partAt(t int64) int {
	clock := time.Unix(t, 0).In(c.zone)
	return numberOfClock(clock.Weekday(), c.byWeekday, clock.Hour(), c.byHour)
}

func numberOfPart(p window.WeekPart) int {
	day, hasDay := p.Weekday()
	hour, hasHour := p.Hour()
	return numberOfClock(day, hasDay, hour, hasHour)
}

func numberOfClock(day time.Weekday, hasDay bool, hour int, hasHour bool) (n int) {
	if hasDay {
		n = 100 * (1 + int(day+6)%7)
	}
	if hasHour {
		n += 1 + hour
	}
	return n
}

// checkRandomWeeks checks queries by weekday and hour, until some were answered and some rejected.
func (m *calendarModel) checkRandomWeeks(queries int) {
	clear(m.outcomes)
	for i := 0; i < queries || m.outcomes["rejected"] == 0 || m.outcomes["equals hours"] == 0; i++ {
		q, c := m.randomQuery()
		q.ByNode = false
		q.Step, q.CalendarStep, q.Range = 0, 0, 0
		if i%2 == 0 {
			q.Hours, c.shifts = nil, nil
		}

		kind := m.random.IntN(3)
		c.byWeekday, c.byHour = kind != 0, kind != 1
		q.ByWeekday, q.ByHour = c.byWeekday, c.byHour

		m.check(q, c)
		if m.t.Failed() || i > queries+1000 {
			q.Zone.Offsets = nil
			m.t.Fatalf("the query was %+v, after the outcomes %v", q, m.outcomes)
		}
	}
}

// checkWeekParts compares some parts, with groups and statistics, to the query with their hours.
func (m *calendarModel) checkWeekParts(c *client.Client, q window.Query, plain window.Answer) {
	if len(q.Hours) > 0 || len(plain.Results) == 0 {
		return
	}
	m.outcomes["equals hours"]++

	q.GroupBy = oneOf(m.random, nil, []string{"status"}, []string{"hour", "status"}, []string{"status", "error_type"})
	q.Stats = []window.Stat{{Kind: window.Mean}}
	all, err := c.Query(m.t.Context(), q)
	if err != nil {
		m.t.Errorf("grouped by %q: %v", q.GroupBy, err)
		return
	}

	q.ByWeekday, q.ByHour = false, false
	for range 3 {
		part := oneOf(m.random, plain.Results...).WeekPart
		q.Hours = []string{part.String()}
		want, err := c.Query(m.t.Context(), q)
		for i := range want.Results {
			// Hours do not widen an end in omitted time.
			want.Results[i].WeekPart, want.Results[i].Span = part, all.Span
		}

		got := slices.DeleteFunc(slices.Clone(all.Results), func(r window.Result) bool { return r.WeekPart != part })
		if err != nil || !reflect.DeepEqual(got, want.Results) {
			m.t.Errorf("%v has %+v; want %+v, %v", part, got, want.Results, err)
		}
	}
}
