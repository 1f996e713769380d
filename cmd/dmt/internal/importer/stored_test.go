package importer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// site is a source and a real member, which can also get the scrapes by remote write.
type site struct {
	t        *testing.T
	cluster  *clustertest.Cluster
	source   *fakeSource
	rowWidth time.Duration // of the tests' time; not set by withSite
	// keepsFleet is true if the fleet rows of all tiers are kept, and with them the record of coarse values.
	keepsFleet bool
}

// With these tiers, the rows of the tests' time are ten minutes wide.
func withSite(t *testing.T, test func(*site)) {
	testenv.InFakeTime(t, func(t *testing.T) { test(startSite(t, window.StandardTiers())) })
}

func startSite(t *testing.T, tiers window.Tiers) *site {
	c := clustertest.Start(t, 1, clustertest.Options{Synctest: true, Raft: raftfsm.Options{Tiers: tiers}})
	return &site{t: t, cluster: c, source: new(fakeSource)}
}

// startSiteOfEachTier returns a site for each standard width, in which the node rows of the tests' time have that width.
func startSiteOfEachTier(t *testing.T, keepsFleet bool) (sites []*site) {
	for finest, tier := range window.ForeverTiers() {
		tiers := window.ForeverTiers()
		for i := range finest {
			tiers[i].KeepNode = int64(window.Day)
			if !keepsFleet {
				tiers[i].KeepFleet = int64(window.Day)
			}
		}
		s := startSite(t, tiers)
		s.rowWidth = time.Duration(tier.Width) * time.Second
		s.keepsFleet = keepsFleet
		sites = append(sites, s)
	}
	return sites
}

// moveFrom imitates "dmt export" and "dmt load", and renames the metric from name+"_old" to name.
func (s *site) moveFrom(old *site, name string) {
	s.t.Helper()
	ctx := s.t.Context()
	var id [16]byte
	copy(id[:], name)
	load, err := s.cluster.Client().Load(ctx, id, client.LoadOptions{})
	if err != nil {
		s.t.Fatal(err)
	}

	for part, err := range old.cluster.Client().Sketches(ctx, window.Query{Metric: window.Metric(name + "_old{*}")}) {
		for _, x := range part {
			metric := strings.Replace(string(x.Metric), "_old", "", 1)
			err = errors.Join(err, load.AddSketch(ctx, metric, x.Node, x.Start, x.Width, x.Sketch))
		}
		if err != nil {
			s.t.Fatal(err)
		}
	}
	if err := load.Finish(ctx); err != nil {
		s.t.Fatal(err)
	}
}

// takesForLive is true if the buckets from old are minutes of which s keeps no record. They look like a scrape a minute.
func (s *site) takesForLive(old *site) bool {
	return old != nil && old.rowWidth == minute && !s.keepsFleet && s.rowWidth >= minute
}

// scrape is the total of a histogram at a time, or its end if that is negative.
type scrape struct {
	at    time.Duration
	total int
}

// steady returns a scrape for each minute, of a process that measures ten values a minute since its birth.
func steady(birth, from, to time.Duration) (list []scrape) {
	for at := from + minute; at <= to; at += minute {
		list = append(list, scrape{at, 10 * int((at-birth)/minute)})
	}
	return list
}

func (s *site) scraped(name string, list []scrape, pairs ...string) {
	for _, x := range list {
		s.source.addClassic(name, x.at, float64(x.total), pairs...)
	}
}

