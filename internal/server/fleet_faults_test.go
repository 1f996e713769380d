package server_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// faultyScrapes is the number of scrapes or exports of each misbehaving sender.
const faultyScrapes = 16

// fleetForm encodes cumulative points of one metric name as a request.
type fleetForm func(t testing.TB, points ...fleetPoint) fleetRequest

func asNative(_ testing.TB, points ...fleetPoint) fleetRequest {
	var series [][]byte
	for _, p := range points {
		series = append(series, p.remoteWriteSeries([]string{"instance", p.name}))
	}
	return fleetRequest{remoteWrite: true, body: writetest.Compressed(series...)}
}

func asClassic(_ testing.TB, points ...fleetPoint) fleetRequest {
	var series [][]byte
	for _, p := range points {
		series = append(series, p.scrapedSeries(p.name, true, false)...)
	}
	return fleetRequest{remoteWrite: true, body: writetest.Compressed(series...)}
}

func (p fleetPoint) classicHistogram() *dto.Histogram {
	h := &dto.Histogram{SampleCount: new(p.bins.total()), SampleSum: &p.sum}
	var below uint64
	for i, n := range p.bins {
		below += n
		h.Bucket = append(h.Bucket, &dto.Bucket{UpperBound: new(math.Ldexp(2, i)), CumulativeCount: new(below)})
	}
	return h
}

func asOTLP(t testing.TB, points ...fleetPoint) fleetRequest {
	r := fleetExport(t, []string{"host.name", points[0].name}, true, points)
	r.mayConflict = true
	return r
}

// addFaultySenders adds senders that race, share labels, misreport and arrive out of order.
func (m *fleetModel) addFaultySenders() {
	for i, form := range []fleetForm{asNative, asClassic, asOTLP} {
		protocol := []string{"native_", "classic_", "otlp_"}[i]
		m.addRacingScrapers(protocol+"race", form)
		m.addSharedLabels(protocol+"tenants", form, 7*time.Second)
		m.addSharedLabels(protocol+"label_dropped", form, 0)
		m.addMisreported(protocol+"false_zero", form, func(n int, p *fleetPoint) {
			if n == faultyScrapes/2 {
				p.bins = fleetBins{}
			}
		})
		m.addMisreported(protocol+"nanoseconds", form, func(n int, p *fleetPoint) { p.bins[0] += uint64(n) * 15e9 })
	}
	m.addShards("shards")
	m.addRelayed("relayed")
	m.addEqualIntervals("attribute_dropped")
}

// oldProcess returns the points of a process with many old values, and the number of new values.
func (m *fleetModel) oldProcess(name string, oldValues uint64) (points []fleetPoint, grown uint64) {
	p := fleetPoint{fleetMetric: fleetMetric{name, "ok"}, start: time.Unix(0, 0), bins: fleetBins{oldValues, oldValues}}
	for n := range faultyScrapes {
		p.at = m.begin.Add(time.Duration(n) * 15 * time.Second)
		if n > 0 {
			grown += m.observe(&p.bins)
		}
		points = append(points, p)
	}
	return points, grown
}

// addWithRetries adds a sender that repeats some of its earlier requests.
func (m *fleetModel) addWithRetries(requests []fleetRequest) {
	var sent []fleetRequest
	for i, r := range requests {
		sent = append(sent, r)
		if m.random.IntN(5) == 0 {
			sent = append(sent, requests[m.random.IntN(i+1)])
		}
	}
	m.senders = append(m.senders, sent)
}

// addRacingScrapers adds two scrapers, of which the second may read earlier than its timestamp says.
func (m *fleetModel) addRacingScrapers(name string, form fleetForm) {
	points, grown := m.oldProcess(name, 50_000)
	var requests []fleetRequest
	for n, p := range points {
		second := points[max(0, n-m.random.IntN(2))]
		second.at = p.at.Add(time.Duration(m.random.IntN(3)) * time.Millisecond)
		requests = append(requests, form(m.t, p), form(m.t, second))
	}
	m.want[points[0].fleetMetric] = grown
	m.addWithRetries(requests)
}

