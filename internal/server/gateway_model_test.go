package server_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// shortTiers lose resolution within the four hours of a partitionModel, and node rows sooner than fleet rows.
// Without a tier of minutes, their cutoffs stand still between two queries.
var shortTiers = window.Tiers{
	{Width: window.TenSeconds, KeepNode: 3600, KeepFleet: 2 * 3600},
	{Width: window.TenMinutes, KeepNode: 3 * 3600, KeepFleet: 5 * 3600}, {Width: window.Hour, KeepNode: 5 * 3600, KeepFleet: 6 * 3600},
}

// partitionModel divides random values among some clusters, and gives all of them to one more.
type partitionModel struct {
	t      *testing.T
	random *rand.Rand
	now    int64

	parts        []*clustertest.Cluster
	whole        *clustertest.Cluster
	isUnequal    bool // only parts[0] has the precision and the retention of whole
	gateway, one *testClient

	nodes []string
}

func startPartitionModel(t *testing.T, seed uint64, isUnequal bool) *partitionModel {
	m := &partitionModel{t: t, random: rand.New(rand.NewPCG(seed, 0)), isUnequal: isUnequal}
	least := raftfsm.Options{Tiers: shortTiers, Precision: 7}
	other := least
	if isUnequal {
		least.Precision, other.Tiers = 5, nil
		for _, tier := range shortTiers {
			other.Tiers = append(other.Tiers, window.Tier{Width: tier.Width})
		}
	}
	m.whole = startCluster(t, 1, clustertest.Options{Raft: least})
	m.parts = []*clustertest.Cluster{startCluster(t, 1, clustertest.Options{Raft: least})}
	for range 1 + m.random.IntN(3) {
		m.parts = append(m.parts, startCluster(t, 1, clustertest.Options{Raft: other}))
	}
	m.gateway, m.one = dial(t, startGateway(t, nil, m.parts...).Addr()), dial(t, m.whole.Addr(0))
	m.now = time.Now().Unix()
	m.addValues()
	m.addScrapes()
	time.Sleep(30 * time.Second) // for flushes and totals
	m.correct()
	time.Sleep(30 * time.Second)
	return m
}

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// addValues gives each node its own life, labels and cluster. Some move, and some have coarse values.
func (m *partitionModel) addValues() {
	r, entries := m.random, make(map[*clustertest.Cluster][]*dmtv1.Entry)
	metrics := []string{"lat_ms", `lat_ms{route="a"}`, `lat_ms{route="b",zone="x"}`, `lat_ms{__res_unit="milliseconds",route="c"}`, `lat_ms{__res_unit="ms",route="c"}`, "rare"}
	add := func(home *clustertest.Cluster, metric, node string, start int64, width uint32, scale float64) {
		values := make([]int64, 1+r.IntN(20))
		for k := range values {
			values[k] = int64(1000 * scale * math.Exp(r.NormFloat64()))
		}
		for _, c := range []*clustertest.Cluster{home, m.whole} {
			settings, _ := c.Server(0).Node().Store().Cluster()
			entries[c] = append(entries[c], &dmtv1.Entry{
				Metric: metric, Node: node, Start: start, WidthS: width, Sketch: sketchOf(m.t, settings.Precision, values...),
			})
		}
	}
	for i := range 14 {
		node := fmt.Sprint("n", i)
		if i == 13 {
			node = "n[1]" // as a pattern, it would select n1
		}
		m.nodes = append(m.nodes, node)
		home, next := oneOf(r, m.parts...), oneOf(r, m.parts...)
		from, to := m.now-4*3600+r.Int64N(3600), m.now-oneOf(r, 0, 0, 0, r.Int64N(7200))
		movesAt, scale := oneOf(r, to, to, to-r.Int64N(7200)), 1+r.Float64()
		own := []string{metrics[r.IntN(3)], metrics[r.IntN(len(metrics))]}
		if i == 0 {
			home, movesAt = m.parts[0], to // correct removes its values
		}
		for at := from / 10 * 10; at < to; at += 10 * (1 + r.Int64N(14)) {
			if r.IntN(50) == 0 { // a cluster remembers only a few pauses of a series
				at = min(at+300, to/10*10)
			}
			for _, metric := range own {
				add(home, metric, node, at, 0, scale)
				if at >= movesAt && home != next { // without a pause, during which no cluster would know that the node is live
					add(next, metric, node, at, 0, scale)
				}
			}
			if at >= movesAt {
				home = next
			} else if r.IntN(400) == 0 {
				add(home, own[0], node, window.TenMinutes.Floor(at), uint32(window.TenMinutes), scale)
			}
		}
	}
	for c, list := range entries {
		res, err := c.Server(0).Ingest(m.t.Context(), ingestRequest(batchOf(1, 1, list...)))
		if err != nil || res.GetResults()[0].GetRefusedCount() > 0 {
			m.t.Fatalf("ingest: %v, %v", res, err)
		}
	}
}

