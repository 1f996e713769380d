package storage

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkBusinessHours compares a year of business hours by month with graphs that have about as many steps
// as it has spans.
func BenchmarkBusinessHours(b *testing.B) {
	const spans = 261
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		b.Fatal(err)
	}
	year := window.Span{From: int64(window.Day), To: 366 * int64(window.Day)}
	days := window.Span{From: year.From, To: year.From + spans*int64(window.Day)}
	db := sparseDB(b, 20, year, 360)

	for _, shape := range []queryShape{
		{"hours-by-month", window.Query{Span: year, Hours: []string{"Mon-Fri 09:00-17:00"}, CalendarStep: window.Monthly}},
		{"graph-of-the-year", window.Query{Span: year, Step: 34 * time.Hour}},
		{"graph-of-local-days", window.Query{Span: days, Step: 24 * time.Hour}},
		{"graph-of-utc-days", window.Query{Span: days, Step: 24 * time.Hour}},
	} {
		shape.query.Metric = "latency_us"
		if shape.name != "graph-of-utc-days" {
			shape.query.Zone = window.ZoneOf(berlin)
		}
		b.Run(shape.name, func(b *testing.B) { benchShape(b, db, shape.query) })
	}
}

// BenchmarkWeekParts compares the CPU time of a year by weekday and hour with that of hourly steps, and of one
// query for each part.
func BenchmarkWeekParts(b *testing.B) {
	year := window.Span{From: int64(window.Day), To: 366 * int64(window.Day)}
	for _, c := range []struct {
		name, zone   string
		nodes, every int
	}{
		{"20-nodes", "Europe/Berlin", 20, 360},
		{"1-node", "Europe/Berlin", 1, 360},
		{"once-a-day", "Europe/Berlin", 1, 8640},
		{"half-hour-zone", "Asia/Kolkata", 1, 60},
	} {
		b.Run(c.name, func(b *testing.B) {
			zone, err := time.LoadLocation(c.zone)
			if err != nil {
				b.Fatal(err)
			}
			db := sparseDB(b, c.nodes, year, c.every)
			run := func(total *time.Duration, q window.Query) []window.Result {
				q.Metric, q.Span, q.Zone = "latency_us", year, window.ZoneOf(zone)
				q = checkedQuery(b, q)
				began := testenv.CPUTime()
				a, err := db.Query(ctx, q)
				*total += testenv.CPUTime() - began
				if err != nil || len(a.Results) == 0 {
					b.Fatalf("Query = %d results, %v", len(a.Results), err)
				}
				return a.Results
			}

			var week, steps, singles time.Duration
			for b.Loop() {
				run(&steps, window.Query{Step: time.Hour})
				for _, r := range run(&week, window.Query{ByWeekday: true, ByHour: true}) {
					run(&singles, window.Query{Hours: []string{r.WeekPart.String()}})
				}
			}
			b.ReportMetric(week.Seconds()*1e3/float64(b.N), "cpu-ms/answer")
			b.ReportMetric(float64(week)/float64(steps), "of-steps")
			b.ReportMetric(float64(week)/float64(singles), "of-singles")
		})
	}
}
