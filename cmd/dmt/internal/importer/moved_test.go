package importer

import (
	"fmt"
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

		// Another replica scrapes at other moments, so its last point has values of three scrapes of the source.
		other := append(steady(22*hour, 22*hour+offset, day-minute), scrape{last[0].at, last[0].total + 5})

		sites := slices.Concat(startSiteOfEachTier(t, false), startSiteOfEachTier(t, true))
		for i, s := range sites {
			// A moved series of the same name leaves a record of coarse values.
			s.keepsFleet = i >= len(sites)/2
			for name, c := range map[string]struct {
				live   []scrape
				labels []string
			}{
				"steady":       {live: before},
				"after_a_hole": {live: slices.Concat(before[:30], last)},
				"replica":      {live: other, labels: []string{"prometheus_replica", "b"}},
			} {
				name = fmt.Sprint(name, i)
				if s.keepsFleet {
					sites[3].sendLive(name+"_old", lost, "instance", "moved")
					s.moveFrom(sites[3], name)
				}
				pairs := append([]string{"instance", "a"}, c.labels...)
				s.scraped(name, slices.Concat(before, lost, resumed), pairs...)
				s.sendLive(name, slices.Concat(c.live, resumed[:1]), pairs...)

				// In daily rows, the hole lies within one row. Elsewhere only the first scrape after the run is lost.
				o := s.options(name, day, 26*hour)
				o.OnOverlap = func(*NameResult) {}
				if got, want := mustRun(t, o).Names[0].Values, 10*(len(lost)-1); int(got) != want && s.rowWidth < day {
					t.Errorf("%s in rows of %v: imported %d values, want %d", name, s.rowWidth, got, want)
				}
			}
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