// addScrapes adds 20 minutes of classic and native histograms, with idle times, gaps and targets that stop.
func (m *partitionModel) addScrapes() {
	r := m.random
	for i := range 6 {
		process, home, node := startDualProcess(m.t), oneOf(r, m.parts...), fmt.Sprint("t", i)
		gap, idle, end := int64(2000), int64(2000), int64(1200)
		switch i { // any sample of three targets shows the scrape interval
		case 0:
			gap, idle = 300+r.Int64N(600), 100+r.Int64N(1000)
		case 1:
			end -= oneOf[int64](r, 0, 45, 200)
		}
		for second := int64(0); second <= end; second += 15 {
			for k := 1 + r.IntN(9); k > 0 && (second < idle || second > idle+200); k-- {
				process.Observe(math.Exp(r.NormFloat64()))
			}
			if second > gap && second < gap+240 {
				continue
			}
			at := time.Unix(m.now-1200+second, 0)
			series := writetest.Classic("http", at, process.snapshot(), "instance", node, "job", "web", "route", fmt.Sprint("r", i%3))
			if i == 5 {
				series = [][]byte{writetest.Histogram(writetest.Labels("__name__", "http", "instance", node, "job", "native"), at, process.snapshot())}
			}
			for _, c := range []*clustertest.Cluster{home, m.whole} {
				if status, response := remoteWrite(m.t, c.Addr(0), writetest.Compressed(series...)); status != http.StatusNoContent {
					m.t.Fatalf("write = %d %q, want 204", status, response)
				}
			}
		}
	}
}

// correct deletes or quarantines a node in its own cluster. That costs resolution there, and in no other part.
func (m *partitionModel) correct() {
	from, kind := fmt.Sprint(m.now/3600*3600-2*3600), m.random.IntN(3)
	for _, c := range []*clustertest.Cluster{m.parts[0], m.whole} {
		var err error
		ctx, tracker := m.t.Context(), dial(m.t, c.Addr(0)).tracker()
		switch kind {
		case 0:
			_, err = tracker.Delete(ctx, &dmtv1.DeleteRequest{Metric: "lat_ms{*}", Nodes: []string{"n0"}, From: from, Align: "outward", AllowCoarsening: true})
		case 1:
			_, err = tracker.Quarantine(ctx, &dmtv1.QuarantineRequest{Metric: "lat_ms{*}", Nodes: []string{"n0"}, From: from, AllowCoarsening: true})
		}
		if err != nil {
			m.t.Fatal(err)
		}
	}
}

func (m *partitionModel) randomQuery() *dmtv1.QueryRequest {
	r := m.random
	q := &dmtv1.QueryRequest{
		Metric:    oneOf(r, "lat_ms{*}", "lat_ms{*}", "lat_ms{*}", "lat_ms", `lat_ms{route="c"}`, `lat_ms{route=~"a|b"}`, `lat_ms{zone!="x"}`, "rare", "http{*}", "none"),
		Quantiles: []float64{0.5, r.Float64()}, Align: oneOf(r, "", "", "", "", "", "", "", "strict"),
	}
	q.Quarantined = q.Align == "" && r.IntN(30) == 0 // of two faults, either may be reported
	from := m.now - r.Int64N(oneOf[int64](r, 900, 5*3600, 8*3600))
	if r.IntN(8) > 0 {
		unit := oneOf[int64](r, 1, 10, 60)
		q.From, q.To = fmt.Sprint(from/unit*unit), fmt.Sprint((from+60+r.Int64N(oneOf[int64](r, 300, 7200)))/unit*unit)
	}
	switch r.IntN(8) {
	case 0:
		q.Nodes = []string{oneOf(r, m.nodes...), oneOf(r, "n1*", "n[1]", "n[2-4]", "nobody")}
	case 1:
		q.Exclude = []string{oneOf(r, m.nodes...), oneOf(r, "n[1]", "nobody")}
	}
	switch r.IntN(6) {
	case 0:
		q.Step = oneOf(r, "10s", "1m", "7m", "1h")
	case 1:
		q.Step, q.Range = oneOf(r, "1m", "5m"), oneOf(r, "30s", "5m", "20m")
	}
	if r.IntN(4) == 0 {
		q.GroupBy = oneOf(r, []string{"route"}, []string{"zone", "unit"})
	}
	switch r.IntN(9) {
	case 0, 1:
		q.By = "node"
	case 2:
		q.Vote = "node"
	case 3:
		q.MaxShare = "15%"
	case 4:
		q.Stats, q.AtMost, q.Bins, q.Method = []string{"mean", "iqr"}, []string{"1000"}, 12, "nearest-rank"
	}
	return q
}

