package server_test

import (
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// episode multiplies the values from an age in minutes on, for some minutes.
type episode struct {
	age, minutes int
	factor       float64
}

func withEpisodes(median float64, episodes ...episode) func(age int) float64 {
	return func(age int) float64 {
		result := median
		for _, e := range episodes {
			if age <= e.age && age > e.age-e.minutes {
				result *= e.factor
			}
		}
		return result
	}
}

// addMinutes records values in each of the past minutes: one for each of the factors. A median of 0 is a pause.
func addMinutes(t *testing.T, cluster *clustertest.Cluster, metric string, minutes int, median func(age int) float64, factors ...float64) {
	t.Helper()
	c := cluster.Client()
	handle := c.Recorder("web-1", client.RecorderOptions{}).Metric(metric)
	for age := minutes; age > 0; age-- {
		value := median(age)
		if value == 0 {
			continue
		}

		s := sketch.New(sketch.DefaultPrecision)
		for _, factor := range factors {
			if err := s.Add(value * factor); err != nil {
				t.Fatal(err)
			}
		}
		if err := handle.AddSketchAt(minutesAgo(age), s); err != nil {
			t.Fatal(err)
		}

		if age%100 == 1 {
			if err := c.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestChanges_ListsEachIncidentOfAName(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		f := func(name string, episodes []episode, want ...string) {
			t.Helper()
			addMinutes(t, cluster, name, 300, withEpisodes(70, episodes...), 1)
			wantChanges(t, cluster.Client(), window.ChangesQuery{Names: []string{name}}, want...)
		}

		f("ended", []episode{{40, 10, 10}}, "ended{*} median slower 40 ended")
		f("failing", []episode{{40, 10, 3}, {8, 8, 0.01}}, "failing{*} median faster 8", "failing{*} median slower 40 ended")
		f("relapse", []episode{{40, 10, 10}, {8, 8, 2}}, "relapse{*} median slower 8", "relapse{*} median slower 40 ended")
		f("outages", []episode{{50, 10, 50}, {20, 10, 10}}, "outages{*} median slower 50 ended", "outages{*} median slower 20 ended")
		f("bursts", []episode{{50, 10, 3}, {20, 10, 2}}, "bursts{*} median slower 50 ended", "bursts{*} median slower 20 ended")
		f("on_top", []episode{{50, 50, 5}, {20, 10, 2}}, "on_top{*} median slower 50", "on_top{*} median slower 20 ended")
		f("second", []episode{{50, 50, 5}, {10, 10, 2}}, "second{*} median slower 50", "second{*} median slower 10")
		f("worse", []episode{{50, 50, 10}, {4, 4, 5}}, "worse{*} median slower 50", "worse{*} median slower 4")

		var gradual []episode
		for age := 40; age > 20; age-- {
			gradual = append(gradual, episode{age, age, 1.3})
		}
		f("gradual", gradual, "gradual{*} median slower 36")

		// The fall is to half of the level before the outage, which is no collapse.
		f("mended", []episode{{40, 10, 25}, {30, 30, 0.5}}, "mended{*} median slower 40 ended", "mended{*} median faster 30")
	})
}

func TestChanges_FindsTheSecondOutageOfANewNameInALongWindow(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		addMinutes(t, cluster, "new", 180, withEpisodes(70, episode{150, 50, 20}, episode{50, 20, 8}), 1)

		// The longer outage is dated in steps of two minutes.
		day := window.ChangesQuery{Span: window.Last(24 * time.Hour)}
		wantChanges(t, cluster.Client(), day, "new{*} median slower 149 ended", "new{*} median slower 50 ended")
	})
}