// addSharedLabels adds two processes with equal labels, whose points are offset apart.
func (m *fleetModel) addSharedLabels(name string, form fleetForm, offset time.Duration) {
	large, grownLarge := m.oldProcess(name, 900_000)
	small, grownSmall := m.oldProcess(name, 5000+m.random.Uint64N(800_000))
	var requests []fleetRequest
	for n := range large {
		small[n].at = small[n].at.Add(offset)
		pair := []fleetRequest{form(m.t, large[n]), form(m.t, small[n])}
		if offset == 0 && m.random.IntN(2) == 0 {
			slices.Reverse(pair)
		}
		requests = append(requests, pair...)
	}
	m.wantAtMost[large[0].fleetMetric] = grownLarge + grownSmall
	m.addWithRetries(requests)
}

// addMisreported adds a process whose points are altered on their way.
func (m *fleetModel) addMisreported(name string, form fleetForm, alter func(n int, p *fleetPoint)) {
	points, grown := m.oldProcess(name, 50_000)
	var requests []fleetRequest
	for n, p := range points {
		alter(n, &p)
		requests = append(requests, form(m.t, p))
	}
	m.wantAtMost[points[0].fleetMetric] = grown
	m.addWithRetries(requests)
}

// addShards adds a target with sparse native series, which four shards send in any order.
func (m *fleetModel) addShards(name string) {
	points := []fleetPoint{{fleetMetric: fleetMetric{name, "old"}, bins: fleetBins{1}}}
	var requests []fleetRequest
	for n := range faultyScrapes {
		if n > 0 && n < faultyScrapes-2 {
			p := fleetPoint{fleetMetric: fleetMetric{name, fmt.Sprint(n)}, bins: fleetBins{1 + m.random.Uint64N(3)}}
			points, m.want[p.fleetMetric] = append(points, p), p.bins.total()
		}
		var shards [4][]fleetPoint
		for i, p := range points {
			p.at = m.begin.Add(time.Duration(n) * 15 * time.Second)
			shards[i%4] = append(shards[i%4], p)
		}
		for _, i := range m.random.Perm(len(shards)) {
			requests = append(requests, asNative(m.t, shards[i]...))
		}
	}
	m.addWithRetries(requests)
}

// addRelayed adds a process whose exports pass through Collectors that overwrite its host name.
func (m *fleetModel) addRelayed(name string) {
	points, grown := m.oldProcess(name, 50_000)
	var requests []fleetRequest
	for _, p := range points {
		p.start = m.begin.Add(-time.Hour)
		resource := []string{"service.instance.id", name, "host.name", fmt.Sprint("gateway-", m.random.IntN(3))}
		requests = append(requests, fleetExport(m.t, resource, true, []fleetPoint{p}))
	}
	m.want[points[0].fleetMetric] = grown
	m.addWithRetries(requests)
}

// addEqualIntervals adds three different deltas for each interval. Each export is sent whole and
// also split, in any order.
func (m *fleetModel) addEqualIntervals(name string) {
	var requests []fleetRequest
	for n := range faultyScrapes {
		points := make([]fleetPoint, 3)
		for i := range points {
			p := &points[i]
			p.fleetMetric, p.start = fleetMetric{name, "ok"}, m.begin.Add(time.Duration(n)*time.Minute)
			p.at, p.bins[i] = p.start.Add(time.Minute), 1+m.random.Uint64N(5)
			m.want[p.fleetMetric] += p.bins[i]
		}
		for _, i := range m.random.Perm(3) {
			requests = append(requests, fleetExport(m.t, []string{"host.name", name}, false, [][]fleetPoint{points, points[:1], points[1:]}[i]))
		}
	}
	m.addWithRetries(requests)
}

// A member forgets its outcomes when it stops, so this test keeps the cluster running.
func TestFleet_ExplainsEveryShortfall(t *testing.T) {
	t.Parallel()
	for seed := range uint64(testenv.Rounds(1, 3)) {
		inBubble(t, func(t *testing.T) {
			c, m := startCluster(t, 1), newFleetModel(t, seed)
			waitForStreamFormat(t, c.Server(0))
			m.addFaultySenders()
			for _, r := range slices.Concat(m.senders...) {
				r.deliver(t, c.Addrs(), m.random)
			}
			time.Sleep(assemblyTime)
			stored := m.checkCounts(c.Server(0))
			senders, err := c.Client().Senders(t.Context(), "")
			if err != nil {
				t.Fatal(err)
			}
			for metric, all := range m.wantAtMost {
				explains := func(o client.SenderOutcome) bool {
					return o.Name == metric.name && (o.Effect == "loss" || o.Reason == "implausible_rate")
				}
				if stored[metric] < all && !slices.ContainsFunc(senders.Outcomes, explains) {
					t.Errorf("seed %d: %v has %d of %d values, and no outcome explains it", seed, metric, stored[metric], all)
				}
			}
			var listed uint64
			for _, o := range senders.Outcomes {
				if o.Outcome == "counted" {
					listed += o.Values
				}
			}
			if want := storedValueCount(t, c.Server(0)); listed != want {
				t.Errorf("seed %d: the outcomes list %d counted values, want %d", seed, listed, want)
			}
		})
	}
}

