package window

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestWeekPartAt_FollowsTheClocks(t *testing.T) {
	f := func(q Query, shiftSeconds int32, at int64, want string, wantEnd int64) {
		t.Helper()
		q.Zone = Zone{Offsets: []Offset{{From: MinTime}, {From: 7200, Seconds: shiftSeconds}}}
		if part, end := q.WeekPartAt(at); part.String() != want || end != wantEnd {
			t.Errorf("with a shift of %d s, WeekPartAt(%d) = %q, %d; want %q, %d", shiftSeconds, at, part, end, want, wantEnd)
		}
	}
	f(Query{}, 0, 0, "", MaxTime)
	f(Query{ByHour: true}, -3600, 3600, "01:00-02:00", 10800)
	f(Query{ByHour: true}, 1800, 3600, "01:00-02:00", 7200)
	f(Query{ByHour: true}, 1800, 7200, "02:00-03:00", 9000)
	f(Query{ByHour: true}, 1800, MaxTime-1, "00:00-01:00", MaxTime)
	f(Query{ByWeekday: true}, 3600, 0, "Thu", 23*3600)
	f(Query{ByWeekday: true, ByHour: true}, 0, -1, "Wed 23:00-24:00", 0)
}

func TestWeekPart_IsAbsentFromOtherJSON(t *testing.T) {
	text, err := json.Marshal([]any{Query{}, Result{}})
	if err != nil || strings.Contains(string(text), "Week") || strings.Contains(string(text), "ByHour") {
		t.Errorf("Marshal = %s, %v; want no parts of the week", text, err)
	}
}
