package importer

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// scrapeAndMove adds all scrapes of a target to the source. It sends some of them to old, which may be s, by remote
// write, and moves those to s. Only the source has the labels in sourcePairs.
func (s *site) scrapeAndMove(name string, all []scrape, old *site, moved []scrape, sourcePairs ...string) {
	s.t.Helper()
	s.scraped(name, all, append(sourcePairs, "instance", "a")...)
	old.sendLive(name+"_old", moved, "instance", "a")
	s.moveFrom(old, name)
}

// importValues imports a name, and returns the number of new values.
func (s *site) importValues(name string, from, to time.Duration) uint64 {
	s.t.Helper()
	return mustRun(s.t, s.options(name, from, to)).Names[0].Values
}

// dryRunWithAndWithoutMoves returns the number of values that an import would store, and that of one which takes
// every run for live.
func (s *site) dryRunWithAndWithoutMoves(name string, from, to time.Duration) (with, without uint64) {
	s.t.Helper()
	o := s.options(name, from, to)
	o.DryRun = true
	with = mustRun(s.t, o).Names[0].Values

	o.Cluster = clusterWithoutMoves{o.Cluster}
	return with, mustRun(s.t, o).Names[0].Values
}

// clusterWithoutMoves reports no run that may end with coarse values, so that an import takes every run for live.
type clusterWithoutMoves struct{ Cluster }

func (c clusterWithoutMoves) PlanImport(ctx context.Context, r *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	res, err := c.Cluster.PlanImport(ctx, r)
	for _, run := range res.GetRuns() {
		run.CoarseTo = 0
	}
	return res, err
}

// Two imports give the series all its values but those of three scrapes at most, for each width of bucket and row.
// The moved data is one bucket, which the first import joins to the history before it.
func TestRun_FillsAroundAMovedBucket(t *testing.T) {
	t.Run("recorded", func(t *testing.T) { checkFillsAroundAMovedBucket(t, true) })
	t.Run("inferred", func(t *testing.T) { checkFillsAroundAMovedBucket(t, false) })
}

func checkFillsAroundAMovedBucket(t *testing.T, keepsFleet bool) {
	testenv.InFakeTime(t, func(t *testing.T) {
		sites := startSiteOfEachTier(t, keepsFleet)
		odd := startSite(t, window.Tiers{{Width: window.TenSeconds, KeepNode: int64(window.Day)}, {Width: 5 * window.Minute}})
		odd.rowWidth = 5 * minute

		for i, old := range []*site{sites[1], sites[2], sites[3], odd} {
			for j, s := range sites[:4] {
				if old == odd && !keepsFleet && s.rowWidth > odd.rowWidth {
					continue // such a width is known only while the cluster keeps finer rows
				}
				name, from := fmt.Sprintf("x%d%d", i, j), 2*hour+old.rowWidth
				to := from + old.rowWidth

				var all, moved []scrape
				for at := 15 * time.Second; at <= 5*hour; at += 15 * time.Second {
					all = append(all, scrape{at, len(all)})
					if from <= at && at <= to {
						moved = append(moved, all[len(all)-1])
					}
				}
				s.scrapeAndMove(name, all, old, moved)

				mustRun(t, s.options(name, 0, from))
				mustRun(t, s.options(name, 0, 5*hour))
				want := len(all) - 1
				if s.takesForLive(old) {
					want += 3 // the other scrapes of the minute
				}
				if got := s.count(name); got > want || got < want-3 {
					t.Errorf("a bucket of %v moved into rows of %v: the series has %d values, want just under %d", old.rowWidth, s.rowWidth, got, want)
				}
			}
		}
	})
}

