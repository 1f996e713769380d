package server_test

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	common "go.opentelemetry.io/proto/otlp/common/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

// The values of a fleet of OTLP senders and scraped targets are ingested exactly once, except for
// the baselines of internal/telemetry/stream/DESIGN.md. Meanwhile requests are repeated and reordered, and
// leaders change. OTLP senders switch between exponential buckets and several layouts of explicit
// buckets. Misbehaving senders may be counted short, but their old values never count.
// The seed alone determines the requests and the expected counts.
func TestFleet_MatchesModel(t *testing.T) {
	t.Parallel()
	for seed := range uint64(testenv.Rounds(1, 6)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) { runFleetModel(t, seed) })
		})
	}
}

// assemblyTime is long enough for the leader to commit all complete scrapes of classic histograms.
const assemblyTime = 15 * time.Second

func runFleetModel(t *testing.T, seed uint64) {
	const sendingTime = 6 * time.Second
	c := startCluster(t, 3)
	waitForStreamFormat(t, c.Server(c.Leader()))
	m := newFleetModel(t, seed)
	m.addSenders()
	m.addFaultySenders()

	addrs := c.Addrs()
	var sending sync.WaitGroup
	failuresEnded := make(chan struct{})
	for i, requests := range m.senders {
		sending.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(i+1)))
			for n, r := range requests {
				if n == len(requests)*3/4 {
					<-failuresEnded // a killed leader may lose the final scrape of a classic histogram
				}
				time.Sleep(sendingTime / time.Duration(len(requests)))
				if !r.deliver(t, addrs, random) {
					return
				}
			}
		})
	}
	for _, end := range []func(int){c.Kill, c.Stop, c.Kill} {
		time.Sleep(sendingTime / 5)
		leader := c.Leader()
		end(leader)
		c.Leader()
		c.Restart(leader)
		c.WaitReady()
	}
	close(failuresEnded)
	sending.Wait()
	time.Sleep(assemblyTime)
	c.WaitEqual()
	m.checkCounts(c.Server(c.Leader()))
}

func waitForStreamFormat(t testing.TB, s *server.Server) {
	t.Helper()
	waitFor(t.Context(), t, "cluster format 7", func() bool { return s.Node().FormatEnabled(storage.ClusterFormat7) })
}

// fleetMetric is a metric name and the value of its label "route".
type fleetMetric struct{ name, route string }

// checkCounts compares the stored counts with the model, and returns them.
func (m *fleetModel) checkCounts(s *server.Server) map[fleetMetric]uint64 {
	t, want := m.t, m.want
	t.Helper()
	infos, _, err := s.Node().Store().Metrics(t.Context(), nil, storage.Filter{})
	if err != nil {
		t.Fatalf("Metrics: %v", err)
	}
	got := make(map[fleetMetric]uint64)
	for _, info := range infos {
		name, labels, _ := strings.Cut(string(info.Metric), "{")
		_, route, _ := strings.Cut(labels, `route="`)
		route, _, _ = strings.Cut(route, `"`)
		got[fleetMetric{name, route}] += info.Count
	}
	all := maps.Clone(want)
	maps.Copy(all, got)
	for metric := range all {
		if most, ok := m.wantAtMost[metric]; ok {
			if got[metric] > most {
				t.Errorf("%v: %d values are ingested, want at most the %d new ones", metric, got[metric], most)
			}
		} else if got[metric] != want[metric] {
			t.Errorf("%v: %d values are ingested, want %d", metric, got[metric], want[metric])
		}
	}
	return got
}

// fleetBins holds the counts of the bins (1, 2], (2, 4], and so on.
type fleetBins [8]uint64

func (b fleetBins) total() (n uint64) {
	for _, count := range b {
		n += count
	}
	return n
}

// fleetPoint is one histogram of an export or a scrape.
type fleetPoint struct {
	fleetMetric
	start, at           time.Time
	bins                fleetBins
	sum                 float64 // 0 if the test needs none
	explicitBucketWidth int     // if not 0, the OTLP export uses explicit buckets that are this many bins wide
}

