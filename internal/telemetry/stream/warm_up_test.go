package stream

import (
	"fmt"
	"strings"
	"testing"
)

// A step is "series@seconds=total" or "series@seconds=end". The result is that of the last point.
func TestWarmUp_CountsIfAnotherHistogramRestartsPlainly(t *testing.T) {
	const (
		running = "a@0=970 b@0=4900 a@15=1000 b@15=5000 "
		failed  = running + "a@30=end b@30=end "
		young   = "a@0=50000 a@15=50100 a@30=100 a@130=700 a@230=1400 a@330=2000 a@430=2700 b@430=5000 a@445=end b@445=end "
		old     = "a@0=50000 a@15=50100 a@30=100 a@1930=2600 a@1945=2700 b@1945=5000 a@1960=end b@1960=end "
		lost    = "count_fell"
	)
	for _, c := range []struct{ name, script, want string }{
		{"the other histogram comes first", failed + "b@45=20 a@45=500 a@60=503", "3+500"},
		{"it comes later", failed + "a@45=500 b@45=20 a@60=503", "3+500"},
		{"no values follow", failed + "a@45=500 b@45=20 a@60=500", "no_new_values+500"},
		{"three quarters", failed + "a@45=750 b@45=20 a@60=753", "3+750"},
		{"after a long life", old + "a@1975=1800 b@1975=20 a@1990=1803", "3+1800"},

		{"only histogram", "a@0=970 a@15=1000 a@30=end a@45=500 a@60=503", lost},
		{"both keep half", failed + "a@45=500 b@45=2500 a@60=503", lost},
		{"the other had few values", "a@0=970 a@15=1000 b@15=99 a@30=end b@30=end a@45=500 b@45=0 a@60=503", lost},
		{"it had few values at last", "a@0=970 b@0=5000 a@15=1000 b@15=99 a@30=end b@30=end a@45=500 b@45=0 a@60=503", lost},
		{"no scrape has failed", running + "a@30=500 b@30=20 a@45=503", lost},
		{"the other was dropped when idle", "a@0=970 b@0=5000 a@15=1000 b@15=end a@30=end a@45=500 b@45=1 a@60=503", lost},
		{"it restarts in another scrape", failed + "a@45=500 b@60=20 a@60=503", lost},
		{"its point is an old one", running + "b@20=5010 a@30=end b@30=end a@45=500 b@45=5020 b@10=20 b@45=20 a@60=503", lost},
		{"over three quarters", failed + "a@45=751 b@45=20 a@60=754", lost},
		{"copy of a young process", young + "a@460=1800 b@460=20 a@475=1900", lost},
	} {
		t.Run(c.name, func(t *testing.T) {
			var monitor Monitor
			s := newFakeStore(t)
			s.downSince = monitor.DownSince

			var r Result
			for step := range strings.FieldsSeq(c.script) {
				var seconds float64
				var total uint64
				series, rest, _ := strings.Cut(step, "@")
				n, _ := fmt.Sscanf(rest, "%g=%d", &seconds, &total)

				id, p := scrapedIdentity("series "+series), equalValues(seconds, total)
				if n == 1 {
					p = Point{At: p.At, Cumulative: true, Replica: p.Replica, End: true}
				}
				monitor.RecordArrival(&id, &p)
				r = s.apply(id, p)
			}

			got := strings.TrimSuffix(describeResult(r), "?")
			if c.want == lost && r.NewValues == nil && r.Confirmed == nil {
				return
			}
			if got != c.want {
				t.Errorf("the last point gives %s, want %s", got, c.want)
			}
		})
	}
}

func TestMonitor_IncompleteScrapeIsNoRestart(t *testing.T) {
	for _, p := range []Point{{}, {Conflicting: true}} {
		var monitor Monitor
		id := scrapedIdentity("a")
		isComplete := !p.Conflicting
		p.At, p.Cumulative, p.Replica = at(45), true, 1

		monitor.RecordArrival(&id, new(equalValues(15, 5000)))
		monitor.RecordArrival(&id, &Point{At: at(30), Cumulative: true, Replica: 1, End: true})
		monitor.RecordArrival(&id, &p)
		if got := monitor.DownSince(Source{id.Sender.ID, 1}, p.At); (got == at(15)) != isComplete {
			t.Errorf("DownSince after %+v = %d, want a restart: %t", p, got, isComplete)
		}
	}
}
