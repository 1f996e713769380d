package storage

import (
	"errors"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// calendarFixture keeps node rows by the hour for 10 days, fleet rows by the hour for 40, and days for ever.
type calendarFixture struct{ *ruleFixture }

func newCalendarFixture(t *testing.T) calendarFixture {
	tiers := window.Tiers{
		{Width: window.TenSeconds, KeepNode: secondsPerDay, KeepFleet: secondsPerDay},
		{Width: window.Hour, KeepNode: 10 * secondsPerDay, KeepFleet: 40 * secondsPerDay},
		{Width: window.Day},
	}
	f := &ruleFixture{clockDB: newClockDB(t, tiers), today: window.Day.Floor(epoch.Unix())}
	f.apply(&Entry{Kind: KindFormat, Format: ClusterFormat8})
	return calendarFixture{f}
}

// at returns the time of an hour on a past day.
func (f calendarFixture) at(daysAgo, hour int64) int64 {
	return f.today - daysAgo*secondsPerDay + hour*3600
}

// wantRejection checks the earliest time that the error of q names, and a part of its message.
func (f calendarFixture) wantRejection(q window.Query, earliest int64, text string) {
	f.t.Helper()
	_, err := f.Query(ctx, checkedQuery(f.t, q))
	if in, ok := errors.AsType[*window.InputError](err); !ok || in.Limit != window.FormatTime(earliest) || !strings.Contains(in.Message, text) {
		f.t.Errorf("Query = %v, want a rejection that names %s and %q", err, window.FormatTime(earliest), text)
	}
}

func fixedZone(seconds int) window.Zone { return window.ZoneOf(time.FixedZone("fixed", seconds)) }

func TestCalendar_KeepsBoundariesInOmittedTime(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta("lat", "a", f.at(20, 5), 1))
	f.settle()

	// Midnight splits an hourly bucket, but these hours are 04:00 to 12:00 UTC.
	zone := fixedZone(19800)
	week := window.Query{CalendarStep: window.Weekly, Zone: zone}.Steps(nil).At(f.at(20, 5))
	a := mustQuery(t, f.DB, window.Query{Metric: "lat", Span: week, CalendarStep: window.Weekly, Zone: zone, Hours: []string{"09:30-17:30"}})
	if a.Span != week || a.UTCUntil != 0 || a.Count() != 1 {
		t.Errorf("got %d values in %v with UTC days until %d, want 1 in %v", a.Count(), a.Span, a.UTCUntil, week)
	}
}

func TestCalendar_CutsNoStepInsideABucket(t *testing.T) {
	// These two weeks begin on a Thursday, as do buckets of seven days. The steps begin on Mondays.
	span := spanOf(7*secondsPerDay, 21*secondsPerDay)

	for width, want := range map[window.Width]int{window.Day: 3, 7 * window.Day: 1} {
		p := queryPlan{span: span, grid: new(rowGrid)}
		p.query.CalendarStep = window.Weekly
		p.grid.tiers = window.Tiers{{Width: width}}
		p.grid.cutoffs = []int64{window.MinTime}

		if parts, err := p.cutAtSteps(); err != nil || len(parts) != want {
			t.Errorf("with buckets of %v, cutAtSteps = %v, %v, want %d parts", width, parts, err, want)
		}
	}
}

func TestCalendar_WidensASpanThatWouldVanishInUTC(t *testing.T) {
	f := newCalendarFixture(t)
	zone := fixedZone(7200)
	monday := window.Query{CalendarStep: window.Weekly, Zone: zone}.Steps(nil).At(f.at(60, 0)).From
	f.ingest(newDelta("lat", "a", monday, 1))
	f.settle()

	a := mustQuery(t, f.DB, window.Query{Metric: "lat", Span: spanOf(monday, monday+3600), CalendarStep: window.Weekly, Zone: zone})
	if a.Count() != 1 {
		t.Errorf("got %d values in %v, want 1", a.Count(), a.Span)
	}
}

func TestCalendar_SkipsWideBucketsBeforeTheFirstValue(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta("lat", "a", f.at(20, 10), 1), newDelta("lat", "a", f.at(20, 20), 2), newDelta("other", "a", f.at(50, 10), 3))
	f.settle()

	q := window.Query{Metric: "lat", Span: spanOf(f.at(60, 0), f.today), Hours: []string{"09:00-17:00"}}
	if a := mustQuery(t, f.DB, q); a.Count() != 1 || a.Completeness != nil {
		t.Errorf("got %d values and the missing nodes %+v, want 1 and no report", a.Count(), a.Completeness)
	}

	// The span is not widened either if it begins with the hours.
	q.Span.From = f.at(60, 9)
	if a := mustQuery(t, f.DB, q); a.Span != q.Span {
		t.Errorf("the result covers %v, want %v", a.Span, q.Span)
	}

	q.Metric = "other"
	f.wantRejection(q, f.at(40, 0), "a bucket of 1d")
}

