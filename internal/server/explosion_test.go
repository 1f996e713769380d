package server_test

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// importer sends cumulative histograms to one member, which it restarts with other rules.
type importer struct {
	t       *testing.T
	form    fleetForm
	options server.Options
	server  *server.Server
	at      time.Time
	scrapes uint64

	firstRoute int
}

func forEachImporter(t *testing.T, limits server.Limits, test func(*testing.T, *importer)) {
	for name, form := range map[string]fleetForm{"native": asNative, "classic": asClassic, "otlp": asOTLP} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inBubble(t, func(t *testing.T) {
				m := &importer{t: t, form: form, at: time.Now().Add(-10 * time.Minute)}
				m.options = server.Options{Listen: "127.0.0.1:0", Limits: limits}
				m.options.Raft.Dir, m.options.Raft.Tiers, m.options.Raft.MinFreeDisk = t.TempDir(), window.ForeverTiers(), -1
				m.restart(nil, nil)
				defer m.stop()
				test(t, m)
			})
		})
	}
}

func (m *importer) stop() {
	if m.server == nil {
		return
	}
	if err := m.server.Shutdown(m.t.Context()); err != nil {
		m.t.Error(err)
	}
}

func (m *importer) restart(merge, ignore []string) {
	m.t.Helper()
	m.stop()

	var err error
	o := &m.options
	if o.RemoteWrite.MergeRules, err = intake.ParseMergeRules(merge); err != nil {
		m.t.Fatal(err)
	}
	if o.RemoteWrite.IgnoreRules, err = intake.ParseIgnoreRules(ignore); err != nil {
		m.t.Fatal(err)
	}
	o.OTLP.MergeRules, o.OTLP.IgnoreRules = o.RemoteWrite.MergeRules, o.RemoteWrite.IgnoreRules

	if m.server, err = startServer(m.t, *o); err != nil {
		m.t.Fatal(err)
	}
	waitForStreamFormat(m.t, m.server)
}

// scrape sends one more value for each of some routes of each name, and returns the status.
func (m *importer) scrape(routes int, names ...string) int {
	m.scrapes++
	m.at = m.at.Add(15 * time.Second)

	var points []fleetPoint
	for _, name := range names {
		for route := range routes {
			metric := fleetMetric{name, fmt.Sprint(m.firstRoute + route)}
			points = append(points, fleetPoint{fleetMetric: metric, start: time.Unix(0, 0), at: m.at, bins: fleetBins{4000 + m.scrapes}})
		}
	}
	status, _ := m.form(m.t, points...).post(m.t, m.server.Addr())
	time.Sleep(assemblyTime)
	return status
}

func (m *importer) wantCount(name string, want uint64) {
	m.t.Helper()
	wantCount(m.t, m.server.Addr(), name+"{*}", want)
}

// wantAlarm compares the text of the alarms with a regular expression.
func (m *importer) wantAlarm(pattern string) {
	m.t.Helper()
	res, err := dial(m.t, m.server.Addr()).tracker().Status(m.t.Context(), new(dmtv1.StatusRequest))
	if err != nil {
		m.t.Fatal(err)
	}

	var got string
	for _, a := range res.GetAlarmDetails() {
		got += a.GetText()
	}
	if !regexp.MustCompile(pattern).MatchString(got) {
		m.t.Errorf("alarms = %q, want a match of %q", got, pattern)
	}
}

func TestLimits_AdvisedMergeEndsTheAlarmAndKeepsHistory(t *testing.T) {
	t.Parallel()
	forEachImporter(t, server.Limits{Metrics: 40}, func(t *testing.T, m *importer) {
		m.scrape(50, "ads_a", "ads_b")
		m.scrape(50, "ads_a", "ads_b")
		m.scrape(4, "pay")
		m.scrape(4, "pay")
		m.wantCount("pay", 4)
		m.wantAlarm(`of ads_[ab];.*--merge-labels 'ads_\*:route'`)
		before := storedValueCount(t, m.server)

		m.restart([]string{"ads_*:route", "pay:other"}, nil)
		m.scrape(50, "ads_a", "ads_b")
		m.wantAlarm("^$")

		// Each stream brings the values of three scrapes, and those that were rejected before.
		if got, want := storedValueCount(t, m.server), uint64(4+100*4); got != want {
			t.Errorf("%d values are stored after %d, want %d", got, before, want)
		}
		if got := m.server.Node().Store().Census().Metrics; got != 6 {
			t.Errorf("%d metrics are live, want 2 merged ones and 4 of pay", got)
		}
	})
}