// sameOutcome compares two errors, and reports whether there are responses to compare.
func (m *partitionModel) sameOutcome(req proto.Message, got, want error) bool {
	m.t.Helper()
	a, b := rejectionOf(got), rejectionOf(want)
	if a.reason == window.ReasonNotAligned { // each end may lie inside a bucket of another cluster
		a.field = b.field
	}
	if a != b {
		m.t.Errorf("%v: the gateway returns %v, one cluster %v", req, got, want)
	}
	return got == nil && want == nil
}

func (m *partitionModel) wantEqual(req, got, want proto.Message) {
	m.t.Helper()
	if proto.Equal(got, want) {
		return
	}
	a, b := strings.Split(prototext.Format(got), "\n"), strings.Split(prototext.Format(want), "\n")
	i := 0
	for i < min(len(a), len(b)) && a[i] == b[i] {
		i++
	}
	around := func(lines []string) string { return strings.Join(lines[max(0, i-12):min(len(lines), i+8)], "\n") }
	m.t.Errorf("%v: the gateway returns\n%s\none cluster\n%s", req, around(a), around(b))
}

// acceptBound replaces a count that is marked as an upper bound by the true one, unless it is lower.
func acceptBound(isBound **bool, pairs ...*int32) {
	for i := 0; *isBound != nil && i < len(pairs); i += 2 {
		*pairs[i] = min(*pairs[i], *pairs[i+1])
	}
	*isBound = nil
}

func (m *partitionModel) checkQuery(q *dmtv1.QueryRequest) {
	ctx := m.t.Context()
	got, gotErr := m.gateway.tracker().Query(ctx, q)
	want, wantErr := m.one.tracker().Query(ctx, q)
	if !m.sameOutcome(q, gotErr, wantErr) {
		return
	}
	streamed, err := m.gateway.tracker().QueryStream(ctx, q)
	if err != nil {
		m.t.Fatal(err)
	}
	defer streamed.Close()
	joined := new(dmtv1.QueryResponse)
	for streamed.Receive() {
		proto.Merge(joined, streamed.Msg().GetHead())
		joined.Results = append(joined.Results, streamed.Msg().GetResults()...)
	}
	if m.sameOutcome(q, streamed.Err(), nil) {
		joined.AppliedIndex = got.AppliedIndex
		m.wantEqual(q, joined, got)
	}
	for i := range min(len(got.Results), len(want.Results)) {
		acceptBound(&got.Results[i].NodesUpperBound, &got.Results[i].Nodes, &want.Results[i].Nodes)
	}
	if a, b := got.Completeness, want.Completeness; a != nil && b != nil {
		acceptBound(&a.NodesUpperBound, &a.Reported, &b.Reported, &a.Expected, &b.Expected)
	}
	if notes := prototext.Format(got.GetWarnings()); m.isUnequal != (strings.Contains(notes, "precision 5 of c0") && strings.Contains(notes, "retention of c0")) {
		m.t.Errorf("%v: warnings %s, want notes on the settings: %v", q, notes, m.isUnequal)
	}
	if _, err := m.parts[0].Server(0).Query(ctx, q); connect.CodeOf(err) == connect.CodeNotFound {
		got.Quarantines = want.Quarantines // the rule is in a cluster without the metric
	}
	got.AppliedIndex, got.BucketsMerged, got.Warnings = want.AppliedIndex, want.BucketsMerged, want.Warnings
	m.wantEqual(q, got, want)
}