func TestCalendar_NamesTheEndOfReducedResolution(t *testing.T) {
	f := newCalendarFixture(t)
	for day := range int64(30) {
		f.ingest(newDelta("lat", "a", f.at(day+1, 10), 1), newDelta("lat", "b", f.at(day+1, 10), 2))
	}
	f.apply(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: "lat", Nodes: []string{"b"}, Span: spanOf(f.at(25, 0), f.at(15, 0))}})
	f.settle()

	q := window.Query{Metric: "lat", Span: spanOf(f.at(24, 0), f.at(23, 0)), Except: []window.Span{spanOf(f.at(24, 9), f.at(24, 11))}}
	f.wantRejection(q, f.at(15, 0), "a delete or quarantine")
}

func TestCalendar_EarliestTimeFitsLaterWeeks(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta("lat", "a", f.at(50, 10), 1))
	f.settle()

	// The window has only the hours of one day, and those of the next need the base tier.
	day := func(daysAgo int64) string { return time.Unix(f.at(daysAgo, 0), 0).UTC().Weekday().String() }
	q := window.Query{Metric: "lat", Span: spanOf(f.at(50, 0), f.at(49, 0)), Hours: []string{day(50) + " 09:00-17:00", day(49) + " 09:30-17:00"}}
	f.wantRejection(q, window.Hour.Floor(epoch.Unix()-secondsPerDay), "these hours")
}

func TestCalendar_RejectsHoursThatNoTierResolves(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta("lat", "a", f.at(0, 0), 1))

	q := window.Query{Metric: "lat", Span: spanOf(f.today, f.today+secondsPerDay), Hours: []string{"09:00-17:00"}, Zone: fixedZone(1)}
	_, err := f.Query(ctx, checkedQuery(t, q))
	if in, ok := errors.AsType[*window.InputError](err); !ok || in.Limit != "" || !strings.Contains(in.Message, "10s, the finest of this cluster") {
		t.Errorf("Query = %v, want a rejection without a time", err)
	}
}

func TestCalendar_UnitsAreThoseOfTheSelectedTime(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta(`lat{__res_unit="ms"}`, "a", f.at(3, 10), 1), newDelta(`lat{__res_unit="s"}`, "a", f.at(3, 20), 2))
	f.settle()

	a := mustQuery(t, f.DB, window.Query{Metric: "lat{*}", Span: spanOf(f.at(5, 0), f.today), Hours: []string{"09:00-17:00"}})
	if !slices.Equal(a.AllUnits(), []string{"ms"}) {
		t.Errorf("the units are %q, want only ms", a.AllUnits())
	}
}

func TestCalendar_IsRejectedByReadsWithoutGaps(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta("lat", "a", f.at(0, 0), 1))

	q := checkedQuery(t, window.Query{Metric: "lat", Hours: []string{"Mon"}})
	_, exportErr := f.Sketches(ctx, q, federation.Grid{}, func([]Row) error { return nil })
	listed := WindowsQuery{Name: "lat", Windows: []window.Span{spanOf(f.at(1, 0), f.today)}, Query: q}
	windowsErr := f.QueryWindows(ctx, listed, func(WindowsPart) error { return nil })
	for _, err := range []error{exportErr, windowsErr} {
		if in, ok := errors.AsType[*window.InputError](err); !ok || in.Reason != window.ReasonConflict {
			t.Errorf("got %v, want a conflict", err)
		}
	}

	q = checkedQuery(t, window.Query{Metric: "lat", Except: []window.Span{spanOf(f.at(1, 0), f.today)}})
	_, err := f.Sketches(ctx, q, federation.Grid{}, func([]Row) error { return nil })
	if in, ok := errors.AsType[*window.InputError](err); !ok || in.Field != "except" {
		t.Errorf("an export with an exception gave %v, want an error in the field except", err)
	}
}

// advisedSpans returns the spans that an error names, and checks that they are written in zone.
func advisedSpans(t *testing.T, message string, zone window.Zone) (spans []window.Span) {
	t.Helper()
	for _, ends := range regexp.MustCompile(`(\d{4}-\S+)/(\d{4}-[^\s;]+)`).FindAllStringSubmatch(message, -1) {
		from, _ := timetext.Parse(ends[1], epoch) // compared below
		to, _ := timetext.Parse(ends[2], epoch)
		if want := zone.FormatTime(from) + "/" + zone.FormatTime(to); ends[0] != want {
			t.Errorf("%q names %s, want %s", message, ends[0], want)
		}
		spans = append(spans, window.Span{From: from, To: to})
	}
	return spans
}

