package storage

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkRolling queries overlapping windows of rolled-up data: an hour every minute over six
// hours, and a day every ten minutes over a week.
func BenchmarkRolling(b *testing.B) {
	const nodes = 100
	m := window.Metric("latency_us")
	for _, s := range []struct {
		name                 string
		length, step, spanOf time.Duration
		every                int // sampling interval in base buckets; see sparseDB
	}{
		{"1h-every-1m", 6 * time.Hour, time.Minute, time.Hour, 6},
		{"24h-every-10m", 7 * 24 * time.Hour, 10 * time.Minute, 24 * time.Hour, 60},
	} {
		b.Run(s.name, func(b *testing.B) {
			from := time.Unix(0, 0).Add(s.spanOf + 3*time.Minute + 20*time.Second)
			span := window.Between(from, from.Add(s.length))
			db := sparseDB(b, nodes, span, s.every)
			for _, shape := range []queryShape{
				{"fleet", window.Query{Metric: m}},
				{"tenth", window.Query{Metric: m, Nodes: []string{"node-*0"}}},
				{"bynode", window.Query{Metric: m, ByNode: true, Nodes: []string{"node-*0"}}},
			} {
				shape.query.Span, shape.query.Step, shape.query.Range = span, s.step, s.spanOf
				b.Run(shape.name, func(b *testing.B) { benchShape(b, db, shape.query) })
			}
			_ = db.Kill()
		})
	}
}