// toExplicitBuckets converts the exponential histogram of a point to explicit buckets.
func (p fleetPoint) toExplicitBuckets(from *metrics.ExponentialHistogram) *metrics.Metric_Histogram {
	e := from.DataPoints[0]
	h := &metrics.HistogramDataPoint{
		Attributes: e.Attributes, StartTimeUnixNano: e.StartTimeUnixNano, TimeUnixNano: e.TimeUnixNano,
		Count: e.Count, BucketCounts: make([]uint64, (len(p.bins)-1)/p.explicitBucketWidth+1),
	}
	for i, n := range p.bins {
		h.BucketCounts[i/p.explicitBucketWidth] += n
		if i > 0 && i%p.explicitBucketWidth == 0 {
			h.ExplicitBounds = append(h.ExplicitBounds, math.Ldexp(1, i))
		}
	}
	return &metrics.Metric_Histogram{Histogram: &metrics.Histogram{AggregationTemporality: from.AggregationTemporality, DataPoints: []*metrics.HistogramDataPoint{h}}}
}

// fleetRequest is the body of an OTLP export or of a remote write request.
type fleetRequest struct {
	remoteWrite bool
	mayConflict bool // the response may reject points
	body        []byte
}

func (r fleetRequest) post(t testing.TB, addr string) (status int, response string) {
	if r.remoteWrite {
		return remoteWrite(t, addr, r.body)
	}
	return postExport(t, addr, "application/x-protobuf", "", r.body)
}

// deliver retries until a member accepts the whole request, and reports whether one did.
func (r fleetRequest) deliver(t *testing.T, addrs []string, random *rand.Rand) bool {
	for deadline := time.Now().Add(hangTimeout); ; time.Sleep(50 * time.Millisecond) {
		status, response := r.post(t, addrs[random.IntN(len(addrs))])
		// a successful OTLP response may still have a message about baselines
		if status/100 == 2 && (r.mayConflict || !strings.Contains(response, "refused")) {
			return true
		}
		if status != 0 && status != http.StatusServiceUnavailable || time.Now().After(deadline) {
			t.Errorf("request: %d %q, want it accepted", status, response)
			return false
		}
	}
}

// fleetExport encodes the points of one resource. resource holds alternating attribute names and
// values.
func fleetExport(t testing.TB, resource []string, cumulative bool, points []fleetPoint) fleetRequest {
	temporality := metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA
	if cumulative {
		temporality = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE
	}
	var export *metrics.MetricsData
	var all []*metrics.Metric
	for _, p := range points {
		export = exportOf("", p.name, temporality, p.start, p.at, p.bins[:]...)
		metric := export.ResourceMetrics[0].ScopeMetrics[0].Metrics[0]
		metric.GetExponentialHistogram().DataPoints[0].Attributes = []*common.KeyValue{attribute("route", p.route)}
		if p.sum != 0 {
			metric.GetExponentialHistogram().DataPoints[0].Sum = &p.sum
		}
		if p.explicitBucketWidth > 0 {
			metric.Data = p.toExplicitBuckets(metric.GetExponentialHistogram())
		}
		all = append(all, metric)
	}
	r := export.ResourceMetrics[0]
	r.ScopeMetrics[0].Metrics, r.Resource.Attributes = all, nil
	for pair := range slices.Chunk(resource, 2) {
		r.Resource.Attributes = append(r.Resource.Attributes, attribute(pair[0], pair[1]))
	}
	body, err := proto.Marshal(export)
	if err != nil {
		t.Fatal(err)
	}
	return fleetRequest{body: body}
}

func (p fleetPoint) labels(target []string) []byte {
	return writetest.Labels(append([]string{"__name__", p.name, "route", p.route}, target...)...)
}

// remoteWriteSeries encodes the point as a series of remote write.
func (p fleetPoint) remoteWriteSeries(target []string) []byte {
	h := &dto.Histogram{
		SampleCount:  new(p.bins.total()),
		SampleSum:    &p.sum,
		PositiveSpan: []*dto.BucketSpan{{Offset: proto.Int32(1), Length: proto.Uint32(uint32(len(p.bins)))}},
	}
	var last int64
	for _, n := range p.bins {
		h.PositiveDelta, last = append(h.PositiveDelta, int64(n)-last), int64(n)
	}
	return writetest.Histogram(p.labels(target), p.at, h)
}