// The import fills the hole after live data, except for the first scrapes that each case may lose.
// The live data stops in the first ten seconds of a day, where a moved bucket of any width would lie.
func TestRun_FillsAfterLiveDataThatStopsAtAWideBucket(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		const day, offset = 24 * hour, 5 * time.Second
		before := steady(22*hour, 22*hour+offset, day+minute)
		lost := steady(22*hour, day+offset, 26*hour)
		resumed := steady(26*hour, 26*hour+offset, 27*hour)
		last := before[len(before)-1:]

		// Another Prometheus scrapes at other moments, so its last point has values of three scrapes of the source.
		other := append(steady(22*hour, 22*hour+offset, day-minute), scrape{last[0].at, last[0].total + 5})

		sites := slices.Concat(startSiteOfEachTier(t, false)[:4], startSiteOfEachTier(t, true)[:4])
		for i, s := range sites {
			for name, c := range map[string]struct {
				live, source []scrape
				lostScrapes  int
			}{
				"steady":         {before, slices.Concat(before, lost), 1},
				"after_a_hole":   {slices.Concat(before[:30], last), slices.Concat(before, lost), 1},
				"gap_in_source":  {before, slices.Concat(before[:110], lost[4:]), 5},
				"source_is_late": {before, lost, 1},
				"other_scraper":  {other, slices.Concat(before, lost), 2},
			} {
				// A moved series of the same name leaves a record of coarse values.
				name = fmt.Sprint(name, i)
				if s.keepsFleet {
					sites[3].sendLive(name+"_old", lost, "instance", "moved")
					s.moveFrom(sites[3], name)
					s.scraped(name, lost, "instance", "moved")
				}
				s.scraped(name, slices.Concat(c.source, resumed), "instance", "a")
				s.sendLive(name, slices.Concat(c.live, resumed[:1]), "instance", "a")

				o := s.options(name+`{instance="a"}`, day, 26*hour)
				if got, want := int(mustRun(t, o).Names[0].Values), 10*(len(lost)-c.lostScrapes); got < want || got > 10*(len(lost)-1) {
					t.Errorf("%s in rows of %v: imported %d values, want %d", name, s.rowWidth, got, want)
				}
			}
		}
	})
}

// After any live data, the import stores as many values as one that knows of no moves.
// Two Prometheus servers scrape a target at their own moments. Remote write stops where a moved bucket would lie.
func TestRun_TakesNoLiveDataForMoved(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 2))
	draw := func(from, to time.Duration) time.Duration {
		return from + time.Duration(random.Int64N(int64(to-from))).Truncate(time.Second)
	}
	drawInterval := func() time.Duration { return time.Duration([]int{10, 15, 30, 60, 120}[random.IntN(5)]) * time.Second }

	testenv.InFakeTime(t, func(t *testing.T) {
		const end = 4 * hour
		sites := startSiteOfEachTier(t, false)[1:4]
		for round := range testenv.Rounds(60, 1500) {
			s, name := sites[random.IntN(len(sites))], fmt.Sprint("x", round)
			s.source = new(fakeSource)
			stop := 2*hour + []time.Duration{0, minute, 10 * minute}[random.IntN(3)] + draw(time.Second, 10*time.Second)
			restart := []time.Duration{draw(hour, stop), stop + draw(time.Second, 2*minute), draw(stop, end)}[random.IntN(3)]
			burst := stop - draw(0, 5*minute)
			perHour := []int{20, 600, 36_000}[random.IntN(3)]

			totals := []int{random.IntN(2) * 5000} // by second
			for at := time.Second; at <= end; at += time.Second {
				total := totals[len(totals)-1] + (perHour+random.IntN(3600))/3600
				switch at {
				case restart:
					total = 0
				case burst:
					total += random.IntN(perHour)
				}
				totals = append(totals, total)
			}
			scrapeUntil := func(last, every time.Duration) (list []scrape) {
				for at := last % every; at <= last; at += every {
					list = append(list, scrape{at, totals[at/time.Second]})
				}
				return list
			}

			// The hole may leave only the last point, or a few. The span before it ends at no wide bucket.
			every := drawInterval()
			holeFrom := []time.Duration{0, hour + 5*minute, stop - 12*minute, stop}[random.IntN(4)]
			holeTo := stop - []time.Duration{0, every, draw(0, 5*minute)}[random.IntN(3)]
			live := slices.DeleteFunc(scrapeUntil(stop, every), func(x scrape) bool { return holeFrom <= x.at && x.at < holeTo })
			s.sendLive(name, slices.Concat(live, steady(end, end, end+minute)), "instance", "a")

			sourceEvery := drawInterval()
			s.scraped(name, scrapeUntil(end-draw(0, sourceEvery), sourceEvery), "instance", "a")

			if got, want := s.dryRunWithAndWithoutMoves(name, 0, end); got != want {
				t.Errorf("%s: imported %d values, want %d; %d an hour, rows of %v, scrapes each %v and %v, hole from %v to %v, stop %v, restart %v, burst %v",
					name, got, want, perHour, s.rowWidth, every, sourceEvery, holeFrom, holeTo, stop, restart, burst)
			}
		}
	})
}