func TestChanges_FindsAShortOutageInALongWindow(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const day = 24 * 60
		cluster := startCluster(t, 1)
		c := cluster.Client()
		f := func(name string, days int, want ...string) {
			t.Helper()
			// Every read would otherwise sort days of buckets in the head.
			if err := cluster.Server(0).Node().Store().Flush(t.Context()); err != nil {
				t.Fatal(err)
			}

			q := window.ChangesQuery{Names: []string{name}, Span: window.Last(time.Duration(days) * 24 * time.Hour)}
			wantChanges(t, c, q, want...)
		}

		addMinutes(t, cluster, "night", 4*day, withEpisodes(20, episode{421, 25, 50}), 1)
		f("night", 1, "night{*} median slower 421 ended")
		f("night", 30, "night{*} median slower 421 ended")

		addMinutes(t, cluster, "ongoing", 4*day, withEpisodes(20, episode{24, 24, 50}), 1)
		f("ongoing", 30, "ongoing{*} median slower 24")

		// The future is no pause after the outage.
		span := window.Span{From: minutesAgo(600).Unix(), To: minutesAgo(-120).Unix()}
		wantChanges(t, c, window.ChangesQuery{Names: []string{"ongoing"}, Span: span}, "ongoing{*} median slower 24")

		// Neither is an outage, although each moves the tail of its step.
		addMinutes(t, cluster, "minor", day, withEpisodes(20, episode{421, 25, 3}, episode{900, 1, 50}), 1)
		f("minor", 1)

		// The values stay higher beyond the neighbours of the spike, but a later step shows that they have returned.
		addMinutes(t, cluster, "eased", 4*day, withEpisodes(20, episode{421, 25, 25}, episode{421, 200, 2}), 1)
		f("eased", 30, "eased{*} median slower 421 ended")

		// A remainder that lasts is a present change, however mild it is.
		addMinutes(t, cluster, "lingering", 4*day, withEpisodes(20, episode{214, 25, 25}, episode{214, 214, 2}), 1)
		f("lingering", 1, "lingering{*} median slower 214", "lingering{*} median slower 214 ended")
		f("lingering", 30, "lingering{*} median slower 214", "lingering{*} median slower 214 ended")

		// Long steps blur two outages into one rise, whose end looks like a fall.
		addMinutes(t, cluster, "twice", 4*day, withEpisodes(20, episode{421, 25, 50}, episode{369, 25, 20}), 1, 1)
		f("twice", 1, "twice{*} median slower 421 ended", "twice{*} median slower 369 ended")

		// The shorter steps around its start see only a part of this rise.
		addMinutes(t, cluster, "long", 4*day, withEpisodes(20, episode{814, 15, 1.6}, episode{814, 600, 10}), 1)
		f("long", 1, "long{*} median slower 814 ended")

		// The outage goes on beyond the neighbours of its spike.
		addMinutes(t, cluster, "stays", 4*day, withEpisodes(20, episode{421, 25, 20}, episode{421, 421, 10}), 1)
		f("stays", 1, "stays{*} median slower 421")

		// Shorter steps find only the first bursts, after which the others look usual.
		var bursts []episode
		for age := 302; age > 0; age -= 20 {
			bursts = append(bursts, episode{age, 8, 30})
		}
		addMinutes(t, cluster, "flapping", 4*day, withEpisodes(20, append(bursts, episode{302, 8, 1.5})...), 1)
		f("flapping", 1, "flapping{*} p90 slower 304")

		addMinutes(t, cluster, "young", day, withEpisodes(20, episode{421, 25, 50}), 1)
		f("young", 30, "young{*} median slower 421 ended")

		addMinutes(t, cluster, "paused", 4*day, withEpisodes(20, episode{1100, 679, 0}, episode{421, 25, 50}), 1)
		f("paused", 1, "paused{*} median slower 421 ended")

		// The usual tail is slower than most values of the outage, which therefore moves only the mean of its step.
		addMinutes(t, cluster, "tail", 4*day, withEpisodes(20, episode{999, 25, 50}), append(slices.Repeat([]float64{1}, 49), 100)...)
		f("tail", 30, "tail{*} median slower 999 ended")
	})
}

func TestChanges_ListsTheOutageOfAServiceOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const day = 24 * 60
		cluster := startCluster(t, 1)
		f := func(name string, cart, others []episode, want ...string) {
			t.Helper()
			addMinutes(t, cluster, name+`{job="cart"}`, day, withEpisodes(20, cart...), 1, 1)
			addMinutes(t, cluster, name+`{job="auth"}`, day, withEpisodes(10, others...), 1)
			addMinutes(t, cluster, name+`{job="pay"}`, day, withEpisodes(400, others...), 1)
			wantChanges(t, cluster.Client(), window.ChangesQuery{Names: []string{name}, Span: window.Last(24 * time.Hour)}, want...)
		}

		// It touches three steps, in which the tail of the whole name rises mildly.
		outage := []episode{{427, 36, 50}}
		f("one", outage, nil, `one{job="cart",*} median slower 427 ended`)
		f("all", outage, outage, "all{*} median slower 427 ended")

		// Only the fastest service has an outage, and so is dated in shorter steps.
		for job, factor := range map[string]float64{"cart": 3, "pay": 3, "auth": 5} {
			addMinutes(t, cluster, `alike{job="`+job+`"}`, day, withEpisodes(100/(factor*factor), episode{424, 90, factor}), 1)
		}
		wantChanges(t, cluster.Client(), window.ChangesQuery{Names: []string{"alike"}, Span: window.Last(24 * time.Hour)},
			`alike{*} median slower 424 ended job="auth" about 5 times slower`)
	})
}

func TestChanges_FindsAnOutageWithinAWideBucket(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		tiers := window.Tiers{{Width: window.TenSeconds, KeepNode: 1200, KeepFleet: 1200}, {Width: window.Hour}}
		cluster := startCluster(t, 1, clustertest.Options{Raft: raftfsm.Options{Tiers: tiers}})

		factors := []float64{1, 1}
		addMinutes(t, cluster, "outage", 24*60, withEpisodes(20, episode{410, 25, 50}), factors...)
		addMinutes(t, cluster, "minor", 24*60, withEpisodes(20, episode{410, 25, 3}), factors...)

		// One huge value moves only the mean.
		addMinutes(t, cluster, "outlier", 24*60, steadyAt(20), factors...)
		addAt(t, cluster, "outlier", "web-1", minutesAgo(410).Unix(), 1e6)

		wantChanges(t, cluster.Client(), window.ChangesQuery{Span: window.Last(12 * time.Hour)}, "outage{*} p90 slower 454 ended")
	})
}
