package stream

import (
	"encoding/binary"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"
)

// monitorLoad describes the scrapes of a fleet.
type monitorLoad struct {
	name         string
	isClassic    bool
	interval     time.Duration
	restartEvery int // scrapes between restarts of all senders
	replaceEvery int // scrapes between replacements of all senders
}

// play shows a monitor 80 scrapes of 2,000 senders with 50 streams each, and returns the number of points.
func (l monitorLoad) play(m *Monitor) (points int) {
	for scrape := 1; scrape <= 80; scrape++ {
		p := equalValues(float64(scrape)*l.interval.Seconds(), 5000)
		o := Observation{}
		isRestart := l.restartEvery > 0 && scrape%l.restartEvery == 0
		if isRestart {
			p = equalValues(float64(scrape)*l.interval.Seconds(), 10)
			o = Observation{restart: new(foldedCounts), hasFallen: true}
		}
		p.Classic = l.isClassic
		end := Point{At: p.At - 1, Cumulative: true, Replica: p.Replica, Classic: l.isClassic, End: true}

		random := rand.NewPCG(0, 0)
		if l.replaceEvery > 0 {
			random.Seed(uint64(scrape/l.replaceEvery), 0)
		}

		id := Identity{Sender: new(Sender)}
		for range 2000 {
			id.Sender.ID = random.Uint64()
			m.RecordScrapes(Source{id.Sender.ID, p.Replica}, p.At, p.At)

			for stream := range 50 {
				binary.BigEndian.PutUint64(id.Key[8:], random.Uint64())
				id.LegacyKey = id.Key
				if isRestart {
					m.RecordArrival(&id, &end)
				}
				m.RecordArrival(&id, &p)

				// The table of restarts would forget more streams before their next one.
				if stream < 15 {
					m.Observe(&id, &p, o)
				} else {
					m.Observe(&id, &p, Observation{})
				}
				points++
			}
		}
	}
	return points
}

// BenchmarkMonitor measures the time for a point, and the memory that 100,000 busy streams leave behind.
func BenchmarkMonitor(b *testing.B) {
	heapMiB := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc) / (1 << 20)
	}

	for _, load := range []monitorLoad{
		{name: "steady", interval: 15 * time.Second},
		{name: "classic", interval: 15 * time.Second, isClassic: true},
		{name: "mass restart", interval: 15 * time.Second, restartEvery: 30},
		{name: "crash loop", interval: 5 * time.Minute, restartEvery: 1},
		{name: "churn", interval: 15 * time.Second, replaceEvery: 10},
	} {
		b.Run(load.name, func(b *testing.B) {
			before := heapMiB()
			var m *Monitor
			points := 0
			for b.Loop() {
				m = new(Monitor)
				points += load.play(m)
			}

			b.ReportMetric(float64(b.Elapsed())/float64(points), "ns/point")
			b.ReportMetric(heapMiB()-before, "MiB")
			runtime.KeepAlive(m)
		})
	}
}