func (m *partitionModel) checkOutliers(q *dmtv1.QueryRequest) {
	req := &dmtv1.OutliersRequest{Metric: q.Metric, From: q.From, To: q.To, Nodes: q.Nodes, Exclude: q.Exclude, Align: q.Align}
	got, gotErr := m.gateway.tracker().Outliers(m.t.Context(), req)
	want, wantErr := m.one.tracker().Outliers(m.t.Context(), req)
	if m.sameOutcome(req, gotErr, wantErr) {
		got.AppliedIndex, got.BucketsMerged, got.Warnings = want.AppliedIndex, want.BucketsMerged, want.Warnings
		m.wantEqual(req, got, want)
	}
}

// checkExplain compares the certified figures. The causes may differ, because a gateway can also name a cluster.
func (m *partitionModel) checkExplain(q *dmtv1.QueryRequest) {
	req := &dmtv1.ExplainRequest{
		Metric: q.Metric, From: q.From, To: q.To, Quantile: &q.Quantiles[1], Nodes: q.Nodes, Exclude: q.Exclude, Vote: q.Vote, MaxShare: q.MaxShare,
	}
	got, gotErr := m.gateway.tracker().Explain(m.t.Context(), req)
	want, wantErr := m.one.tracker().Explain(m.t.Context(), req)
	if m.sameOutcome(req, gotErr, wantErr) {
		certified := func(r *dmtv1.ExplainResponse) proto.Message {
			return &dmtv1.ExplainResponse{Base: r.Base, Current: r.Current, All: r.All}
		}
		m.wantEqual(req, certified(got), certified(want))
	}
}

// checkExport compares the sketches byte for byte. A row may be narrower than with one cluster, where the coarse
// values of any node widen the rows of all.
func (m *partitionModel) checkExport(metric string) {
	req := &dmtv1.SketchesRequest{Metric: metric, MaxEncoding: 2}
	export := func(tracker dmtv1connect.TrackerClient) (all []*dmtv1.BucketSketch, _ error) {
		stream, err := tracker.Sketches(m.t.Context(), req)
		if err != nil {
			return nil, err
		}
		defer stream.Close()
		for stream.Receive() {
			all = append(all, stream.Msg().GetSketches()...)
		}
		return all, stream.Err()
	}
	got, gotErr := export(m.gateway.tracker())
	want, wantErr := export(m.one.tracker())
	for i := range min(len(got), len(want)) {
		got[i].WidthS = max(got[i].WidthS, want[i].WidthS)
	}
	if m.sameOutcome(req, gotErr, wantErr) {
		m.wantEqual(req, &dmtv1.SketchesResponse{Sketches: got}, &dmtv1.SketchesResponse{Sketches: want})
	}
}

// checkLists ignores the numbers of buckets, which depend on whether a value arrived after its bucket had expired.
func (m *partitionModel) checkLists(metric string) {
	ctx, req := m.t.Context(), &dmtv1.NodesRequest{Metric: metric}
	got, gotErr := m.gateway.tracker().Nodes(ctx, req)
	want, wantErr := m.one.tracker().Nodes(ctx, req)
	if m.sameOutcome(req, gotErr, wantErr) {
		for _, n := range slices.Concat(got.Nodes, want.Nodes) {
			n.Buckets = 0
		}
		m.wantEqual(req, &dmtv1.NodesResponse{Nodes: got.Nodes}, &dmtv1.NodesResponse{Nodes: want.Nodes})
	}
	list := &dmtv1.MetricsRequest{Selector: metric}
	gotList, gotErr := m.gateway.tracker().Metrics(ctx, list)
	wantList, wantErr := m.one.tracker().Metrics(ctx, list)
	if m.sameOutcome(list, gotErr, wantErr) {
		a, b := gotList.Metrics, wantList.Metrics
		for i := range min(len(a), len(b)) {
			acceptBound(&a[i].NodesUpperBound, &a[i].Nodes, &b[i].Nodes)
			a[i].Buckets = b[i].Buckets
		}
		m.wantEqual(list, &dmtv1.MetricsResponse{Metrics: a}, &dmtv1.MetricsResponse{Metrics: b})
	}
}

var modelExpressions = []string{
	`histogram_quantile(0.99, sum by (le) (rate(X_bucket[R])))`,
	`histogram_quantile(0.5, sum by (le, route) (rate(X_bucket{dmt_bound="upper"}[R])))`,
	`histogram_quantile(0.9, rate(X{instance=~"[nt][0-3].*"}[R]))`,
	`sum by (route) (increase(X_count[R]))`,
	`increase(X_count{route!="b",dmt_bound="lower"}[R])`,
	`sum(rate(X_sum[R])) / sum(rate(X_count[R]))`,
	`sum by (le) (increase(X_bucket[R]))`,
	`sum without (instance) (increase(X_bucket{le="1000"}[R]))`,
	`histogram_fraction(0, 900, sum(rate(X[R])))`,
	`histogram_quantile(0.5, sum by (g) (label_replace(rate(X[R]), "g", "low", "route", "a|b|r[01]")))`,
	`sum(rate(X[R]))`,
	`count(http_count)`,
}

