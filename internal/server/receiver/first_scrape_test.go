package receiver

import (
	"fmt"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/window"
)

// nativeSeries returns a point of the native histogram nat on the node b, with all values in the zero bucket.
func nativeSeries(at time.Time, count uint64, labels ...string) [][]byte {
	h := &dto.Histogram{SampleCount: &count, ZeroCount: &count, ZeroThreshold: new(1e-9)}
	return [][]byte{writetest.Histogram(writetest.Labels(append([]string{"__name__", "nat", "instance", "b"}, labels...)...), at, h)}
}

// A native histogram appears in a target's second scrape, while the first one still waits. Its first point must count.
func TestFirstScrape_PrecedesALaterNativeHistogram(t *testing.T) {
	for _, c := range []struct {
		name        string
		age, step   time.Duration
		count       uint64
		firstScrape string
	}{
		{"live", 0, 2 * time.Second, 2000, "1=1 +Inf=1"},
		{"backlog", time.Hour, time.Minute, 20, "1=1 +Inf=1"},
		{"slow total", time.Hour, time.Minute, 20, "1=1"},
	} {
		for _, changesLeader := range []bool{false, true} {
			t.Run(fmt.Sprint(c.name, ", new leader ", changesLeader), func(t *testing.T) {
				runRestartingServer(t, func(t *testing.T, s *restartingServer) {
					at := time.Now().Add(-c.age)
					s.send(classicParts("b", at, c.firstScrape))
					if changesLeader {
						s.restart()
					}

					for k := range uint64(5) {
						at = at.Add(c.step)
						time.Sleep(time.Until(at))
						s.send(nativeSeries(at, (k+1)*c.count))
					}
					s.wantCount("nat", window.Span{}, 5*c.count)
				})
			})
		}
	}
}

// The second replica of a pair delivers a native histogram of its own first scrape. Its old values must not count.
func TestFirstScrape_BelongsToOneReplica(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		at := time.Now().Add(-time.Minute)
		s.send(classicParts("b", at, "1=1 +Inf=1", "__replica__", "x"))
		s.send(nativeSeries(at.Add(3*time.Second), 20, "__replica__", "y"))
		s.send(nativeSeries(at.Add(18*time.Second), 40, "__replica__", "y"))

		s.send(nativeSeries(at, 18, "__replica__", "x"))
		s.send(nativeSeries(at.Add(15*time.Second), 38, "__replica__", "x"))
		s.wantCount("nat", window.Span{}, 20)
	})
}

// A classic histogram of a later scrape is committed first, because the first scrape still receives buckets.
func TestFirstScrape_PrecedesALaterClassicHistogram(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		at := time.Now().Add(-time.Hour)
		s.send(classicParts("b", at, "+Inf=1"))
		for k := range 3 {
			labels := writetest.Labels("__name__", "later_bucket", "instance", "b", "le", "+Inf")
			s.send([][]byte{writetest.Sample(labels, at.Add(time.Duration(3+k)*time.Minute), float64(20+20*k))})
		}
		time.Sleep(5 * time.Second)
		s.send(classicParts("b", at, "1=1"))
		s.wantCount("later", window.Span{}, 60)
	})
}

// These waiting scrapes do not show that the native histogram was absent, so its first point is a baseline.
func TestFirstScrape_NeedsAnEarlierBucket(t *testing.T) {
	h := &dto.Histogram{Bucket: []*dto.Bucket{{UpperBound: new(1.0)}}}
	for name, waiting := range map[string]func(at time.Time) [][]byte{
		"same scrape": func(at time.Time) [][]byte { return classicParts("b", at, "+Inf=1") },
		"later scrape": func(at time.Time) [][]byte {
			return classicParts("b", at.Add(time.Second), "+Inf=1", "__replica__", "y")
		},
		"stale marker": func(at time.Time) [][]byte {
			return writetest.StaleClassic("lat", at.Add(-time.Minute), h, "instance", "b")[:1]
		},
		"gauge": func(at time.Time) [][]byte {
			mark := writetest.Sample(writetest.Labels("__name__", "lat_gcount", "instance", "b"), at.Add(-time.Minute), 1)
			return append(classicParts("b", at.Add(-time.Minute), "+Inf=1"), mark)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runRestartingServer(t, func(t *testing.T, s *restartingServer) {
				at := time.Now().Add(-time.Minute)
				s.send(waiting(at))
				s.send(nativeSeries(at, 20))
				s.send(nativeSeries(at.Add(15*time.Second), 40))
				s.wantCount("nat", window.Span{}, 20)
			})
		})
	}
}