// staleMarker encodes the stale marker of the point's series.
func (p fleetPoint) staleMarker(target []string) []byte {
	return writetest.Sample(p.labels(target), p.at, math.Float64frombits(0x7ff0000000000002))
}

// fleetModel generates the requests of a fleet, and predicts the counts.
type fleetModel struct {
	t      *testing.T
	random *rand.Rand
	begin  time.Time

	senders [][]fleetRequest // each sender's requests in delivery order; senders run concurrently
	want    map[fleetMetric]uint64
	// wantAtMost holds the number of new values of each metric that cannot be counted in full.
	wantAtMost map[fleetMetric]uint64
}

func newFleetModel(t *testing.T, seed uint64) *fleetModel {
	return &fleetModel{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), begin: time.Now().Add(-40 * time.Minute),
		want: make(map[fleetMetric]uint64), wantAtMost: make(map[fleetMetric]uint64),
	}
}

func (m *fleetModel) addSenders() {
	for _, cumulative := range []bool{true, false} {
		kind := map[bool]string{true: "cumulative", false: "delta"}[cumulative]
		add := func(name string, s otlpSender) {
			s.name, s.cumulative = kind+"_"+name, cumulative
			s.resource = append(s.resource, "service.name", s.name)
			m.addOTLP(s)
		}
		add("instance", otlpSender{resource: []string{"host.name", "a", "service.instance.id", "1"}, restarts: true})
		add("host", otlpSender{resource: []string{"host.name", "b"}, restarts: true})
		add("old", otlpSender{resource: []string{"host.name", "c"}, age: 3 * time.Hour, restarts: true})
		add("enriched", otlpSender{resource: []string{"host.name", "d"}, addedAttributes: []string{"k8s.node.name", "n"}})
		add("enriched_old", otlpSender{resource: []string{"host.name", "e"}, addedAttributes: []string{"k8s.node.name", "n"}, age: time.Hour})
		add("enriched_instance", otlpSender{resource: []string{"host.name", "f", "service.instance.id", "2"}, addedAttributes: []string{"container.id", "c"}})
		add("late_instance", otlpSender{resource: []string{"host.name", "g"}, addedAttributes: []string{"service.instance.id", "3"}, addsInstance: true})
		for pod := range 3 { // the three pods share one start time
			add("pods", otlpSender{resource: []string{"host.name", "h", "k8s.pod.uid", fmt.Sprint(pod)}, addedAttributes: []string{"k8s.namespace.name", "shop"}})
		}
		m.addJobs(kind+"_jobs", cumulative)
	}
	m.addTarget("scraped_series_label", "zone")
	m.addTarget("scraped_target_label", "cluster")
}

// observe adds a few values, and returns their number.
func (m *fleetModel) observe(b *fleetBins) uint64 {
	n := 1 + m.random.Uint64N(5)
	b[m.random.IntN(len(b)-1)] += n // the last bin is reserved for addTarget
	return n
}

// deliveryOrder returns the indexes of n requests, of which some are delayed and some are
// repeated later.
func (m *fleetModel) deliveryOrder(n int) (order []int) {
	indexes := make([]int, n)
	for i := range indexes {
		indexes[i] = i
	}
	for i := range indexes {
		if m.random.IntN(4) == 0 {
			j := min(n-1, i+1+m.random.IntN(3))
			indexes[i], indexes[j] = indexes[j], indexes[i]
		}
		order = append(order, indexes[i])
		if m.random.IntN(5) == 0 {
			order = append(order, indexes[m.random.IntN(i+1)])
		}
	}
	return order
}

// otlpSender describes a process that exports once a minute. Its first value for the route "error"
// comes after more than ten minutes.
type otlpSender struct {
	name            string
	cumulative      bool
	resource        []string
	addedAttributes []string      // attributes that a Collector adds late and drops again
	addsInstance    bool          // the added attribute is service.instance.id
	age             time.Duration // age of the process when the test begins
	restarts        bool
}

// otlpExport is an export before it is encoded.
type otlpExport struct {
	enriched bool
	points   []fleetPoint
}