// The import stores as many values as one that knows of no moves, although the last row has a large excess.
// The live series has six times the values of the source's, as the sum of several shards or label sets.
func TestRun_FillsAfterLiveDataWithMoreValuesThanTheSource(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		f := func(name string, stop time.Duration, sourcePairs ...string) {
			t.Helper()
			list := steady(0, 5*time.Second, 4*hour)
			live := lists.Map(steady(0, 5*time.Second, stop), func(x scrape) scrape { return scrape{x.at, 6 * x.total} })
			s.scraped(name, list, append(sourcePairs, "instance", "a")...)
			s.sendLive(name, slices.Concat(live, steady(4*hour, 4*hour, 4*hour+minute)), "instance", "a")

			if got, want := s.dryRunWithAndWithoutMoves(name, stop, 3*hour); got != want || want == 0 {
				t.Errorf("%s: imported %d values, want %d", name, got, want)
			}
		}
		f("shards", 2*hour+30*minute+10*time.Second)
		f("partner", 2*hour+10*time.Second, "code", "200")
	})
}

// The import stores no moved value again, even if the buckets are nearly empty.
// Most moved buckets of rare errors have one value, like the hole before them or an earlier total.
func TestRun_CountsRareValuesOnceAfterAMove(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	testenv.InFakeTime(t, func(t *testing.T) {
		sites := slices.Concat(startSiteOfEachTier(t, false)[2:4], startSiteOfEachTier(t, true)[2:4])
		for round := range testenv.Rounds(24, 200) {
			s, name := sites[round%len(sites)], fmt.Sprint("x", round)
			s.source = new(fakeSource)
			end := 2*hour + 6*s.rowWidth
			errorTimes := []time.Duration{30 * minute}
			for range 1 + random.IntN(4) {
				errorTimes = append(errorTimes, hour+minute+time.Duration(random.Int64N(int64(6*s.rowWidth))))
			}
			slices.Sort(errorTimes)

			var list []scrape
			for at := time.Duration(1+random.IntN(14)) * time.Second; at < end; at += 30 * time.Second {
				total, _ := slices.BinarySearch(errorTimes, at)
				list = append(list, scrape{at, total})
			}
			s.scrapeAndMove(name, list, s, list[120:])

			// Without a record, a sole bucket may be a live point with the earlier value. The total is then still right.
			first, last := list[len(list)-1].at, time.Duration(0)
			for i := 121; i < len(list); i++ {
				if list[i].total > list[i-1].total {
					first, last = min(first, list[i].at), list[i].at
				}
			}
			if !s.keepsFleet && (first-1)/s.rowWidth == (last-1)/s.rowWidth {
				mustRun(t, s.options(name, 0, end))
				if got, want := s.count(name), list[len(list)-1].total; got > want {
					t.Errorf("values at %v, moved in one bucket of %v: the series has %d of %d", errorTimes, s.rowWidth, got, want)
				}
				continue
			}

			// All values after the first hour were moved.
			if got := s.importValues(name, hour, end); got != 0 {
				t.Errorf("values at %v, moved in buckets of %v: imported %d of them again", errorTimes, s.rowWidth, got)
			}
		}
	})
}

