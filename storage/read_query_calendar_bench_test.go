package storage

import (
	"testing"
	"time"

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