func (s *site) sendLive(name string, list []scrape, pairs ...string) {
	s.t.Helper()
	t := track{stream: &stream{labels: labels.FromStrings(append([]string{nameLabel, name}, pairs...)...)}}
	for _, x := range list {
		p := point{atMs: began*1000 + x.at.Milliseconds()}
		if x.total >= 0 {
			p = encodeClassic(&sketch.Explicit{Edges: []float64{2}, Counts: []uint64{uint64(x.total), 0}, Sum: new(1.5 * float64(x.total))}, p.atMs)
		}
		t.points = append(t.points, p)
	}

	body := bytes.NewReader(snappy.Encode(nil, appendTrack(wire.Message{}, t)))
	req, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, "http://"+s.cluster.Addr(0)+"/api/v1/write", body)
	if err != nil {
		s.t.Fatal(err)
	}
	req.Header = http.Header{"Content-Type": {"application/x-protobuf"}, "Content-Encoding": {"snappy"}}
	res, err := (&http.Transport{DialContext: s.cluster.DialContext, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil || res.StatusCode != http.StatusNoContent {
		s.t.Fatalf("remote write = %v, %v", res, err)
	}
	res.Body.Close()
}

func (s *site) options(name string, from, to time.Duration) Options {
	o := optionsFor(s.t, s.source, name)
	o.Cluster, o.Span = NewCluster(s.cluster.Client(), minute), spanOf(from, to)
	return o
}

func (s *site) count(selector string) int {
	answer, err := s.cluster.Client().Query(s.t.Context(), window.Query{Metric: window.Metric(selector)})
	if err != nil {
		s.t.Fatal(err)
	}
	return int(answer.Results[0].Count)
}

func TestRun_MatchesTheTruthInAnyOrder(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	testenv.InFakeTime(t, func(t *testing.T) {
		kinds := [][]*site{startSiteOfEachTier(t, true), startSiteOfEachTier(t, false)}
		for round := range testenv.Rounds(20, 100) {
			sites := kinds[random.IntN(len(kinds))]

			// Every other round has a move, from each tier in turn.
			s, old := sites[2], (*site)(nil)
			if round%2 == 1 {
				s, old = sites[random.IntN(len(sites))], sites[round/2%len(sites)]
			} else if round%4 == 0 {
				s = sites[3]
			}
			s.source = new(fakeSource)
			checkDrawnHistory(s, old, fmt.Sprintf("%c%d", 'a'+random.IntN(26), round), random)
		}
	})
}

// hasLoneBucket reports whether some spans fill a bucket, but neither of its neighbours.
func hasLoneBucket(width time.Duration, spans [][2]time.Duration) bool {
	isFilled := func(from time.Duration) bool {
		return slices.ContainsFunc(spans, func(s [2]time.Duration) bool { return s[0] < from+width && from < s[1] })
	}
	return slices.ContainsFunc(spans, func(s [2]time.Duration) bool {
		from := s[0].Truncate(width)
		return !isFilled(from-width) && !isFilled(from+width)
	})
}

// checkDrawnHistory draws a target whose errors begin later, how remote write delivers it, and imports of it.
// A restore leaves the state of a cluster that has never received the time since the backup.
// If old is not nil, it gets the live data first, and an export moves that to s.
func checkDrawnHistory(s, old *site, name string, random *rand.Rand) {
	const end, mostPerScrape = 5 * hour, 9
	draw := func(from, to time.Duration) time.Duration {
		return from + time.Duration(random.Int64N(int64(to-from))).Truncate(time.Second)
	}
	every, first := 15*time.Second<<random.IntN(3), draw(time.Second, minute)
	restart, birth := draw(hour/2, 2*end), draw(hour/2, end-hour/2)
	liveFrom := draw(hour, end-hour)
	backup := draw(liveFrom+5*minute, end-hour/2)
	restore := draw(backup, end-10*minute)

	// In hourly rows, live data stops where a moved bucket would lie. The restart leaves the rest of that hour to the import.
	stopsAtRow := old == nil && s.rowWidth == hour
	if stopsAtRow {
		first = draw(time.Second, 10*time.Second)
		liveFrom = draw(hour, 2*hour-5*minute)
		backup = 2*hour + 10*time.Second
		restart = draw(3*hour, 4*hour)

		// Remote write sees the restart only if the totals have fallen.
		birth = draw(hour/2, hour)
		restore = restart + draw(2*minute, 20*minute)
	}

	extra := []string{"container", "zone", "app"}[random.IntN(3)]
	dropsLabel := random.IntN(2) == 0
	story := fmt.Sprint(name, ": every ", every, ", restart ", restart, ", birth ", birth, ", live ", liveFrom, ", lost ", backup, " to ", restore, ", drops ", dropsLabel, ", rows of ", s.rowWidth, ", keeps the fleet ", s.keepsFleet)

	// A wide bucket does not tell which part of its time it has, so the rest stays empty.
	var unclear []time.Duration
	width, importsUntil := s.rowWidth, liveFrom

	// Remote write may turn to s at the restore, but would count a first point in full near a restart or birth.
	movesAll := random.IntN(2) == 0 || (restart-restore).Abs() < 15*minute || (birth-restore).Abs() < 15*minute
	if old != nil {
		width = max(width, old.rowWidth)
		unclear = []time.Duration{liveFrom, backup, restore}
		importsUntil = liveFrom.Truncate(old.rowWidth) - every
		story += fmt.Sprint(", moved in buckets of ", old.rowWidth, ", also after the loss: ", movesAll)
	}
	isUnclear := func(at time.Duration) bool {
		return slices.ContainsFunc(unclear, func(t time.Duration) bool { return (at - 1).Truncate(width) == t.Truncate(width) })
	}

	codes := []string{"200", "500"}
	var lists [2][]scrape
	var truth, inUnclearRows [2]int
	for i, code := range codes {
		total := 5000 * (1 - i)
		for at := first; at < end; at += every {
			if at-every < restart && restart <= at {
				total = 0
			}
			if i == 0 || at > birth {
				gain := random.IntN(mostPerScrape+1) * min(1, int(at-first))
				total += gain
				truth[i] += gain
				if isUnclear(at) {
					inUnclearRows[i] += gain
				}
				lists[i] = append(lists[i], scrape{at, total})
			}
		}
		s.scraped(name, lists[i], "instance", name, "code", code, extra, "x")
	}

	options := func(from, to time.Duration) Options {
		return s.options(name, from, to)
	}
	importSome := func(until time.Duration) (runs int) {
		if stopsAtRow { // a window may leave a long hole within one row, which stays empty
			return 0
		}
		for ; until > 2*minute && random.IntN(3) > 0 && runs < 3; runs++ {
			from := draw(0, until-minute)
			o := options(from, draw(from+minute/2, until))
			o.Resolution = time.Duration(random.IntN(3)) * minute
			o.sliceBytes, o.requestWeight = 1<<(12+random.IntN(12)), 1<<(10+random.IntN(14))
			killed, requests := errors.New("killed"), random.IntN(8)
			story += fmt.Sprint("; import ", from, " for ", o.Span.Seconds(), " s by ", o.Resolution, " in ", requests)
			o.Cluster = hookedCluster{o.Cluster, func() error {
				if requests--; requests == 0 {
					return killed
				}
				return nil
			}}
			if _, err := Run(s.t.Context(), o); err != nil && !errors.Is(err, killed) {
				s.t.Fatal(err)
			}
		}
		return runs
	}

	runs := importSome(importsUntil)
	var moved [][2]time.Duration
	for k, span := range [][2]time.Duration{{liveFrom, backup}, {restore, end}} {
		isMoved := old != nil && (k == 0 || movesAll)
		if isMoved {
			moved = append(moved, span)
		}
		for i, code := range codes {
			pairs := []string{"instance", name, "code", code, extra, "x"}
			if dropsLabel {
				pairs = pairs[:4]
			}
			scrapes := slices.DeleteFunc(slices.Clone(lists[i]), func(x scrape) bool { return x.at <= span[0] || x.at > span[1] })
			if isMoved {
				old.sendLive(name+"_old", scrapes, pairs...)
			} else {
				s.sendLive(name, scrapes, pairs...)
			}
		}
	}
	if old != nil {
		s.moveFrom(old, name)
	}
	runs += importSome(end)

	// Each stored run loses a scrape, and a hole of up to 150 s is not seen.
	mayLose := (runs + 2) * mostPerScrape * int(2+150*time.Second/every)

	// These moves may count twice, as docs/import.md says.
	mayGain := 0
	switch {
	case old == nil:
	case s.takesForLive(old): // the last minute of both runs
		mayGain = 2 * mostPerScrape * int(minute/every)
	case old.rowWidth == minute && s.rowWidth > minute && movesAll: // the last row may have the values of the hole
		mayGain = mostPerScrape
	case !s.keepsFleet && s.rowWidth >= old.rowWidth && hasLoneBucket(old.rowWidth, moved):
		mayGain = mostPerScrape * int(min(old.rowWidth, end)/every)
	}
	for range 2 {
		mustRun(s.t, options(0, end))
		for i, code := range codes {
			if got := s.count(fmt.Sprintf("%s{code=%q,*}", name, code)); got > truth[i]+mayGain || got < truth[i]-mayLose-inUnclearRows[i] {
				s.t.Errorf("code %s has %d of %d values, and may lose %d + %d\n%s", code, got, truth[i], mayLose, inUnclearRows[i], story)
			}
		}
	}
}

func TestRun_TellsPartnersFromOtherSeries(t *testing.T) {
	withSite(t, func(s *site) {
		for name, c := range map[string]struct {
			stored []string
			want   string
		}{
			"dropped":   {[]string{"instance", "a", "job", "j"}, "590 other_labels after_first_data"},
			"added":     {[]string{"instance", "a", "job", "j", "pod", "p", "code", "200", "zone", "z"}, "590 other_labels after_first_data"},
			"node":      {[]string{"instance", "p", "job", "j", "code", "200"}, "590 other_labels after_first_data"},
			"pipeline":  {[]string{"instance", "host", "service", "j"}, "590 other_labels after_first_data"},
			"job":       {[]string{"instance", "a", "job", "other"}, "1190"},
			"elsewhere": {[]string{"instance", "b", "job", "j", "code", "500"}, "1190"},
			"rewritten": {[]string{"instance", "a", "job", "j", "code", "2xx"}, "590 other_labels after_first_data"},
			"shard":     {[]string{"instance", "b", "job", "j", "code", "200"}, "590 other_labels after_first_data"},
		} {
			s.scraped(name, steady(0, 0, 2*hour), "instance", "a", "job", "j", "pod", "p", "code", "200")
			s.sendLive(name, steady(0, hour, 2*hour), c.stored...)

			o := s.options(name, 0, 2*hour)
			o.DryRun = true
			wantResult(s.t, o, name+" "+c.want+" unknown_age")
			o.AllowOverlap = true
			wantResult(s.t, o, name+" 1190 unknown_age")
		}
	})
}

func TestRun_SeriesThatASelectorHidesIsNoPartner(t *testing.T) {
	withSite(t, func(s *site) {
		f := func(selector string, want uint64) {
			s.t.Helper()
			if got := mustRun(s.t, s.options(selector, 0, 2*hour)).Names[0].Values; got != want {
				s.t.Errorf("%s: imported %d values, want %d", selector, got, want)
			}
		}
		for name, order := range map[string][]string{"a": {`{error=""}`, `{error="x"}`}, "b": {`{error="x"}`, `{error=""}`}} {
			s.scraped(name, steady(0, 0, 2*hour), "instance", "n")
			s.scraped(name, steady(0, 0, 2*hour), "instance", "n", "error", "x")
			f(name+order[0], 1190)
			f(name+order[1], 1190)
		}

		// Nor is it another shard, or the same series with a rewritten label.
		for _, target := range [][]string{{"n", "200"}, {"n", "500"}, {"m", "200"}} {
			s.scraped("parts", steady(0, 0, 2*hour), "instance", target[0], "code", target[1])
			f(fmt.Sprintf("parts{instance=%q,code=%q}", target[0], target[1]), 1190)
		}

		s.scraped("dropped", steady(0, 0, 2*hour), "instance", "n", "pod", "p")
		s.sendLive("dropped", steady(0, hour, 2*hour), "instance", "n")
		f(`dropped{pod="p"}`, 590)
	})
}

func TestRun_FillsOnlyWhatNoSenderBrings(t *testing.T) {
	withSite(t, func(s *site) {
		f := func(name string, source, live []scrape, want int, more ...string) {
			s.t.Helper()
			s.scraped(name, source, append(more, "instance", name)...)
			s.sendLive(name, live, "instance", name)
			if got := mustRun(s.t, s.options(name, source[0].at-minute, source[len(source)-1].at)).Names[0].Values; int(got) != want {
				s.t.Errorf("%s: imported %d values, want %d", name, got, want)
			}
		}
		whole, before, after := steady(0, 0, 3*hour), steady(0, 0, hour), steady(0, 2*hour, 3*hour)
		f("checkpoint", whole, before, 0)
		f("caught_up", whole, slices.Concat(before, after), 0)
		f("lone_end", whole, slices.Concat(before, []scrape{{90 * minute, -1}}, after), 0)
		f("restart", slices.Concat(whole[:90], steady(90*minute, 90*minute, 3*hour)), slices.Concat(before, steady(90*minute, 2*hour, 3*hour)), 290)

		// The row with the values of the hole lacks most of its own.
		lost := slices.Clone(after[:10])
		for i := range lost {
			lost[i].total = after[0].total
		}
		f("lost", whole[:130], slices.Concat(before, lost), 0)

		glitch := slices.Clone(whole)
		glitch[90].total -= 11
		f("glitch", glitch, slices.Concat(before, after), 0)

		now := time.Since(time.Unix(began, 0)).Truncate(minute)
		recent := steady(now-hour, now-hour, now)
		f("queued", recent, recent[:30], 0, "zone", "dropped")
		f("held", recent, append(recent[:30:30], scrape{now - minute, recent[29].total}), 0)

		// A series that the source has too is no partner.
		s.scraped("sibling", before, "instance", "sibling")
		f("sibling", whole, before, 1790, "error", "timeout")

		// The first stored row lies after the window, and has no earlier values.
		s.scraped("ahead", whole, "instance", "a")
		wantResult(s.t, s.options("ahead", 30*minute, hour), "ahead 300")
		wantResult(s.t, s.options("ahead", 0, 5*minute), "ahead 40 unknown_age")
	})
}

func TestRun_NamesTheNamesWithoutLiveData(t *testing.T) {
	withSite(t, func(s *site) {
		now := time.Since(time.Unix(began, 0)).Truncate(minute)
		list := steady(0, now-hour, now)
		s.scraped("x", list, "instance", "a")
		for _, want := range []bool{true, true, false} {
			if !want {
				s.sendLive("x", list[58:], "instance", "a")
			}
			if got := mustRun(s.t, s.options("x", now-hour, now)).Names[0].LacksLiveData; got != want {
				s.t.Errorf("LacksLiveData = %v, want %v", got, want)
			}
		}
	})
}

func TestStoredRun_ReachesBackByItsExcess(t *testing.T) {
	// There is a scrape each minute, and the last is in the first row. A negative total has a bucket that fell.
	f := func(stored uint64, wantScrapes int, totals ...float64) {
		t.Helper()
		var points []point
		for i, n := range totals {
			points = append(points, point{atMs: int64(began+60*i)*1000 + 1, total: max(n, -n), hasFallen: n < 0})
		}
		at := secondOf(points[len(points)-1].atMs)
		r := storedRun{taken: window.Span{From: at}}
		r.StoredRun = &dmtv1.StoredRun{From: at, FirstValues: stored, FirstRows: []*dmtv1.ImportSpan{{From: at, To: at + 10}}}

		r.reachBack([][]point{points}, 10)
		if got := int(at-r.taken.From) / 60; got != wantScrapes || r.isSettled != (got < len(totals)-1) {
			t.Errorf("%d values after %v take %d scrapes, and are settled: %v; want %d", stored, totals, got, r.isSettled, wantScrapes)
		}
	}
	f(3, 0, 2, 4, 7)
	f(7, 2, 2, 4, 7)
	f(5, 2, 2, 4, 7) // from a replica that scraped earlier
	f(7, 2, 90, 2, 4, 7)
	f(7, 2, 0, 0, 2, 4, 7)
	f(2, 0, 1, 1, -2)
	f(50, 2, 901, 902, 903, 904, 905) // no total has counted in full
}

func TestRun_KeepsEachScrapeAtASeam(t *testing.T) {
	withSite(t, func(s *site) {
		var list []scrape
		for i := range 240 {
			list = append(list, scrape{time.Duration(i+1) * 15 * time.Second, i})
		}
		s.scraped("x", list, "instance", "a")
		s.sendLive("x", list[133:], "instance", "a")

		o := s.options("x", 0, hour)
		o.Resolution = MaxResolution
		wantResult(s.t, o, "x 132 after_first_data")
	})
}

func TestRun_AwaitsASilentStreamWithAnotherKey(t *testing.T) {
	withSite(t, func(s *site) {
		list := steady(0, 0, 3*hour)
		for i := 10; i < 60; i++ { // it is idle before the silence
			list[i].total = list[9].total
		}
		s.scraped("x", list, "instance", "a", "k8s.zone", "z")
		s.sendLive("x", list[:60], "instance", "a", "k8s_zone", "z")
		wantResult(s.t, s.options("x", 0, 3*hour), "x 0 silent_sender after_first_data")

		// The sender drops a label, and fell silent before the window.
		s.scraped("dropped", steady(0, 0, 3*hour), "instance", "a", "zone", "z")
		s.sendLive("dropped", steady(0, 0, hour), "instance", "a")
		o := s.options("dropped", 2*hour, 3*hour)
		wantResult(s.t, o, "dropped 0 silent_sender after_first_data")
		o.AllowOverlap = true
		wantResult(s.t, o, "dropped 600")

		// No flag overrides the checkpoint of the source's own stream.
		s.scraped("own", steady(0, 0, 3*hour), "instance", "a")
		s.sendLive("own", steady(0, 0, hour), "instance", "a")
		o = s.options("own", 0, 3*hour)
		o.AllowOverlap = true
		wantResult(s.t, o, "own 0 after_first_data")

		// The stream says nothing about another name.
		s.scraped("y", steady(0, 0, 3*hour), "instance", "a")
		mustRun(s.t, s.options("y", 0, hour))
		wantResult(s.t, s.options("y", 0, 3*hour), "y 1190 after_first_data")
	})
}

func TestRun_AwaitsASenderOfRawValues(t *testing.T) {
	withSite(t, func(s *site) {
		s.scraped("x", steady(0, 0, 3*hour), "instance", "a")
		load, err := s.cluster.Client().Load(s.t.Context(), [16]byte{1}, client.LoadOptions{})
		if err != nil {
			s.t.Fatal(err)
		}
		if err := errors.Join(load.Add(s.t.Context(), "x", "a", time.Unix(began+3600, 0), 1.5), load.Finish(s.t.Context())); err != nil {
			s.t.Fatal(err)
		}

		// The evidence outlasts an import of the earlier time.
		mustRun(s.t, s.options("x", 0, hour))
		o := s.options("x", 2*hour, 3*hour)
		wantResult(s.t, o, "x 0 silent_sender after_first_data")
		o.AllowOverlap = true
		wantResult(s.t, o, "x 600")
	})
}

func TestRun_AwaitsASalvageAfterARecovery(t *testing.T) {
	withSite(t, func(s *site) {
		s.scraped("x", steady(0, 0, 2*hour), "instance", "a")
		mustRun(s.t, s.options("x", 0, hour))

		s.cluster.Stop(s.cluster.Add())
		s.cluster.Stop(0)
		if _, err := raftfsm.Recover(s.t.Context(), s.cluster.Dir(0), raftfsm.RecoverOptions{}); err != nil {
			s.t.Fatal(err)
		}
		s.cluster.Restart(0)

		o := s.options("x", 0, 2*hour)
		wantResult(s.t, o, "x 0 silent_sender after_first_data")
		o.AllowOverlap = true
		wantResult(s.t, o, "x 590 after_first_data")
	})
}

// mergingCluster tells the command that the label worker is merged, and that the label host names the node.
type mergingCluster struct{ Cluster }

func (c mergingCluster) PlanImport(ctx context.Context, r *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	res, err := c.Cluster.PlanImport(ctx, r)
	if err == nil {
		res.MergedLabels = []string{"worker"}
		res.NodeLabel = "host"
	}
	return res, err
}

func TestRun_LeavesTheHolesOfMergedSeries(t *testing.T) {
	withSite(t, func(s *site) {
		s.scraped("x", steady(0, 0, 3*hour), "instance", "a")
		mustRun(s.t, s.options("x", 0, hour))
		mustRun(s.t, s.options("x", 2*hour, 3*hour))

		s.source = new(fakeSource)
		s.scraped("x", steady(0, 0, 3*hour), "instance", "a", "worker", "1")
		o := s.options("x", hour, 2*hour)
		o.Cluster = mergingCluster{o.Cluster}
		wantResult(s.t, o, "x 0 merged_series after_first_data")
		o.AllowOverlap = true
		wantResult(s.t, o, "x 600")
	})
}

func TestRun_WarnsBeforeLeavingAHoleInAMergedSeries(t *testing.T) {
	withSite(t, func(s *site) {
		f := func(from, to time.Duration, want int) {
			s.t.Helper()
			o := s.options("x", from, to)
			o.DryRun = true
			warnings := 0
			o.OnHole = func(string) { warnings++ }
			o.Cluster = mergingCluster{o.Cluster}
			mustRun(s.t, o)
			if warnings != want {
				s.t.Errorf("the import from %v to %v warns %d times, want %d", from, to, warnings, want)
			}
		}
		merged := s.source
		s.scraped("x", steady(0, 0, 6*hour), "instance", "a", "worker", "1")
		f(0, hour, 1)
		f(hour, 7*hour, 0)

		s.source = new(fakeSource)
		s.scraped("x", steady(0, 0, 6*hour), "instance", "a")
		mustRun(s.t, s.options("x", 3*hour, 4*hour))
		s.source = merged
		f(0, 2*hour, 1)
		f(hour, 3*hour, 0)
		f(4*hour, 7*hour, 0)
		f(5*hour, 7*hour, 1)

		// A second instance on a node makes its series a merged one.
		s.source = new(fakeSource)
		for i, instance := range []string{"b", "c"} {
			s.scraped("x", steady(0, 0, 2*hour), "instance", instance, "host", "h")
			f(0, hour, i)
		}
	})
}

// forgetfulCluster tells the command that streams of the first five hours have been evicted.
type forgetfulCluster struct{ Cluster }

func (c forgetfulCluster) PlanImport(ctx context.Context, r *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	res, err := c.Cluster.PlanImport(ctx, r)
	if err == nil {
		res.ForgottenUntil = began + 5*3600
	}
	return res, err
}

func TestRun_WarnsBeforeEndingASeriesAmongForgottenStreams(t *testing.T) {
	withSite(t, func(s *site) {
		f := func(name string, from, to time.Duration, want bool) {
			s.t.Helper()
			o := s.options(name, from, to)
			hasWarned := false
			o.OnHole = func(string) { hasWarned = true }
			o.Cluster = forgetfulCluster{o.Cluster}
			mustRun(s.t, o)
			if hasWarned != want {
				s.t.Errorf("the import of %s from %v to %v warns: %v, want %v", name, from, to, hasWarned, want)
			}
		}
		s.scraped("x", steady(0, 0, 7*hour), "instance", "a")
		f("x", 0, hour, true)
		f("x", 5*hour, 6*hour, false)
		f("x", 2*hour, 3*hour, false) // it has later data

		s.scraped("ended", steady(0, 0, hour), "instance", "a")
		f("ended", 0, 2*hour, false)
	})
}

func TestRun_ReturnsNoDeletedValues(t *testing.T) {
	withSite(t, func(s *site) {
		f := func(name string, live []scrape, deleted window.Span, want uint64) {
			s.scraped(name, steady(0, 0, 3*hour), "instance", "a")
			s.sendLive(name, live, "instance", "a")
			if _, err := s.cluster.Client().Delete(s.t.Context(), client.Deletion{Metric: name, Span: deleted}); err != nil {
				s.t.Fatal(err)
			}
			if got := mustRun(s.t, s.options(name, 0, 3*hour)).Names[0].Values; got != want {
				s.t.Errorf("%s: imported %d values, want %d", name, got, want)
			}
		}
		f("caught_up", slices.Concat(steady(0, 0, hour), steady(0, 2*hour, 3*hour)), spanOf(2*hour, 2*hour+10*minute), 0)

		// Recent rows are narrow, so a delete can end between two kept scrapes.
		from := time.Since(time.Unix(began, 0)).Truncate(hour) - 2*hour
		list := steady(from, from, from+hour)
		s.scraped("omitted", list, "instance", "a", "job", "j")
		s.sendLive("omitted", list, "instance", "b", "job", "other")
		if _, err := s.cluster.Client().Delete(s.t.Context(), client.Deletion{Metric: "omitted{*}", Span: spanOf(from+20*minute, from+25*minute)}); err != nil {
			s.t.Fatal(err)
		}
		o := s.options("omitted", from, from+hour)
		o.Resolution = MaxResolution
		wantResult(s.t, o, "omitted 540 deleted unknown_age")
	})
}

func TestRun_OmitsNoScrapeOfANodeThatIsCutAnywhere(t *testing.T) {
	const histograms, scrapes = 2000, 20
	from := new(fakeSource)
	for i := range histograms {
		for n := range 30 {
			from.addNative("x", time.Duration(n+1)*minute, 1.5*float64(n), []uint64{uint64(n)}, "instance", "a", "route", fmt.Sprint(i))
		}
	}
	o := optionsFor(t, from, "x")
	o.Span, o.Resolution = spanOf(10*minute, 30*minute), MaxResolution
	if got := mustRun(t, o).Names[0].Points; got != histograms*scrapes {
		t.Errorf("imported %d points, want all %d", got, histograms*scrapes)
	}
}