func (m *fleetModel) addOTLP(s otlpSender) {
	exports := m.simulateExports(s)
	model := cumulativeModel{streams: make(map[cumulativeKey]*cumulativeState), firstExportAt: make(map[bool]time.Time), want: m.want}
	var requests []fleetRequest
	for _, i := range m.deliveryOrder(len(exports)) {
		resource := s.resource
		if exports[i].enriched {
			resource = slices.Concat(resource, s.addedAttributes)
		}
		request := fleetExport(m.t, resource, s.cumulative, exports[i].points)
		if s.cumulative {
			request.mayConflict = model.receive(exports[i])
		}
		requests = append(requests, request)
	}
	m.senders = append(m.senders, requests)
}

// simulateExports simulates the process. It predicts the counts of a delta sender, which do not
// depend on the order of delivery.
func (m *fleetModel) simulateExports(s otlpSender) (exports []otlpExport) {
	const minutes = 20
	firstError, restart := 11+m.random.IntN(4), 16+m.random.IntN(3)
	addAt, dropAt := 1+m.random.IntN(12), 13+m.random.IntN(6)
	if s.addsInstance {
		// Each stream must first arrive without the ID, see "Limits" in
		// internal/telemetry/stream/DESIGN.md.
		addAt = 5 + addAt%5
		dropAt = min(dropAt, firstError)
	}
	start := m.begin.Add(-s.age)
	var bins [2]fleetBins // bins of the routes "ok" and "error"
	bins[0][0] = uint64(s.age / time.Minute)
	step := m.random.IntN(3)
	for n := range minutes {
		// a deployment or a Collector changes the bucket layout
		if s.restarts && n == restart || m.random.IntN(10) == 0 {
			step = m.random.IntN(4)
		}
		at := m.begin.Add(time.Duration(n+1) * time.Minute)
		if s.restarts && n == restart {
			start, bins = at.Add(-30*time.Second), [2]fleetBins{}
		}
		m.observe(&bins[0])
		if n == firstError || n > firstError && m.random.IntN(2) == 0 {
			m.observe(&bins[1])
		}
		e := otlpExport{enriched: s.addedAttributes != nil && n >= addAt && n < dropAt}
		for i, route := range []string{"ok", "error"} {
			if bins[i].total() > 0 {
				e.points = append(e.points, fleetPoint{fleetMetric{s.name, route}, start, at, bins[i], 0, step})
			}
		}
		exports = append(exports, e)
		if !s.cumulative {
			for _, p := range e.points {
				m.want[p.fleetMetric] += p.bins.total()
			}
			start, bins = at, [2]fleetBins{}
		}
	}
	return exports
}

// cumulativeModel predicts the counts of one cumulative process. The process counts as two senders:
// one with the added attributes, and one without.
type cumulativeModel struct {
	streams map[cumulativeKey]*cumulativeState
	// time of the first export of each sender that has a stream, keyed by otlpExport.enriched
	firstExportAt map[bool]time.Time
	want          map[fleetMetric]uint64
}

type cumulativeKey struct {
	route string
	start time.Time
}

type cumulativeState struct {
	enriched   bool
	total      uint64 // values that were ingested or are part of the baseline
	baselineAt time.Time
}

// receive reports whether the export has a point from before a baseline. Its values are dropped, so it is rejected.
func (c *cumulativeModel) receive(e otlpExport) (isLate bool) {
	if _, ok := c.firstExportAt[e.enriched]; !ok {
		c.firstExportAt[e.enriched] = e.points[0].at
	}
	for _, p := range e.points {
		key := cumulativeKey{p.route, p.start}
		s := c.streams[key]
		if s == nil {
			s = new(cumulativeState)
			c.streams[key] = s
			if young := p.at.Sub(p.start) <= stream.MaxStartAge; !young && !p.at.After(c.firstExportAt[e.enriched]) {
				s.total = p.bins.total() // the point is a baseline, so its values are not ingested
				s.baselineAt = p.at
			}
		}
		isLate = isLate || p.at.Before(s.baselineAt)
		total := max(s.total, p.bins.total())
		c.want[p.fleetMetric] += total - s.total
		s.total, s.enriched = total, e.enriched
	}
	for _, s := range c.streams {
		if s.enriched != e.enriched {
			return isLate
		}
	}
	delete(c.firstExportAt, !e.enriched) // a sender's record is deleted with its last stream
	return isLate
}