// A faster shard has created the sender's record from the second scrape. Its held first point must count as soon as the
// first scrape has arrived, because the backlog outruns the patience for it before that scrape is committed.
func TestFirstScrape_ConfirmsAHeldNativeHistogram(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		at := time.Now().Add(-time.Hour)
		s.send(nativeSeries(at.Add(time.Minute), 20, "__replica__", "x"))
		s.send(classicParts("b", at, "1=1 +Inf=1", "__replica__", "y"))
		s.send(classicParts("b", at, "1=1 +Inf=1", "__replica__", "x"))
		for k := uint64(2); k <= 5; k++ {
			s.send(nativeSeries(at.Add(time.Duration(k)*time.Minute), 20*k, "__replica__", "x"))
		}
		s.wantCount("nat", window.Span{}, 100)
	})
}

// The replica x owns the target, but y finishes its backlog first. Its first 2 minutes must count, because the points
// of x are then late.
func TestFirstScrape_PrecedesTheBacklogOfAnotherReplica(t *testing.T) {
	for _, changesLeader := range []bool{false, true} {
		runRestartingServer(t, func(t *testing.T, s *restartingServer) {
			at := time.Now().Add(-time.Hour)
			send := func(replica string, offset time.Duration, format string) {
				for k := range 5 {
					s.send(classicParts("b", at.Add(offset+time.Duration(k)*time.Minute), fmt.Sprintf(format, 10*k+100), "__replica__", replica))
				}
			}

			send("x", 0, "+Inf=%d")
			send("y", time.Second, "1=%d +Inf=%[1]d")
			if changesLeader {
				s.restart()
			}
			time.Sleep(5 * time.Second)
			send("x", 0, "1=%d")
			s.wantCount("lat", window.Span{}, 40)
		})
	}
}

// The shard with _count delivers the whole life of a process before another shard delivers any bucket.
func TestFirstScrape_OutlastsAStaleCount(t *testing.T) {
	for name, countsArrive := range map[string]bool{"all counts": true, "only the stale marker": false} {
		t.Run(name, func(t *testing.T) {
			runRestartingServer(t, func(t *testing.T, s *restartingServer) {
				at := time.Now().Add(-time.Hour)
				stale := writetest.StaleClassic("lat", at.Add(3*time.Minute), new(dto.Histogram), "instance", "b") // +Inf, _sum, _count
				for k := 0; k < 3 && countsArrive; k++ {
					s.send(classicParts("b", at.Add(time.Duration(k)*time.Minute), fmt.Sprint("count=", 10*k)))
				}
				s.send(stale[2:])

				time.Sleep(3 * time.Second)
				for k := range 3 {
					s.send(classicParts("b", at.Add(time.Duration(k)*time.Minute), fmt.Sprintf("+Inf=%d sum=%[1]d", 10*k)))
				}
				s.send(stale[:2])
				s.wantCount("lat", window.Span{}, 20)
			})
		})
	}
}

// The replica x has sent only the target's first scrape. The waiting first scrape of y proves that nat is new.
func TestFirstScrape_OfAnotherReplicaProvesANewSeries(t *testing.T) {
	for _, changesLeader := range []bool{false, true} {
		runRestartingServer(t, func(t *testing.T, s *restartingServer) {
			at := time.Now().Add(-time.Hour)
			s.send(classicParts("b", at, "1=1 +Inf=1", "__replica__", "x"))
			s.send(classicParts("b", at.Add(7*time.Second), "1=1 +Inf=1", "__replica__", "y"))
			if changesLeader {
				s.restart()
			}

			for k := uint64(1); k <= 5; k++ {
				s.send(nativeSeries(at.Add(time.Duration(7+60*k)*time.Second), 20*k, "__replica__", "y"))
			}
			s.wantCount("nat", window.Span{}, 100)
		})
	}
}

// A label set appears between the first scrapes of x and y, beside an idle one. The second scrape of x proves it new.
func TestFirstScrape_OfAnotherReplicaHoldsANewLabelSet(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		scrape := func(replica string, codes ...string) {
			for i, code := range codes {
				s.send(classicParts("b", time.Now(), fmt.Sprintf("1=%d +Inf=%[1]d", 1+4*i), "__replica__", replica, "code", code))
			}
			time.Sleep(15 * time.Second)
		}

		scrape("x", "200")
		scrape("y", "200", "500")
		scrape("x", "200", "500")
		s.wantCount(`lat{code="500"}`, window.Span{}, 5)
	})
}
