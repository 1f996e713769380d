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

// The live data stops in the first ten seconds of a day, and only the rest of a bucket without a certain record stays empty.
func TestRun_FillsAfterLiveDataThatStopsAtAWideBucket(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		const day = 24 * hour
		before := steady(22*hour, 22*hour+5*time.Second, day+minute)
		lost := steady(22*hour, day+5*time.Second, 26*hour)
		after := steady(26*hour, 26*hour+5*time.Second, 27*hour)

		for expired, wantEmpty := range []time.Duration{0, minute, 10 * minute, hour} {
			tiers := window.ForeverTiers()
			for i := range 3 {
				tiers[i].KeepNode = int64(window.Day)
				if i < expired {
					tiers[i].KeepFleet = int64(window.Day)
				}
			}
			s := startSite(t, tiers)
			s.scraped("x", slices.Concat(before, lost, after), "instance", "a")
			s.sendLive("x", slices.Concat(before, after[:1]), "instance", "a")

			// The first scrape after a run is lost, and so are the scrapes that would be in the empty time.
			want := 10 * (len(lost) - max(1, int(wantEmpty/minute)))
			if got := mustRun(t, s.options("x", day, 26*hour)).Names[0].Values; int(got) != want {
				t.Errorf("with the fleet rows of %d tiers expired, imported %d values, want %d", expired, got, want)
			}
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