// The import stores nothing of a pod whose whole life was moved, to its own series or to a partner.
// The source has no scrape of the pod at the start of its only bucket.
func TestRun_LeavesTheMovedBucketOfAShortLivedPod(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		list := steady(80*minute, 80*minute, 110*minute)
		for name, pairs := range map[string][]string{"own": nil, "partner": {"zone", "z"}} {
			s.scrapeAndMove(name, list, s, list, pairs...)

			if got := s.importValues(name, 0, 3*hour); got != 0 {
				t.Errorf("%s: imported %d values again", name, got)
			}
		}
	})
}

// The import fills the hour after live data alike, whether its window ends there or three hours later.
// The pod that fed the last row has ended, and the newest slice shows only its successor.
func TestRun_FillsAfterAnEarlierInstanceOfANode(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		first, second := steady(0, 5*time.Second, 2*hour+5*minute), steady(2*hour+5*minute, 2*hour+5*minute+5*time.Second, 6*hour)
		s.scraped("x", first, "instance", "p1", "host", "h")
		s.scraped("x", second, "instance", "p2", "host", "h")
		s.sendLive("x", slices.Concat(first[:30], first[119:120]), "instance", "h")

		var values [2]uint64
		for i, to := range []time.Duration{3 * hour, 6 * hour} {
			o := s.options("x", 2*hour, to)
			o.DryRun, o.AllowOverlap, o.Cluster = true, true, mergingCluster{o.Cluster}
			o.OnHole = func(string) {}
			values[i] = mustRun(t, o).Names[0].Values
		}
		if values[0] == 0 || values[1] != values[0]+10*180 {
			t.Errorf("the first hour has %d values, and four hours %d, want 1,800 more", values[0], values[1])
		}
	})
}

// The import fills the half hour after live data, except for its first scrape.
// The hourly row lacks the values before the first live point, and ends where a bucket of ten minutes would lie.
func TestRun_FillsAfterARowThatBeginsWithABaseline(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		list := steady(0, 5*time.Second, 5*hour)
		s.scraped("x", list, "instance", "a")
		s.sendLive("x", slices.Concat(list[130:150], steady(4*hour, 4*hour+5*time.Second, 4*hour+2*minute)), "instance", "a")

		if got := s.importValues("x", 2*hour+30*minute, 3*hour); got != 280 {
			t.Errorf("imported %d values, want those of all 29 scrapes but the first", got)
		}
	})
}

// The import fills the time before the moved buckets, so that the series has each value exactly once.
// The first six minutes of the run end within a bucket, so the comparison must go on to the end of that bucket.
func TestRun_FillsUpToMovedBucketsInFinerRows(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		sites := startSiteOfEachTier(t, true)
		s, old := sites[0], sites[2]
		list := steady(0, 30*time.Second, 10*hour)
		s.scrapeAndMove("x", list, old, list[118:])

		mustRun(t, s.options("x", 0, 10*hour))
		if got, want := s.count("x"), 10*(len(list)-1); got != want {
			t.Errorf("the series has %d values, want %d", got, want)
		}
	})
}

// Two adjacent imports lose only the first scrape of each, although the first import is thinned.
// The last scrape of the first window has the values of omitted ones from the minute before.
func TestRun_FillsAfterAThinnedWindow(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		const cut = hour + 3*minute + 10*time.Second
		s := startSiteOfEachTier(t, false)[1]
		var list []scrape
		for at := 5 * time.Second; at < 2*hour; at += 15 * time.Second {
			list = append(list, scrape{at, len(list)})
		}
		s.scraped("x", list, "instance", "a")

		first := s.options("x", 0, cut)
		first.Resolution = MaxResolution
		mustRun(t, first)
		mustRun(t, s.options("x", cut, 2*hour))
		if got, want := s.count("x"), len(list)-2; got != want {
			t.Errorf("two adjacent windows have %d values, want %d", got, want)
		}
	})
}