// addJobs adds short, overlapping jobs that have one resource and export once.
func (m *fleetModel) addJobs(name string, cumulative bool) {
	var jobs, requests []fleetRequest
	for n := range 12 {
		p := fleetPoint{fleetMetric: fleetMetric{name, "ok"}, start: m.begin.Add(time.Duration(n) * 20 * time.Second), explicitBucketWidth: n % 3}
		p.at = p.start.Add(time.Duration(m.random.IntN(60))*time.Second + 700*time.Millisecond)
		m.want[p.fleetMetric] += m.observe(&p.bins)
		jobs = append(jobs, fleetExport(m.t, []string{"host.name", "cron", "service.name", name}, cumulative, []fleetPoint{p}))
	}
	for _, i := range m.deliveryOrder(len(jobs)) {
		requests = append(requests, jobs[i])
	}
	m.senders = append(m.senders, requests)
}

// addTarget adds a target that two Prometheus replicas scrape every 15 s, until one replica dies.
// The target has three phases, which begin with the first scrape, a restart, and a relabelling that
// adds a label.
//
// Values that appear in no ingested scrape are lost at the end of a phase. To keep the counts
// exact, the target is idle for the last scrapes of a phase, and only repeated requests arrive in a
// later phase.
func (m *fleetModel) addTarget(name, addedLabel string) {
	const (
		first, restarted, relabelled = 0, 1, 2
		scrapes, idleScrapes         = 12, 3 // numbers of scrapes per phase
	)
	dying, diesAt := m.random.IntN(2), 1+m.random.IntN(3*scrapes)
	ok, failed := fleetPoint{fleetMetric: fleetMetric{name, "ok"}}, fleetPoint{fleetMetric: fleetMetric{name, "error"}}
	ok.bins[len(ok.bins)-1] = 500 // old values, in a bin whose decrease reveals the restart
	labels := []string{"job", "web", "instance", name}
	var requests []fleetRequest
	for phase := range 3 {
		var ended []fleetPoint
		oldLabels := labels
		switch phase {
		case restarted:
			ended = []fleetPoint{failed}
			ok.bins, failed.bins = fleetBins{}, fleetBins{}
		case relabelled:
			ended = []fleetPoint{ok, failed}
			labels = slices.Concat(labels, []string{addedLabel, "x"})
		}
		firstError := 1 + m.random.IntN(5)
		var sent []fleetRequest
		for n := range scrapes {
			if n < scrapes-idleScrapes {
				added := m.observe(&ok.bins)
				if n > 0 || phase == restarted { // otherwise the scrape is a baseline
					m.want[ok.fleetMetric] += added
				}
				if n == firstError && phase == first {
					failed.bins[len(failed.bins)-1]++
					m.want[failed.fleetMetric]++
				}
				if n == firstError || n > firstError && m.random.IntN(2) == 0 {
					m.want[failed.fleetMetric] += m.observe(&failed.bins)
				}
			}
			for replica := range 2 {
				if replica == dying && phase*scrapes+n >= diesAt {
					continue
				}
				at := m.begin.Add(time.Duration((phase*scrapes+n)*15+replica*7) * time.Second)
				from := []string{"prometheus_replica", fmt.Sprint(replica)}
				var series [][]byte
				for _, p := range ended {
					p.at = at
					series = append(series, p.staleMarker(slices.Concat(oldLabels, from)))
				}
				for _, p := range []fleetPoint{ok, failed} {
					p.at = at
					if p.bins.total() > 0 {
						series = append(series, p.remoteWriteSeries(slices.Concat(labels, from)))
					}
				}
				sent = append(sent, fleetRequest{remoteWrite: true, body: writetest.Compressed(series...)})
			}
			ended = nil
		}
		earlier := len(requests)
		requests = append(requests, sent[0]) // deliver the first scrape first, because it determines the baseline
		for _, i := range m.deliveryOrder(len(sent)) {
			requests = append(requests, sent[i])
			if earlier > 0 && m.random.IntN(8) == 0 {
				requests = append(requests, requests[m.random.IntN(earlier)])
			}
		}
	}
	m.senders = append(m.senders, requests)
}