func TestCalendar_RejectionsNameSpansThatWork(t *testing.T) {
	f := newCalendarFixture(t)
	for day := range int64(50) {
		f.ingest(newDelta("lat", "a", f.at(day+1, 5), 1))
	}
	f.settle()

	random := rand.New(rand.NewPCG(1, 2))
	randomSpan := func(maxSeconds int64) window.Span {
		from := epoch.Unix() - random.Int64N([]int64{2, 60}[random.IntN(2)]*secondsPerDay)
		return window.Span{From: from, To: from + 1 + random.Int64N(maxSeconds)}
	}

	rejections := make(map[string]int)
	for i := range 400 {
		q := window.Query{Metric: "lat", Span: randomSpan(60 * secondsPerDay), Zone: fixedZone([]int{0, 19800, -12600}[i%3]), ByNode: i%5 == 0}
		if i%4 == 0 {
			q.Align = window.Strict
			q.Span = q.Span.Outward(window.TenSeconds) // or Check would reject it
		} else {
			q.Except = []window.Span{randomSpan(7200), randomSpan(20 * secondsPerDay)}
		}

		_, err := f.Query(ctx, checkedQuery(t, q))
		if err == nil {
			continue
		}
		in, ok := errors.AsType[*window.InputError](err)
		if !ok || in.Reason != window.ReasonNotAligned {
			t.Fatalf("Query(%+v) = %v, want a split bucket", q, err)
		}
		rejections[in.Field]++

		advised := advisedSpans(t, in.Message, q.Zone)
		if q.Align == window.Strict && len(advised) == 1 {
			q.Span = advised[0]
		} else {
			q.Except = append(q.Except, advised...)
		}
		if _, err := f.Query(ctx, checkedQuery(t, q)); err != nil {
			t.Errorf("after %q, Query(%+v) = %v, want success", in.Message, q, err)
		}
	}
	if rejections["except"] < 50 || rejections["from"] < 40 {
		t.Errorf("the rejections are %v, want more", rejections)
	}
}

func TestCalendar_RejectsExceptionsInsideTheFinestBuckets(t *testing.T) {
	db := newCalendarFixture(t)
	start := window.Minute.Floor(epoch.Unix()) - 600
	db.ingest(newDelta("lat", "a", start, 1))

	q := window.Query{Metric: "lat", Span: window.Span{From: start - 600, To: start + 60}, Except: []window.Span{{From: start + 10, To: start + 25}}}
	_, err := db.Query(ctx, checkedQuery(t, q))
	if in, ok := errors.AsType[*window.InputError](err); !ok || in.Field != "except" || in.Reason != window.ReasonNotAligned || in.Limit != "10s" {
		t.Errorf("Query(%+v) = %#v, want an exception that splits a bucket of 10s", q, err)
	}

	// The values do not matter: these exceptions lie before the first one, and outside the window.
	for _, from := range []int64{start - 95, start - 50*secondsPerDay - 5} {
		q.Except = []window.Span{{From: from, To: from + 62}}
		_, err := db.Query(ctx, checkedQuery(t, q))
		if err == nil {
			t.Fatalf("Query(%+v) succeeds, want a rejection", q)
		}
		if q.Except = advisedSpans(t, err.Error(), q.Zone); len(q.Except) != 1 || mustQuery(t, db.DB, q).Count() != 1 {
			t.Errorf("got %q, want one exception that leaves the value", err)
		}
	}
}

func TestCalendar_RejectionsNameHoursThatWork(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta("lat", "a", f.at(60, 5), 1), newDelta("lat", "a", f.at(20, 5), 1))
	f.settle()

	q := window.Query{Metric: "lat", Span: window.Span{From: f.at(30, 0), To: f.at(10, 0)}, Zone: fixedZone(19800), Hours: []string{"Mon-Fri 09:00-17:00"}}
	_, err := f.Query(ctx, checkedQuery(t, q))
	if err == nil || !strings.Contains(err.Error(), `; use the hours "Mon-Fri 08:30-17:30" instead; `) || !strings.HasSuffix(err.Error(), "+05:30 on") {
		t.Errorf("Query = %v, want other hours, and a start in the query's zone", err)
	}
	q.Hours = []string{"Mon-Fri 08:30-17:30"}
	mustQuery(t, f.DB, q)

	q.Span.From = f.at(70, 0)
	utc, india := window.Zone{}, q.Zone
	overDailyBuckets := func(hours string, zone window.Zone, advice string, advisedZone window.Zone, advisedHours ...string) {
		t.Helper()
		q.Hours, q.Zone = []string{hours}, zone
		if _, err := f.Query(ctx, checkedQuery(t, q)); err == nil || !strings.Contains(err.Error(), "; "+advice+" instead") {
			t.Errorf("Query of %q = %v, want the advice to %s", hours, err, advice)
		}
		q.Hours, q.Zone = advisedHours, advisedZone
		mustQuery(t, f.DB, q)
	}
	overDailyBuckets("Mon-Fri 09:00-17:00", utc, `use the hours "Mon-Fri"`, utc, "Mon-Fri")
	overDailyBuckets("Fri 22:00-06:00", india, `use the hours "Fri" and use the time zone UTC`, utc, "Fri")
	overDailyBuckets("Sat,Sun", india, "use the time zone UTC", utc, "Sat,Sun")
	overDailyBuckets("09:00-17:00", india, "omit the hours", india)
	overDailyBuckets("09:00-17:00", utc, "omit the hours", utc)
}