// The import continues after an earlier import, and leaves all the time after a silent sender.
// These series end in the first ten seconds of a day, like a moved one.
func TestRun_TellsScrapesFromMovedBuckets(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[4]
		list := steady(22*hour, 22*hour+5*time.Second, 26*hour)

		s.scraped("windows", list, "instance", "a")
		mustRun(t, s.options("windows", 22*hour, 24*hour+minute))
		mustRun(t, s.options("windows", 24*hour+minute, 26*hour))
		if got, want := s.count("windows"), 10*(len(list)-2); got != want {
			t.Errorf("two adjacent windows have %d values, want %d", got, want)
		}

		// Its sender may return with all values since, also those after that day.
		list = steady(22*hour, 22*hour+5*time.Second, 50*hour)
		s.scraped("silent", list, "instance", "a", "k8s.zone", "z")
		s.sendLive("silent", list[:120], "instance", "a", "k8s_zone", "z")
		wantResult(t, s.options("silent", 22*hour, 50*hour), "silent 0 silent_sender after_first_data")
	})
}

// The import fills the hour after live data but for one scrape of the source, and one of the sender if there is a record.
// The last live point has the values of four or eight scrapes of the source. Another series of the name was moved.
func TestRun_FillsAfterASlowerScraper(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		const stop = 2*hour + 5*time.Second
		scrapeEach := func(interval, from, to time.Duration) (list []scrape) {
			for at := from; at <= to; at += interval {
				list = append(list, scrape{at, int(at / time.Second)})
			}
			return list
		}
		restarted := steady(4*hour, 4*hour, 4*hour+minute)

		for _, s := range slices.Concat(startSiteOfEachTier(t, false)[2:4], startSiteOfEachTier(t, true)[2:4]) {
			for _, interval := range []time.Duration{minute, 2 * minute} {
				name := fmt.Sprint("x", int(interval/minute))
				s.sendLive(name+"_old", steady(0, hour, 3*hour), "instance", "moved")
				s.moveFrom(s, name)
				s.scraped(name, steady(0, hour, 3*hour), "instance", "moved")
				s.scraped(name, scrapeEach(15*time.Second, hour+12*time.Second, 4*hour), "instance", "a")
				s.scraped(name, restarted, "instance", "a")
				s.sendLive(name, append(scrapeEach(interval, stop-hour, stop), restarted...), "instance", "a")

				o := s.options(name+`{instance="a"}`, 2*hour, 3*hour)
				got, want := int(mustRun(t, o).Names[0].Values), int((3*hour-stop)/time.Second)
				mayLose := 15
				if s.keepsFleet { // the record of the other series makes the point pass for moved
					mayLose += int(interval / time.Second)
				}
				if got > want || got < want-mayLose {
					t.Errorf("scrapes each %v in rows of %v: imported %d of %d values, and may lose %d", interval, s.rowWidth, got, want, mayLose)
				}
			}
		}
	})
}

// The import fills the half hour after live data, except for its first scrape.
// The hourly row has fifteen minutes that the source lacks, and ends where a bucket of ten minutes would lie.
func TestRun_FillsAfterARowThatIsOlderThanTheSource(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		list := steady(0, 5*time.Second, 5*hour)
		s.scraped("x", list[134:], "instance", "a")
		s.sendLive("x", slices.Concat(list[:150], steady(4*hour, 4*hour+5*time.Second, 4*hour+2*minute)), "instance", "a")

		o := s.options("x", 2*hour+30*minute, 3*hour)
		if got := mustRun(t, o).Names[0].Values; got != 280 {
			t.Errorf("imported %d values, want those of all 29 scrapes but the first", got)
		}
	})
}

