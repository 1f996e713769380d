package importer

import (
	"flag"
	"math/rand/v2"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream/streamtest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

var histories = flag.Int("dmt.histories", 1, "histories of each kind in the scoreboard")

// With -v, the test prints the scoreboards.
func TestRun_ScoreboardAtEachResolution(t *testing.T) {
	testenv.Long(t)
	random := rand.New(rand.NewPCG(uint64(*histories), 0)) // the rules themselves miss their bounds in rare histories
	resolutions := []time.Duration{0, minute, MaxResolution}
	boards := make([][]*streamtest.Score, len(resolutions))
	for _, class := range streamtest.Classes {
		for _, kind := range class.Kinds {
			for i := range boards {
				boards[i] = append(boards[i], class.NewScore(kind))
			}

			for range *histories {
				seed, shift := random.Uint64(), time.Duration(random.IntN(60))*10*time.Second
				h, from := kind.History(seed).Measured(), new(fakeSource)
				for _, s := range h {
					if s.IsStale {
						s.Sum = stale
					}
					from.addNative("x", shift+s.At+time.Millisecond, s.Sum, s.Bins[:], "instance", "a", "route", "/"+s.Route)
				}

				var ofAll uint64
				for i, resolution := range resolutions {
					o := optionsFor(t, from, "x")
					o.Span, o.Resolution = spanOf(shift+class.Since, streamtest.MaxDuration+hour), resolution
					got := mustRun(t, o).Names[0].Values
					if i == 0 {
						ofAll = got
					}
					if !boards[i][len(boards[i])-1].Add(h, false, got, false) && got != ofAll {
						t.Errorf("%s, seed %d: %d values at %v, want %d; the truth is %d", kind.Name, seed, got, resolution, ofAll, h.NewValues())
					}
				}
			}
		}
	}
	for i, board := range boards {
		t.Logf("resolution %v\n%s", resolutions[i], streamtest.FormatScores(board))
	}
}

func TestRun_OmitsOnlyScrapesThatAreMerged(t *testing.T) {
	f := func(every, resolution time.Duration, keptFromByWidth map[int64]int64, want uint64) {
		t.Helper()
		from := new(fakeSource)
		for at := time.Duration(0); at < 2*hour; at += every {
			from.addClassic("x", at, at.Seconds(), "instance", "a")
		}

		o := optionsFor(t, from)
		o.Span, o.Resolution = spanOf(hour/2, hour), resolution
		o.Cluster = &countingCluster{plan: dmtv1.PlanImportResponse{KeptFromByWidth: keptFromByWidth}}
		if r := mustRun(t, o).Names[0]; r.Points != want || r.Values != 1800 {
			t.Errorf("every %v at %v with tiers %v: %d points and %d values, want %d and 1800", every, resolution, keptFromByWidth, r.Points, r.Values, want)
		}
	}

	// The first scrape of every ten minutes is kept too.
	f(15*time.Second, 0, nil, 120)
	f(15*time.Second, 0, map[int64]int64{10: 0, 60: 0}, 120)
	f(15*time.Second, 0, map[int64]int64{10: began + 2400, 60: 0}, 11+80)
	f(15*time.Second, 0, map[int64]int64{10: began + 86400, 600: 0}, 18)
	f(15*time.Second, MaxResolution, nil, 18)
	f(100*time.Second, MaxResolution, nil, 18) // omitting any would leave a gap
}

func TestRun_KeepsAllScrapesAroundTrouble(t *testing.T) {
	const trouble = 35*minute + 7*time.Second
	for _, name := range []string{"restart", "jump", "gap", "replicas"} {
		from, want := new(fakeSource), uint64(24)
		for at := time.Duration(0); at < hour; at += 15 * time.Second {
			total := at.Seconds()
			switch {
			case name == "restart" && at > trouble:
				total -= trouble.Seconds()
			case name == "jump" && at > trouble:
				total += 1000
			case name == "gap" && at == trouble.Truncate(minute):
				want--
				continue
			case name == "replicas":
				from.addClassic("x", at, total, "prometheus_replica", "b")
			}
			from.addClassic("x", at, total)
		}

		o := optionsFor(t, from)
		o.Span, o.Resolution = spanOf(32*minute, 38*minute), MaxResolution
		if got := mustRun(t, o).Names[0].Points; got != want {
			t.Errorf("%s: %d points, want %d", name, got, want)
		}
	}
}