func TestQuery_PresenceReadsOneRowForEachStep(t *testing.T) {
	f := newCalendarFixture(t)
	for hour := range int64(72) {
		f.ingest(newDelta("lat", "a", f.at(8, hour-1), 1), newDelta("lat", "b", f.at(8, hour-1), 1))
	}
	f.settle()

	days := window.Span{From: f.at(8, -1), To: f.at(5, -1)}
	for _, q := range []window.Query{{}, {ByNode: true}, {Nodes: []string{"b"}}} {
		q.Metric, q.Span = "lat", days
		q.Step, q.Zone = 24*time.Hour, fixedZone(3600)

		a, err := f.QueryParts(ctx, checkedQuery(t, q), evaluate.Form{PresenceOnly: true})
		if err != nil || a.BucketsMerged != 3 || a.Results[0].Span != days {
			t.Errorf("Query(%+v) = %+v, %v; want a run of 3 days from 3 rows", q, a, err)
		}
	}
}

func TestQuery_PresenceJoinsUTCDaysAndLocalOnes(t *testing.T) {
	f := newCalendarFixture(t)
	for day := range int64(20) {
		f.ingest(newDelta("lat", "a", f.at(day+1, 12), 1))
	}
	f.settle()

	for _, offset := range []int{3600, -5 * 3600} {
		q := window.Query{Metric: "lat", ByNode: true, Step: 24 * time.Hour, Zone: fixedZone(offset)}
		a, err := f.QueryParts(ctx, checkedQuery(t, q), evaluate.Form{PresenceOnly: true})
		if err != nil || a.UTCUntil == 0 || len(a.Results) != 1 {
			t.Errorf("Query(%+v) = %+v, %v; want one run that begins with UTC days", q, a, err)
		}
	}
}

func TestWeekParts_NeedBucketsThatFit(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta("lat", "a", f.at(50, 10), 1), newDelta("lat", "a", f.at(20, 10), 2))
	f.settle()

	if a := mustQuery(t, f.DB, window.Query{Metric: "lat", ByWeekday: true}); len(a.Results) != 2 {
		t.Errorf("the weekdays of UTC have %d results, want 2", len(a.Results))
	}
	q := window.Query{Metric: "lat", ByHour: true}
	f.wantRejection(q, f.at(40, 0), "these parts of the week work")
	if _, err := f.Sketches(ctx, checkedQuery(t, q), federation.Grid{}, func([]Row) error { return nil }); err != nil {
		t.Errorf("Sketches = %v, want it to ignore the parts", err)
	}

	q.Span = spanOf(f.at(40, 0), f.today)
	if a := mustQuery(t, f.DB, q); a.Count() != 1 || a.Completeness != nil {
		t.Errorf("got %d values and the missing nodes %+v, want 1 and no report", a.Count(), a.Completeness)
	}

	q.Zone = fixedZone(1)
	if _, err := f.Query(ctx, checkedQuery(t, q)); err == nil || !strings.Contains(err.Error(), "no window has buckets") {
		t.Errorf("Query = %v, want a rejection without a time", err)
	}

	// This day begins in the last daily bucket. Moving its start to midnight UTC would lose an hour.
	q.Zone, q.Span = fixedZone(3600), window.Span{}
	q.Period = window.CalendarPeriod(time.Unix(f.at(40, 0), 0).UTC().Format(time.DateOnly))
	f.wantRejection(q, f.at(40, 0), "a bucket of 1d")
}

// In UTC, daily buckets fit the days, but still cannot tell their hours apart.
func TestWeekParts_ReadNoDailyBucketForHours(t *testing.T) {
	f := newCalendarFixture(t)
	f.ingest(newDelta("lat", "a", f.at(20, 10), 1))
	f.settle()

	a := mustQuery(t, f.DB, window.Query{Metric: "lat", ByHour: true, Span: spanOf(f.at(30, 0), f.today)})
	if len(a.Results) != 1 || a.Results[0].WeekPart.String() != "10:00-11:00" {
		t.Errorf("got %+v, want only the hour 10", a.Results)
	}
}
