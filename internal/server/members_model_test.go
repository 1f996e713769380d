package server_test

import (
	"encoding/json"
	"fmt"
	"maps"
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
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// membersModel has three members with different restart histories, and a gateway in front of them. One member never
// stops, one is killed halfway, and one restarts after the last write.
type membersModel struct {
	partitionModel // for randomQuery

	cluster *clustertest.Cluster
	readers []*testClient // the members, and then the gateway
	added   []*dmtv1.Entry

	// nodeCutoff and fleetCutoff are the times before which the rows of lat_ms have expired.
	nodeCutoff, fleetCutoff int64
	expiredResults          int
}

func startMembersModel(t *testing.T, seed uint64, expiresByRule bool) *membersModel {
	m := &membersModel{partitionModel: partitionModel{t: t, random: rand.New(rand.NewPCG(seed, 1))}}
	tiers := window.Tiers{{Width: window.TenSeconds}, {Width: window.TenMinutes}, {Width: window.Hour}}
	m.cluster = startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{Tiers: tiers, Precision: 7}})
	m.now = time.Now().Unix()
	for i := range 3 {
		m.readers = append(m.readers, dial(t, m.cluster.Addr(i)))
	}
	m.readers = append(m.readers, dial(t, startGateway(t, nil, m.cluster).Addr()))
	order := m.random.Perm(3)

	m.addHistory()
	m.addScrapes(func() {
		m.cluster.Kill(order[0])
		m.cluster.Restart(order[0])
		m.cluster.WaitReady()
	})
	m.deleteOldValues()
	m.expire(expiresByRule)
	time.Sleep(40 * time.Second) // for flushes and totals

	m.cluster.Stop(order[1])
	m.cluster.Restart(order[1])
	m.cluster.WaitReady()
	m.cluster.WaitEqual()
	return m
}

// addHistory adds five hours of values. There are enough label sets for totals, and some of those merge values with
// and without a stated unit.
func (m *membersModel) addHistory() {
	r := m.random
	for i := range 14 {
		node := fmt.Sprint("n", i)
		m.nodes = append(m.nodes, node)

		for _, route := range []string{"a", "b", "c"} {
			metric := fmt.Sprintf(`lat_ms{%spod=%q,route=%q,zone="z%d"}`, oneOf(r, "", "", `__res_unit="ms",`), node, route, i%2)
			from := m.now - oneOf(r, 5*3600, 5*3600, r.Int64N(5*3600))
			to := m.now - oneOf(r, 0, 0, r.Int64N(4*3600))

			for at := from / 10 * 10; at < to; at += 10 * (1 + r.Int64N(40)) {
				value := int64(1000 * math.Exp(r.NormFloat64()))
				m.added = append(m.added, &dmtv1.Entry{Metric: metric, Node: node, Start: at, Sketch: sketchOf(m.t, 7, value)})
			}
		}
	}

	res, err := m.readers[0].tracker().Ingest(m.t.Context(), ingestRequest(batchOf(1, 1, m.added...)))
	if err != nil || res.GetResults()[0].GetRefusedCount() > 0 {
		m.t.Fatalf("ingest: %v, %v", res, err)
	}
}

// addScrapes adds 20 minutes of targets with different intervals.
func (m *membersModel) addScrapes(halfway func()) {
	intervals := []int64{15, 60, 120, oneOf[int64](m.random, 30, 90, 180)}
	var processes []scrapedProcess
	for range intervals {
		processes = append(processes, startDualProcess(m.t))
	}

	for second := int64(0); second <= 1200; second += 15 {
		if second == 600 {
			halfway()
		}

		for i, p := range processes {
			for range 1 + m.random.IntN(9) {
				p.Observe(math.Exp(m.random.NormFloat64()))
			}
			if second%intervals[i] != 0 {
				continue
			}

			at := time.Unix(m.now-1200+second, 0)
			series := writetest.Classic("http", at, p.snapshot(), "instance", fmt.Sprint("t", i), "job", "web", "route", fmt.Sprint("r", i))
			if status, response := remoteWrite(m.t, m.cluster.Addr(m.cluster.Leader()), writetest.Compressed(series...)); status != http.StatusNoContent {
				m.t.Fatalf("write = %d %q, want 204", status, response)
			}
		}
	}
}