// remarks matches the notes that only a gateway adds, and those that depend on a sample of the nodes.
var remarks = regexp.MustCompile(`^the clusters differ|^cluster c\d: |^http (lacks|may be)|so counts over \w+ ripple|^the newest values of lat_ms`)

func (m *partitionModel) checkPromQL(path string, form url.Values) {
	type response struct {
		Status, Error   string
		Data            json.RawMessage
		Warnings, Infos []string
	}
	call := func(c *testClient) (res response) {
		_, body := c.get("/api/v1/" + path + "?" + form.Encode())
		if err := json.Unmarshal([]byte(body), &res); err != nil {
			m.t.Fatalf("%s: %v", body, err)
		}
		res.Data = bytes.Replace(res.Data, []byte(`"dmt_cluster",`), nil, 1)
		res.Infos = append([]string{}, slices.DeleteFunc(res.Infos, remarks.MatchString)...)
		res.Warnings = append([]string{}, slices.DeleteFunc(res.Warnings, remarks.MatchString)...)
		for i, w := range res.Warnings { // the number of expected nodes may be a bound
			res.Warnings[i] = regexp.MustCompile(`of (at most )?\d+ nodes`).ReplaceAllString(w, "nodes")
		}
		return res
	}
	if got, want := call(m.gateway), call(m.one); !reflect.DeepEqual(got, want) {
		i := 0
		for i < min(len(got.Data), len(want.Data)) && got.Data[i] == want.Data[i] {
			i++
		}
		got.Data, want.Data = got.Data[max(0, i-50):min(len(got.Data), i+100)], want.Data[max(0, i-50):min(len(want.Data), i+100)]
		m.t.Errorf("%s %v: the gateway returns\n%s\none cluster\n%s", path, form, got, want)
	}
}

func (m *partitionModel) checkRandomPromQL() {
	r := m.random
	name, reach := "lat_ms", int64(5*3600)
	if r.IntN(2) == 0 {
		name, reach = "http", 1300
	}
	expression := strings.NewReplacer("X", name, "R", oneOf(r, "1m", "5m", "95s", "1h")).Replace(oneOf(r, modelExpressions...))
	start := m.now - r.Int64N(reach)
	end := min(m.now+20, start+r.Int64N(2*reach)) // the results of later times depend on the moment of the query
	form := url.Values{"query": {expression}, "start": {fmt.Sprint(start)}, "end": {fmt.Sprint(end)}, "step": {oneOf(r, "60", "97", "600")}}
	m.checkPromQL("query_range", form)
	m.checkPromQL("query", url.Values{"query": {expression}, "time": {fmt.Sprint(end)}})
	form = url.Values{"match[]": {name + oneOf(r, "", "_bucket", `_count{route=~"a|r1"}`)}, "start": {fmt.Sprint(start)}}
	m.checkPromQL(oneOf(r, "labels", "series", "label/route/values", "label/instance/values", "label/le/values", "metadata"), form)
}

func TestGateway_EqualsOneCluster(t *testing.T) {
	t.Parallel()
	rounds, queries := testenv.Rounds(2, 6), testenv.Rounds(18, 150)
	if testing.Short() {
		rounds, queries = 1, 30
	}
	for round := range uint64(rounds) {
		t.Run(fmt.Sprint("round=", round), func(t *testing.T) {
			t.Parallel()
			seed := testenv.Seed(t) + round
			inBubble(t, func(t *testing.T) {
				m := startPartitionModel(t, seed, round%2 == 1)
				for i := 0; i < queries && !t.Failed(); i++ {
					q := m.randomQuery()
					m.checkQuery(q)
					if i%3 == 0 {
						m.checkOutliers(q)
						m.checkExplain(q)
						m.checkRandomPromQL()
					}
				}
				for _, metric := range []string{"lat_ms{*}", `lat_ms{route="c"}`, "http{*}", "none"} {
					m.checkExport(metric)
					m.checkLists(metric)
				}
			})
		})
	}
}
