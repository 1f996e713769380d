package importer

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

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
				s.scraped(name, all, "instance", "a")
				old.sendLive(name+"_old", moved, "instance", "a")
				s.moveFrom(old, name)

				mustRun(t, s.options(name, 0, from))
				mustRun(t, s.options(name, 0, 5*hour))
				if got, want := s.count(name), len(all)-1; got > want || got < want-3 {
					t.Errorf("a bucket of %v moved into rows of %v: the series has %d values, want just under %d", old.rowWidth, s.rowWidth, got, want)
				}
			}
		}
	})
}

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
				}
				s.scraped(name, slices.Concat(c.source, resumed), "instance", "a")
				s.sendLive(name, slices.Concat(c.live, resumed[:1]), "instance", "a")

				o := s.options(name, day, 26*hour)
				o.OnOverlap = func(*NameResult) {}
				if got, want := int(mustRun(t, o).Names[0].Values), 10*(len(lost)-c.lostScrapes); got < want || got > 10*(len(lost)-1) {
					t.Errorf("%s in rows of %v: imported %d values, want %d", name, s.rowWidth, got, want)
				}
			}
		}
	})
}

// Most moved buckets of rare errors have one value, like the hole before them or an earlier total.
func TestRun_CountsRareValuesOnceAfterAMove(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	testenv.InFakeTime(t, func(t *testing.T) {
		sites := startSiteOfEachTier(t, false)
		for round := range testenv.Rounds(12, 100) {
			s, name := sites[2+round%2], fmt.Sprint("x", round)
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
			s.scraped(name, list, "instance", "a")
			s.sendLive(name+"_old", list[120:], "instance", "a")
			s.moveFrom(s, name)

			// All values after the first hour were moved.
			if got := mustRun(t, s.options(name, hour, end)).Names[0].Values; got != 0 {
				t.Errorf("values at %v, moved in buckets of %v: imported %d of them again", errorTimes, s.rowWidth, got)
			}
		}
	})
}

// The source has no scrape of the pod at the start of its only bucket.
func TestRun_LeavesTheMovedBucketOfAShortLivedPod(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		list := steady(80*minute, 80*minute, 110*minute)
		s.scraped("x", list, "instance", "a")
		s.sendLive("x_old", list, "instance", "a")
		s.moveFrom(s, "x")

		if got := mustRun(t, s.options("x", 0, 3*hour)).Names[0].Values; got != 0 {
			t.Errorf("imported %d values again", got)
		}
	})
}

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

// The hourly row lacks the values before the first live point, and ends where a bucket of ten minutes would lie.
func TestRun_FillsAfterARowThatBeginsWithABaseline(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		list := steady(0, 5*time.Second, 5*hour)
		s.scraped("x", list, "instance", "a")
		s.sendLive("x", slices.Concat(list[130:150], steady(4*hour, 4*hour+5*time.Second, 4*hour+2*minute)), "instance", "a")

		if got := mustRun(t, s.options("x", 2*hour+30*minute, 3*hour)).Names[0].Values; got != 280 {
			t.Errorf("imported %d values, want those of all 29 scrapes but the first", got)
		}
	})
}

// The first six minutes of the run end within a bucket, so the comparison must go on to the end of that bucket.
func TestRun_FillsUpToMovedBucketsInFinerRows(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		sites := startSiteOfEachTier(t, true)
		s, old := sites[0], sites[2]
		list := steady(0, 30*time.Second, 10*hour)
		s.scraped("x", list, "instance", "a")
		old.sendLive("x_old", list[118:], "instance", "a")
		s.moveFrom(old, "x")

		mustRun(t, s.options("x", 0, 10*hour))
		if got, want := s.count("x"), 10*(len(list)-1); got != want {
			t.Errorf("the series has %d values, want %d", got, want)
		}
	})
}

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

// The last live point has the values of four or eight scrapes of the source.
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

		for _, s := range startSiteOfEachTier(t, false)[2:4] {
			for _, interval := range []time.Duration{minute, 2 * minute} {
				name := fmt.Sprint("x", int(interval/minute))
				s.scraped(name, scrapeEach(15*time.Second, hour+12*time.Second, 4*hour), "instance", "a")
				s.scraped(name, restarted, "instance", "a")
				s.sendLive(name, append(scrapeEach(interval, stop-hour, stop), restarted...), "instance", "a")

				o := s.options(name, 2*hour, 3*hour)
				o.OnOverlap = func(*NameResult) {}
				got, want := int(mustRun(t, o).Names[0].Values), int((3*hour-stop)/time.Second)
				if mayLose := int(interval/time.Second) + 15; got > want || got < want-mayLose {
					t.Errorf("scrapes each %v in rows of %v: imported %d of %d values, and may lose %d", interval, s.rowWidth, got, want, mayLose)
				}
			}
		}
	})
}

// The hourly row has fifteen minutes that the source lacks, and ends where a bucket of ten minutes would lie.
func TestRun_FillsAfterARowThatIsOlderThanTheSource(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		list := steady(0, 5*time.Second, 5*hour)
		s.scraped("x", list[134:], "instance", "a")
		s.sendLive("x", slices.Concat(list[:150], steady(4*hour, 4*hour+5*time.Second, 4*hour+2*minute)), "instance", "a")

		o := s.options("x", 2*hour+30*minute, 3*hour)
		o.OnOverlap = func(*NameResult) {}
		if got := mustRun(t, o).Names[0].Values; got != 280 {
			t.Errorf("imported %d values, want those of all 29 scrapes but the first", got)
		}
	})
}

// Remote write began late in the only bucket, so the source's first scrapes in it add up to its values too.
func TestRun_LeavesAMovedBucketThatBeginsLate(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		s := startSiteOfEachTier(t, false)[3]
		list := steady(0, 30*time.Second, 2*hour)
		s.scraped("x", list, "instance", "a")
		s.sendLive("x_old", list[105:], "instance", "a")
		s.moveFrom(s, "x")

		if got := mustRun(t, s.options("x", hour+40*minute, 2*hour)).Names[0].Values; got != 0 {
			t.Errorf("imported %d values of the moved bucket's time", got)
		}
	})
}