// deleteOldValues leaves a node with recent values only. A member that has not restarted still remembers the others.
func (m *membersModel) deleteOldValues() {
	to := window.Hour.Floor(m.now) - 3600
	req := &dmtv1.DeleteRequest{Metric: "lat_ms{*}", Nodes: []string{"n0"}, To: fmt.Sprint(to), AllowCoarsening: true}
	if _, err := m.readers[0].tracker().Delete(m.t.Context(), req); err != nil {
		m.t.Fatal(err)
	}
	m.added = slices.DeleteFunc(m.added, func(e *dmtv1.Entry) bool { return e.Node == "n0" && e.Start < to })
}

func (m *membersModel) expire(byRule bool) {
	ctx, tracker := m.t.Context(), m.readers[0].tracker()
	m.fleetCutoff = window.Hour.Floor(m.now - 3*3600)

	var err error
	if byRule {
		m.nodeCutoff = m.fleetCutoff
		rule := &dmtv1.RetentionRule{Pattern: "lat_ms", MaxAge: "3h"}
		_, err = tracker.SetRetentionRule(ctx, &dmtv1.SetRetentionRuleRequest{Rule: rule})
	} else {
		m.nodeCutoff = m.fleetCutoff + 3600
		var tiers window.Tiers
		for _, width := range []window.Width{window.TenSeconds, window.TenMinutes, window.Hour} {
			tiers = append(tiers, window.Tier{Width: width, KeepNode: 2 * 3600, KeepFleet: 3 * 3600})
		}
		err = m.cluster.Server(m.cluster.Leader()).Node().SetRetention(ctx, tiers)
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

// wantSame makes a request to each reader, and returns the response of the first. It is nil after an error.
func wantSame[R proto.Message](m *membersModel, req proto.Message, read func(*testClient) (R, error)) (first R) {
	m.t.Helper()
	var firstErr error
	for i, reader := range m.readers {
		res, err := read(reader)
		if err == nil {
			for _, name := range []string{"applied_index", "buckets_merged"} {
				if field := res.ProtoReflect().Descriptor().Fields().ByTextName(name); field != nil {
					res.ProtoReflect().Clear(field)
				}
			}

			// The warning on an unknown label lists the others, and a gateway has one more.
			if answer, ok := any(res).(*dmtv1.QueryResponse); ok {
				for _, w := range answer.GetWarnings().GetValues() {
					text := strings.Replace(w.GetStringValue(), "the labels dmt_cluster, ", "the labels ", 1)
					w.Kind = &structpb.Value_StringValue{StringValue: text}
				}
			}
		}

		if i == 0 {
			first, firstErr = res, err
		} else if m.sameOutcome(req, err, firstErr) {
			m.wantEqual(req, res, first)
		}
		if m.t.Failed() {
			m.t.Fatalf("reader %d differs from reader 0; reader 3 is the gateway", i)
		}
	}
	return first
}

// joinStream merges the messages of a stream.
func joinStream[T any, M interface {
	*T
	proto.Message
}](stream *connect.ServerStreamForClient[T], err error) (M, error) {
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	all := M(new(T))
	for stream.Receive() {
		proto.Merge(all, M(stream.Msg()))
	}
	return all, stream.Err()
}

func bodyOf[T any](res *T, err error) (*T, error) { return messageOf(res, err), err }

func (m *membersModel) checkQuery(q *dmtv1.QueryRequest) {
	ctx := m.t.Context()
	res := wantSame(m, q, func(c *testClient) (*dmtv1.QueryResponse, error) {
		return bodyOf(c.tracker().Query(ctx, q))
	})
	streamed := wantSame(m, q, func(c *testClient) (*dmtv1.QueryResponse, error) {
		all, err := joinStream(c.tracker().QueryStream(ctx, q))
		if err != nil {
			return nil, err
		}
		all.Head.Results = all.Results
		return all.Head, nil
	})
	if res == nil {
		return
	}

	m.wantEqual(q, streamed, res)
	m.wantWarning(q, res.ExpiredBefore != nil, res.Warnings)
	if q.Metric == "lat_ms{*}" && len(q.Exclude) == 0 && !q.Quarantined && q.Range == "" {
		m.checkAgainstValues(q, res)
	}
}

func (m *membersModel) wantWarning(req proto.Message, hasExpired bool, warnings proto.Message) {
	m.t.Helper()
	if text := prototext.Format(warnings); strings.Contains(text, "beyond the retention") != hasExpired {
		m.t.Errorf("%v: warnings %s, want one on expiry: %v", req, text, hasExpired)
	}
}

// checkAgainstValues compares the units and the expiry of a result of lat_ms{*} with the values that were added.
func (m *membersModel) checkAgainstValues(q *dmtv1.QueryRequest, res *dmtv1.QueryResponse) {
	nodes, err := window.CompileNodes(q.Nodes)
	if err != nil {
		m.t.Fatal(err)
	}
	cutoff := m.fleetCutoff
	if q.By != "" || q.Vote != "" || q.MaxShare != "" || len(q.Nodes) > 0 {
		cutoff = m.nodeCutoff
	}
	asked := window.Span{From: res.GetAskedFrom().GetSeconds(), To: res.GetAskedTo().GetSeconds()}
	covered := window.Span{From: res.GetFrom().GetSeconds(), To: res.GetTo().GetSeconds()}

	hasLostValues, hasOldValues := false, false
	unitsByGroup := make(map[string]map[string]bool)
	for _, e := range m.added {
		if !nodes.Match(e.Node) {
			continue
		}
		hasOldValues = hasOldValues || e.Start < cutoff
		hasLostValues = hasLostValues || e.Start < cutoff && q.From != "" && asked.Contains(e.Start)

		if covered.From <= e.Start && e.Start < covered.To {
			key := fmt.Sprint(window.Metric(e.Metric).Group(q.GroupBy))
			if unitsByGroup[key] == nil {
				unitsByGroup[key] = make(map[string]bool)
			}
			unitsByGroup[key][window.Metric(e.Metric).Unit()] = true
		}
	}

	mayHaveLostValues := hasOldValues && q.From != "" && asked.From < cutoff
	switch got := res.GetExpiredBefore(); {
	case got == nil && hasLostValues, got != nil && (got.GetSeconds() != cutoff || !mayHaveLostValues):
		m.t.Errorf("%v: expired_before = %v with the cutoff %d; values were lost: %v", q, got, cutoff, hasLostValues)
	case got != nil:
		m.expiredResults++
	}

	for _, r := range res.Results {
		var labels []window.Label
		for _, name := range q.GroupBy {
			labels = append(labels, window.Label{Name: name, Value: r.GetLabels().GetFields()[name].GetStringValue()})
		}
		if want := slices.Sorted(maps.Keys(unitsByGroup[fmt.Sprint(labels)])); !slices.Equal(api.StringsFromProto(r.Units), want) {
			m.t.Fatalf("%v: the units of %v are %q, want %q", q, labels, r.Units, want)
		}
	}
}

func (m *membersModel) checkOtherReads(q *dmtv1.QueryRequest) {
	ctx := m.t.Context()
	outliers := &dmtv1.OutliersRequest{Metric: q.Metric, From: q.From, To: q.To, Nodes: q.Nodes, Exclude: q.Exclude}
	ranked := wantSame(m, outliers, func(c *testClient) (*dmtv1.OutliersResponse, error) {
		return bodyOf(c.tracker().Outliers(ctx, outliers))
	})
	hasExpired := ranked.GetExpiredBefore() != nil
	m.wantWarning(outliers, hasExpired, ranked.GetWarnings())

	// The next two read the same rows as Outliers.
	export := &dmtv1.SketchesRequest{Metric: q.Metric, From: q.From, To: q.To, Nodes: q.Nodes, Exclude: q.Exclude, MaxEncoding: 2}
	exported := wantSame(m, export, func(c *testClient) (*dmtv1.SketchesResponse, error) {
		return joinStream(c.tracker().Sketches(ctx, export))
	})
	m.wantWarning(export, hasExpired, exported.GetWarnings())

	explain := &dmtv1.ExplainRequest{Metric: q.Metric, From: q.From, To: q.To, Nodes: q.Nodes, Exclude: q.Exclude}
	explained := wantSame(m, explain, func(c *testClient) (*dmtv1.ExplainResponse, error) {
		return bodyOf(c.tracker().Explain(ctx, explain))
	})
	if explained != nil {
		if got := explained.GetCurrent().GetExpiredBefore(); !proto.Equal(got, ranked.GetExpiredBefore()) {
			m.t.Errorf("%v: expired_before = %v, want %v as for outliers", explain, got, ranked.GetExpiredBefore())
		}
		m.wantWarning(explain, hasExpired || explained.GetBase().GetExpiredBefore() != nil, explained.GetWarnings())
	}

	nodes := &dmtv1.NodesRequest{Metric: q.Metric}
	wantSame(m, nodes, func(c *testClient) (*dmtv1.NodesResponse, error) {
		return bodyOf(c.tracker().Nodes(ctx, nodes))
	})

	if q.From == "" {
		return
	}
	changes := &dmtv1.ChangesRequest{From: q.From, To: q.To}
	wantSame(m, changes, func(c *testClient) (*dmtv1.ChangesResponse, error) {
		return bodyOf(c.tracker().Changes(ctx, changes))
	})
	m.checkPage(url.Values{"metric": {q.Metric}, "from": {q.From}, "to": {q.To}})
}

var pageProblem = regexp.MustCompile(`<p class="bad">[^<]*`)

// checkPage compares the warnings of the metric page.
func (m *membersModel) checkPage(form url.Values) {
	q := &dmtv1.QueryRequest{Metric: form.Get("metric"), From: form.Get("from"), To: form.Get("to")}
	res := messageOf(m.readers[0].tracker().Query(m.t.Context(), q))

	var want []string
	for i, reader := range m.readers {
		_, body := reader.get("/metric?" + form.Encode())
		got := pageProblem.FindAllString(body, -1)
		if i == 0 {
			want = got
		}
		if !slices.Equal(got, want) || strings.Contains(body, "beyond the retention") != (res.GetExpiredBefore() != nil) {
			m.t.Fatalf("page %v: reader %d warns %q, reader 0 %q; expired_before = %v", form, i, got, want, res.GetExpiredBefore())
		}
	}
}

func (m *membersModel) checkRandomPromQL() {
	r := m.random
	name, reach := "lat_ms", int64(5*3600)
	if r.IntN(3) > 0 {
		name, reach = "http", 1300
	}
	expression := oneOf(r, modelExpressions...)
	if r.IntN(2) == 0 {
		expression = fmt.Sprintf(`sum(rate(X_count{instance="t%d"}[R]))`, r.IntN(4))
		name = "http"
	}
	expression = strings.NewReplacer("X", name, "R", oneOf(r, "1m", "5m", "95s", "10m", "1h")).Replace(expression)

	// The end of the newest windows depends on the points that a member has seen arrive.
	end := m.now - 300 - r.Int64N(reach/2)
	form := url.Values{"query": {expression}, "start": {fmt.Sprint(end - r.Int64N(reach))}, "end": {fmt.Sprint(end)}, "step": {oneOf(r, "60", "97")}}
	m.checkPromQL("query_range", form)
	m.checkPromQL("query", url.Values{"query": {expression}, "time": {fmt.Sprint(end)}})
}

func (m *membersModel) checkPromQL(path string, form url.Values) {
	type response struct {
		Status, Error   string
		Data            json.RawMessage
		Warnings, Infos []string
	}

	var want response
	for i, reader := range m.readers {
		var got response
		_, body := reader.get("/api/v1/" + path + "?" + form.Encode())
		if err := json.Unmarshal([]byte(body), &got); err != nil {
			m.t.Fatalf("%s: %v", body, err)
		}

		if i == 0 {
			want = got
		}
		if !reflect.DeepEqual(got, want) {
			m.t.Fatalf("%s %v: reader %d returns\n%.3000s\nreader 0\n%.3000s", path, form, i, got, want)
		}
	}
}

func TestReads_AreEqualOnAllMembersAndThroughAGateway(t *testing.T) {
	t.Parallel()
	for round := range uint64(testenv.Rounds(2, 6)) {
		t.Run(fmt.Sprint("round=", round), func(t *testing.T) {
			t.Parallel()
			seed := testenv.Seed(t) + round
			inBubble(t, func(t *testing.T) {
				m := startMembersModel(t, seed, round%2 == 0)
				m.checkQuery(&dmtv1.QueryRequest{Metric: "lat_ms{*}", From: fmt.Sprint(m.now - 6*3600), To: fmt.Sprint(m.now)})
				m.checkQuery(&dmtv1.QueryRequest{Metric: "lat_ms{*}", Nodes: []string{"n0"}, From: fmt.Sprint(m.now - 6*3600), To: fmt.Sprint(m.now)})
				if m.expiredResults != 1 {
					t.Errorf("%d of the first two results have expired, want only that of all nodes", m.expiredResults)
				}

				for i := 0; i < testenv.Rounds(10, 120) && !t.Failed(); i++ {
					q := m.randomQuery()
					if !strings.HasPrefix(q.Metric, "lat_ms") && len(q.GroupBy) > 1 {
						q.GroupBy = nil // the warning on an unknown label lists the others, and a gateway has one more
					}
					if to, _ := timetext.Parse(q.To, time.Now()); q.To != "" && to > m.now {
						q.To = fmt.Sprint(m.now)
					}

					m.checkQuery(q)
					m.checkRandomPromQL()
					if i%3 == 0 {
						m.checkOtherReads(q)
					}
				}
			})
		})
	}
}