// No import stores values in the time of the moved buckets.
// Remote write began late in the first bucket, so the source's first scrapes in it add up to its values too.
// The first import joins that bucket to the history.
func TestRun_LeavesAMovedBucketThatBeginsLate(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		f := func(s *site, name string, end time.Duration, imports int) {
			t.Helper()
			list := steady(0, 30*time.Second, end)
			s.scrapeAndMove(name, list, s, list[105:])

			for i := range imports {
				if got := s.importValues(name, hour+40*minute, end); got != 0 {
					t.Errorf("%s: import %d has %d values of the moved buckets' time", name, i+1, got)
				}
				mustRun(t, s.options(name, 0, hour))
			}
		}

		inferred, recorded := startSiteOfEachTier(t, false)[3], startSiteOfEachTier(t, true)[3]
		f(inferred, "one", 2*hour, 1)
		f(inferred, "two", 3*hour, 2)
		f(recorded, "recorded", 2*hour, 2)
	})
}

// The import stores nothing in the time of the moved buckets.
// The first moved bucket has about as many values as the total before it, like a live point that was counted in full.
func TestRun_LeavesAMovedBucketThatMatchesAnEarlierTotal(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		list := steady(0, 5*time.Second, 3*hour)
		s.scrapeAndMove("x", list, s, list[59:])

		if got := s.importValues("x", hour, 3*hour); got != 0 {
			t.Errorf("imported %d values again", got)
		}
	})
}

// The import fills the rest of the hour after a moved bucket, and loses one scrape at most.
// Without a record, a bucket of ten minutes at the start of an hour might be the whole hour.
func TestRun_FillsAfterAMovedBucketOfUnknownWidth(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		sites := startSiteOfEachTier(t, false)
		s, old := sites[3], sites[2]
		list := steady(0, 30*time.Second, 2*hour)
		s.scrapeAndMove("x", list, old, list[58:69])

		mustRun(t, s.options("x", 0, hour))
		mustRun(t, s.options("x", 0, 2*hour))
		if got, want := s.count("x"), 10*(len(list)-1); got > want || got < want-10 {
			t.Errorf("the series has %d values, want %d, or one scrape less", got, want)
		}
	})
}

// The import stores nothing of a series that was moved in full.
// The cluster remembers only 16 runs, so it joins the first buckets. They begin before the pod does.
func TestRun_LeavesMovedBucketsThatWereJoined(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		sites := startSiteOfEachTier(t, true)
		s, old := sites[3], sites[2]
		list := steady(75*minute, 75*minute+30*time.Second, 4*hour+30*minute)
		s.scrapeAndMove("x", list, old, list)

		if got := s.importValues("x", 0, 5*hour); got != 0 {
			t.Errorf("imported %d values again", got)
		}
	})
}

// The import stores one hour twice, as docs/import.md admits, and none if it takes every run for live.
// Remote write delivers one scrape at the start of each of four hours, so each has the values of the hour before it.
// They pass for moved buckets, which have those of the hour after them. The first hour then looks missing.
func TestRun_CountsTheHoleBeforeLoneLivePointsTwice(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		all := steady(20*hour, 20*hour+7*time.Second, 29*hour)
		live := slices.DeleteFunc(slices.Clone(all), func(x scrape) bool {
			isLone := 22*hour < x.at && x.at < 26*hour && x.at%hour < minute
			return !isLone && x.at < 27*hour
		})
		truth := all[len(all)-1].total - all[0].total

		for _, s := range startSiteOfEachTier(t, false)[3:] {
			for name, maxExcess := range map[string]int{"with_moves": 600, "without_moves": 0} {
				s.scraped(name, all, "instance", "a")
				s.sendLive(name, live, "instance", "a")

				o := s.options(name, 20*hour, 29*hour)
				if name == "without_moves" {
					o.Cluster = clusterWithoutMoves{o.Cluster}
				}
				mustRun(t, o)
				if excess := s.count(name) - truth; excess > maxExcess || excess < maxExcess-30 {
					t.Errorf("%s in rows of %v: %d values too many, want %d, or up to three scrapes less", name, s.rowWidth, excess, maxExcess)
				}
			}
		}
	})
}