func TestLimits_RulesEndSeriesOnlyDuringTheAlarm(t *testing.T) {
	t.Parallel()
	forEachImporter(t, server.Limits{Metrics: 10}, func(t *testing.T, m *importer) {
		for _, c := range []struct{ routes, wantLive int }{{7, 7}, {8, 0}} {
			m.restart(nil, nil)
			m.scrape(c.routes, "ads")
			m.scrape(c.routes, "ads")
			m.restart(nil, []string{"ads"})
			time.Sleep(time.Second)
			if got := m.server.Node().Store().Census().Metrics; got != c.wantLive {
				t.Errorf("%d of %d metrics are live, want %d", got, c.routes, c.wantLive)
			}
		}
	})
}

func TestLimits_StreamsOfOneTeamDoNotBlockOthers(t *testing.T) {
	t.Parallel()
	forEachImporter(t, server.Limits{Streams: 40}, func(t *testing.T, m *importer) {
		// With a merged label, the second leader can learn the size of ads only from its points.
		for range 2 {
			m.restart([]string{"ads:route"}, nil)
			m.scrape(60, "ads")
			m.wantAlarm("40 streams of at most 40: .*40 of them are streams of ads;")
		}
		m.scrape(2, "pay")
		m.scrape(2, "pay")
		m.wantCount("pay", 2)
	})
}

// The explosion goes on with new label sets, so the new leader sees no point of the old streams.
func TestLimits_NewLeaderKeepsTheReserveFromSilentStreams(t *testing.T) {
	t.Parallel()
	forEachImporter(t, server.Limits{Streams: 40}, func(t *testing.T, m *importer) {
		m.scrape(40, "ads")
		m.restart(nil, nil)
		m.firstRoute = 40
		m.scrape(40, "ads")
		if got := m.server.Node().Store().MarkCount(); got != 40 {
			t.Errorf("%d streams, want 40", got)
		}
	})
}

func TestIgnoreRules_DropPointsUntilTheyAreRemoved(t *testing.T) {
	t.Parallel()
	forEachImporter(t, server.Limits{}, func(t *testing.T, m *importer) {
		m.scrape(1, "debug_old", "kept")
		m.restart(nil, []string{"debug.*", "*_count", "*_sum"})
		for range 2 {
			if status := m.scrape(1, "debug_old", "debug.new", "kept"); status >= 300 {
				t.Errorf("a write of ignored names has the status %d, want success", status)
			}
		}

		store := m.server.Node().Store()
		if streams, open, values := store.MarkCount(), store.Tracked().Series, storedValueCount(t, m.server); streams != 2 || open != 2 || values != 2 {
			t.Errorf("%d streams, %d series and %d values, want 2 of each", streams, open, values)
		}
		for _, name := range []string{"debug_old", "debug_new"} {
			res, err := dial(t, m.server.Addr()).tracker().Senders(t.Context(), &dmtv1.SendersRequest{Name: name})
			if err != nil {
				t.Fatal(err)
			}
			rows := res.GetOutcomes()
			if len(rows) != 1 || rows[0].GetReason() != "ignored_metric" || rows[0].GetEffect() != "expected" || rows[0].GetPoints() != 2 {
				t.Errorf("Senders(%s) = %v, want 2 expected points of ignored_metric", name, rows)
			}
		}

		m.restart(nil, nil)
		m.scrape(1, "debug_old", "kept")
		m.wantCount("debug_old", 3) // its checkpoint has remained
	})
}