func TestSenders_ReportsAMovingStartTime(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, m := startCluster(t, 1), newFleetModel(t, 0)
		waitForStreamFormat(t, c.Server(0))
		for name, runTime := range map[string]time.Duration{"moving": 15 * time.Second, "jobs": 5 * time.Second} {
			points, _ := m.oldProcess(name, 10)
			for _, p := range points {
				p.start = p.at.Add(-runTime)
				asOTLP(t, p).deliver(t, c.Addrs(), m.random)
			}
			got, err := c.Client().Senders(t.Context(), name)
			if want := name == "moving"; err != nil || (got.Outcomes[0].Reason == "keeps_restarting") != want {
				t.Errorf("Senders(%s) = %+v, %v, want keeps_restarting: %t", name, got, err, want)
			}
		}
	})
}

// Together these streams exceed the cluster's limit on the rate of values, although none does alone.
func TestRemoteWrite_LargePointsYieldAtTheValueBudget(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, begin := startCluster(t, 1), time.Now().Add(-20*time.Hour)
		waitForStreamFormat(t, c.Server(0))
		for n := range uint64(16) {
			at := begin.Add(time.Duration(n) * time.Hour)
			var points []fleetPoint
			for i := range 100 {
				points = append(points, fleetPoint{fleetMetric: fleetMetric{"large", fmt.Sprint(i)}, at: at, bins: fleetBins{n * 3e11}})
			}
			points = append(points, fleetPoint{fleetMetric: fleetMetric{"small", "ok"}, at: at, bins: fleetBins{n}})
			if status, response := asNative(t, points...).post(t, c.Addr(0)); status != 204 {
				t.Fatalf("write %d = %d %q, want 204", n, status, response)
			}
		}
		wantMedian(t, c, `small{route="ok"}`, 15, 1, 2)
		got, err := c.Client().Senders(t.Context(), "large")
		if stored := storedValueCount(t, c.Server(0)); err != nil || got.Outcomes[0].Reason != "max_value_rate" || stored > 1<<46 {
			t.Errorf("Senders = %+v, %v, with %d stored values, want max_value_rate and at most 2^46", got, err, stored)
		}
	})
}

func TestMergeRules_CanChangeWithoutLossOrRepetition(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		o := server.Options{Listen: "127.0.0.1:0"}
		o.Raft.Dir, o.Raft.Tiers, o.Raft.MinFreeDisk = t.TempDir(), window.ForeverTiers(), -1
		m, random := newFleetModel(t, 0), rand.New(rand.NewPCG(0, 0))
		for phase, texts := range [][]string{nil, {"merged_*:route"}, nil} {
			rules, err := intake.ParseMergeRules(texts)
			if err != nil {
				t.Fatal(err)
			}
			o.OTLP.MergeRules, o.RemoteWrite.MergeRules = rules, rules
			s, err := startServer(t, o)
			if err != nil {
				t.Fatal(err)
			}
			waitForStreamFormat(t, s)
			for name, form := range map[string]fleetForm{"merged_a": asNative, "merged_b": asClassic, "merged_c": asOTLP, "kept": asNative} {
				for n := 3 * phase; n <= 3*phase+3; n++ { // the first scrape is the baseline or a retry
					var points []fleetPoint
					for route, old := range map[string]uint64{"cart": 4000, "pay": 30_000} {
						p := fleetPoint{fleetMetric: fleetMetric{name, route}, start: time.Unix(0, 0), bins: fleetBins{old + uint64(n)}}
						p.at = m.begin.Add(time.Duration(n) * 15 * time.Second)
						points = append(points, p)
						if rules != nil && name != "kept" {
							p.route = ""
						}
						m.want[p.fleetMetric] += uint64(min(1, n-3*phase))
					}
					form(t, points...).deliver(t, []string{s.Addr()}, random)
				}
			}
			time.Sleep(assemblyTime)
			m.checkCounts(s)
			if err := s.Shutdown(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	})
}
