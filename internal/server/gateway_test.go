package server_test

import (
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/value"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
	"google.golang.org/protobuf/types/known/structpb"
)

// startGateway starts a gateway in a bubble. Its clusters are called c0, c1 and so on, and it writes to the first.
func startGateway(t *testing.T, configure func(*server.GatewayOptions), clusters ...*clustertest.Cluster) *server.Gateway {
	t.Helper()
	o := server.GatewayOptions{WriteTo: "c0"}
	for i, c := range clusters {
		o.Clusters = append(o.Clusters, server.GatewayCluster{Name: fmt.Sprint("c", i), Addresses: c.Addrs()})
	}
	var err error
	if o.Listener, err = memnet.Shared.Listen("127.0.0.1:0"); err != nil {
		t.Fatal(err)
	}
	o.Dial = memnet.Shared.Dial
	if configure != nil {
		configure(&o)
	}
	g, err := server.StartGateway(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := g.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return g
}

// withCluster adds a cluster to the settings of a gateway.
func withCluster(name string, addresses ...string) func(*server.GatewayOptions) {
	return func(o *server.GatewayOptions) {
		o.Clusters = append(o.Clusters, server.GatewayCluster{Name: name, Addresses: addresses})
	}
}

// startTwoClusters gives the first cluster one recent value of lat, and the second two.
func startTwoClusters(t *testing.T) (a, b *clustertest.Cluster) {
	a, b = startCluster(t, 1), startCluster(t, 1)
	addAt(t, a, "lat", "web-1", time.Now().Unix()-60, 10)
	addAt(t, b, "lat", "web-2", time.Now().Unix()-60, 20, 30)
	return a, b
}

// serveInBubble returns the address of a server with the given handler.
func serveInBubble(t *testing.T, h http.HandlerFunc) string {
	l, err := memnet.Shared.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: h, Protocols: new(http.Protocols)}
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetUnencryptedHTTP2(true)
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return l.Addr().String()
}

func proxyTo(t *testing.T, address string) http.HandlerFunc {
	return (&httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: address}) },
		Transport: dial(t, address).httpClient.Transport,
	}).ServeHTTP
}

func countOf(t *testing.T, address string, q *dmtv1.QueryRequest) (uint64, error) {
	res, err := newAuthClient(t, address, nil).tracker().Query(t.Context(), q)
	if err != nil {
		return 0, err
	}
	return res.GetResults()[0].GetCount(), nil
}

func wantCount(t *testing.T, address, metric string, want uint64) {
	t.Helper()
	if got, err := countOf(t, address, &dmtv1.QueryRequest{Metric: metric}); got != want || err != nil {
		t.Errorf("count of %s = %d, %v, want %d", metric, got, err, want)
	}
}

func wantReason(t *testing.T, err error, reason, text string) {
	t.Helper()
	if rejectionOf(err).reason != reason || !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("error = %v with the reason %q, want %q and %q", err, rejectionOf(err).reason, text, reason)
	}
}

func wantPage(t *testing.T, c *testClient, path string, status int, texts ...string) {
	t.Helper()
	got, body := c.get(path)
	for _, text := range texts {
		if got != status || !strings.Contains(body, text) {
			t.Errorf("%s = %d %.2000s, want %d and %q", path, got, body, status, text)
		}
	}
}

func instantQuery(expression string) string {
	return "/api/v1/query?query=" + url.QueryEscape(expression)
}

func TestGateway_NamesAMissingCluster(t *testing.T) {
	t.Parallel()
	f := func(name, reason, text string, start func(*testing.T) string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inBubble(t, func(t *testing.T) {
				a, b := startTwoClusters(t)
				c := dial(t, startGateway(t, withCluster("far", start(t)), a, b).Addr())
				ctx, began := t.Context(), time.Now()
				_, err := countOf(t, c.address, &dmtv1.QueryRequest{Metric: "lat"})
				wantReason(t, err, reason, text)
				if time.Since(began) > server.DefaultClusterTimeout+time.Second {
					t.Errorf("the query failed after %v", time.Since(began))
				}
				wantCount(t, c.address, `lat{dmt_cluster!="far"}`, 3)

				partial := new(true)
				wantMissing := func(res interface{ GetMissingClusters() *structpb.ListValue }) {
					t.Helper()
					if got := api.StringsFromProto(res.GetMissingClusters()); !slices.Equal(got, []string{"far"}) {
						t.Errorf("%T names the missing clusters %q, want far", res, got)
					}
				}
				res, err := c.tracker().Query(ctx, &dmtv1.QueryRequest{Metric: "lat", Partial: partial})
				if err != nil || res.GetResults()[0].GetCount() != 3 {
					t.Fatalf("partial query = %v, %v, want 3 values", res, err)
				}
				wantMissing(res)
				wantMissing(messageOf(c.tracker().Query(ctx, &dmtv1.QueryRequest{Metric: "only_far", Partial: partial})))
				wantMissing(messageOf(c.tracker().Outliers(ctx, &dmtv1.OutliersRequest{Metric: "lat", Partial: partial})))
				for _, metric := range []string{"lat", "only_far"} {
					explain := &dmtv1.ExplainRequest{Metric: metric, Last: "1h", Partial: partial}
					wantMissing(messageOf(c.tracker().Explain(ctx, explain)))
				}
				wantMissing(messageOf(c.tracker().Metrics(ctx, &dmtv1.MetricsRequest{Partial: partial})))
				wantMissing(messageOf(c.tracker().Nodes(ctx, &dmtv1.NodesRequest{Metric: "lat", Partial: partial})))
				nodes, err := c.tracker().NodesStream(ctx, &dmtv1.NodesRequest{Metric: "only_far", Partial: partial})
				if err != nil || !nodes.Receive() || nodes.Msg().GetAppliedIndex() == 0 {
					t.Fatalf("the list of no nodes has no final message: %v", err)
				}
				wantMissing(nodes.Msg())
				nodes.Close()

				export, err := c.tracker().Sketches(ctx, &dmtv1.SketchesRequest{Metric: "lat"})
				if err != nil || export.Receive() {
					t.Fatalf("the export has begun, or failed with %v", err)
				}
				wantReason(t, export.Err(), reason, text)
				export.Close()

				const warning = "partial result: it lacks the values of these unavailable clusters: far"
				for _, path := range []string{instantQuery("sum(increase(lat_count[5m]))"), "/api/v1/labels?", "/api/v1/series?match[]=lat"} {
					if status, body := c.get(path); status == http.StatusOK || !strings.Contains(body, text) {
						t.Errorf("%s = %d %s, want %q", path, status, body, text)
					}
					wantPage(t, c, path+"&partial=true", http.StatusOK, warning)
				}
				wantPage(t, c, instantQuery(`sum(increase(lat_count{dmt_cluster=~"c."}[5m]))`), http.StatusOK, `"3"]}]}}`)
				const near = `near=sum(increase(lat_count{dmt_cluster=~"c."}[5m]))`
				wantPage(t, c, probePath(near), http.StatusOK, "\nnear 3\n")
				wantPage(t, c, probePath(near)+"&partial=true", http.StatusBadRequest, "is not a parameter")
				for _, path := range []string{"/metric?metric=lat", "/plot.svg?metric=lat", probePath(near, "all=increase(lat_count[5m])")} {
					if status, body := c.get(path); status == http.StatusOK || !strings.Contains(body, text) {
						t.Errorf("%s = %d %s, want %q", path, status, body, text)
					}
				}
				wantPage(t, c, "/metric?metric=lat&partial=true", http.StatusOK, "these unavailable clusters: far.")
				wantPage(t, c, "/plot.svg?metric=lat&partial=true", http.StatusOK, "without far")
				wantPage(t, c, "/", http.StatusOK, "these unavailable clusters: far.")
				wantPage(t, c, "/changes", http.StatusOK, "these unavailable clusters: far.")
				wantPage(t, c, "/cluster", http.StatusOK, `<td>far</td><td class="bad">`)
				wantPage(t, c, "/readyz", http.StatusOK, "")
			})
		})
	}
	f("stopped", api.ReasonClusterUnavailable, "cluster far is unavailable", func(t *testing.T) string {
		c := startCluster(t, 1)
		c.Kill(0)
		return c.Addr(0)
	})
	f("hanging", api.ReasonClusterUnavailable, "did not respond within", func(t *testing.T) string {
		return serveInBubble(t, func(_ http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		})
	})
	f("outdated", api.ReasonClusterOutdated, "cluster far is outdated", func(t *testing.T) string { return serveInBubble(t, http.NotFound) })
}

// messageOf returns nil after an error.
func messageOf[T any](res *T, err error) *T {
	if err != nil {
		return nil
	}
	return res
}

func TestGateway_RejectsClustersThatCannotBeMerged(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		f := func(reason, text string, addresses ...string) {
			t.Helper()
			g := startGateway(t, withCluster("other", addresses...), a)
			_, err := countOf(t, g.Addr(), &dmtv1.QueryRequest{Metric: "lat", Partial: new(true)})
			wantReason(t, err, reason, text)
			status := messageOf(dial(t, g.Addr()).tracker().Status(t.Context(), new(dmtv1.StatusRequest)))
			if !slices.Equal(status.GetAlarms(), []string{reason}) {
				t.Errorf("alarms = %q, want %s", status.GetAlarms(), reason)
			}
		}
		f(api.ReasonClusterDuplicate, "it is the cluster c0", serveInBubble(t, proxyTo(t, a.Addr(0))))
		f(api.ReasonClusterIncompatible, "its addresses lead to different clusters", b.Addr(0), startCluster(t, 1).Addr(0))
		f(api.ReasonClusterIncompatible, "this is a gateway", startGateway(t, nil, b).Addr())
		hours := raftfsm.Options{Tiers: window.Tiers{{Width: window.Hour}}}
		f(api.ReasonClusterIncompatible, "other bucket widths", startCluster(t, 1, clustertest.Options{Raft: hours}).Addr(0))
	})
}

func TestGateway_ReadsWhatWasAcknowledgedWhileMembersFail(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		g := startGateway(t, nil, startCluster(t, 1), c)
		total := uint64(0)
		for round := range 6 {
			victim := round % 3
			if round < 3 {
				c.Kill(victim)
			} else {
				c.Partition(victim)
			}
			time.Sleep(5 * time.Second)
			req := &dmtv1.AddValuesRequest{Metric: "lat", Node: "web-1", Values: []int64{1}}
			if _, err := c.Server((victim+1)%3).AddValues(t.Context(), req); err != nil {
				t.Fatal(err)
			}
			total++
			wantCount(t, g.Addr(), "lat", total)
			c.Heal()
			if round < 3 {
				c.Restart(victim)
			}
			wantCount(t, g.Addr(), "lat", total)
			c.WaitEqual()
		}
	})
}

func TestGateway_RepeatsAReadOnAClosedConnection(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		var used sync.Map
		proxy := proxyTo(t, b.Addr(0))
		g := startGateway(t, withCluster("c1", serveInBubble(t, func(w http.ResponseWriter, r *http.Request) {
			if _, isReused := used.LoadOrStore(r.RemoteAddr, true); isReused {
				panic(http.ErrAbortHandler)
			}
			proxy(w, r)
		})), a)
		for range 3 {
			wantCount(t, g.Addr(), "lat", 3)
		}
	})
}

func TestGateway_ClusterLabel(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		excluded := serveInBubble(t, func(_ http.ResponseWriter, r *http.Request) { t.Errorf("the excluded cluster received %s", r.URL) })
		c := dial(t, startGateway(t, withCluster("far", excluded), a, b).Addr())
		wantCount(t, c.address, `lat{dmt_cluster="c1"}`, 2)
		q := &dmtv1.QueryRequest{Metric: `lat{dmt_cluster=~"c.*"}`, GroupBy: []string{api.ClusterLabel}}
		var got []string
		for _, r := range messageOf(c.tracker().Query(t.Context(), q)).GetResults() {
			got = append(got, fmt.Sprint(r.GetLabels().AsMap()[api.ClusterLabel], "=", r.GetCount()))
		}
		if !slices.Equal(got, []string{"c0=1", "c1=2"}) {
			t.Errorf("groups = %q, want c0=1 and c1=2", got)
		}
		_, err := countOf(t, c.address, &dmtv1.QueryRequest{Metric: `lat{dmt_cluster="c9"}`})
		wantReason(t, err, window.ReasonUnknown, "none of the clusters c0, c1, far")
		wantPage(t, c, instantQuery(`sum by (dmt_cluster) (increase(lat_count{dmt_cluster!="far"}[5m])) == 2`), http.StatusOK,
			`"result":[{"metric":{"dmt_cluster":"c1"},"value":`)
		wantPage(t, c, "/api/v1/label/dmt_cluster/values?match[]="+url.QueryEscape(`lat{dmt_cluster!="far"}`), http.StatusOK, `["c0","c1"]`)
		wantPage(t, c, "/api/v1/series?match[]="+url.QueryEscape(`lat{dmt_cluster!="far"}`), http.StatusOK, `"dmt_cluster":"c1"`)
		wantPage(t, c, "/metric?metric="+url.QueryEscape(`lat{dmt_cluster="c1",*}`), http.StatusOK,
			`">c0</a>`, `aria-current="true">c1</a>`, `">far</a>`)
		const count = `increase(lat_count{dmt_cluster="c1"}[5m])`
		wantPage(t, c, instantQuery("sum by (instance) ("+count+") * on (instance) group_left (dmt_cluster) "+count), http.StatusOK, `"dmt_cluster":"c1"`)
		addAt(t, b, `lat{dmt_cluster="z"}`, "web-2", time.Now().Unix()-60, 1)
		wantPage(t, c, instantQuery(count), http.StatusOK, "cluster c1: lat has a stored label dmt_cluster")
	})
}

func TestGateway_WatchSeesEveryCluster(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		tracker := newAuthClient(t, startGateway(t, nil, a, b).Addr(), nil).tracker()
		watch, err := tracker.Watch(ctx, &dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: "lat"}})
		if err != nil {
			t.Fatal(err)
		}
		defer watch.Close()
		index := uint64(0)
		for i, c := range []*clustertest.Cluster{b, a, b} {
			for watch.Receive() && watch.Msg().GetAnswer() == nil { // a keep-alive
			}
			answer := watch.Msg().GetAnswer()
			if watch.Err() != nil || answer.GetResults()[0].GetCount() != uint64(3+i) || answer.GetAppliedIndex() <= index {
				t.Fatalf("result %d = %v, %v, want %d values and an index above %d", i, answer, watch.Err(), 3+i, index)
			}
			index = answer.GetAppliedIndex()
			addAt(t, c, "lat", "web-3", time.Now().Unix(), 1)
		}
		b.Kill(0)
		for watch.Receive() {
			if answer := watch.Msg().GetAnswer(); answer != nil && answer.GetResults()[0].GetCount() < 5 {
				t.Errorf("the watch sent the partial result %v", answer)
			}
		}
		wantReason(t, watch.Err(), api.ReasonClusterUnavailable, "cluster c1")
	})
}

// distantConn delays its reads. Each byte arrives a fixed time after it was sent, as on a long line.
type distantConn struct {
	net.Conn
	arrived *io.PipeReader
}

func (c distantConn) Read(p []byte) (int, error) { return c.arrived.Read(p) }

func (c distantConn) Close() error {
	c.arrived.Close()
	return c.Conn.Close()
}

func dialWithDelay(ctx context.Context, address string, delay time.Duration) (net.Conn, error) {
	conn, err := memnet.Shared.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	type packet struct {
		data []byte
		due  time.Time
	}
	packets := make(chan packet, 1<<10)
	r, w := io.Pipe()
	go func() {
		defer close(packets)
		for buf := make([]byte, 1<<16); ; {
			n, err := conn.Read(buf)
			if err != nil {
				return
			}
			packets <- packet{slices.Clone(buf[:n]), time.Now().Add(delay)}
		}
	}()
	go func() {
		defer w.Close()
		for p := range packets {
			time.Sleep(time.Until(p.due))
			w.Write(p.data)
		}
	}()
	return distantConn{conn, r}, nil
}

func TestGateway_RoundTrips(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const roundTrip = 200 * time.Millisecond
		clusters, now := []*clustertest.Cluster{startCluster(t, 1), startCluster(t, 1)}, time.Now().Unix()
		var writers sync.WaitGroup
		for i := range 4 {
			writers.Go(func() {
				for at := now - 900; at <= now; at += 15 {
					addAt(t, clusters[i%2], `lat{job="web"}`, fmt.Sprint("web-", i), at, 10, 20)
				}
			})
		}
		writers.Wait()
		f := func(upstreamURL, path string, want int) {
			t.Helper()
			c := dial(t, startGateway(t, func(o *server.GatewayOptions) {
				o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
					return dialWithDelay(ctx, address, roundTrip)
				}
				o.Upstream = upstream.Config{URL: upstreamURL, Dial: memnet.Shared.DialContext}
			}, clusters...).Addr())
			c.get(path) // compares the upstream's series with the clusters', which is cached
			began := time.Now()
			wantPage(t, c, path, http.StatusOK, `"values":[[`)
			if int(time.Since(began)/roundTrip) > want {
				t.Errorf("%s with the upstream %q took %d round trips, want at most %d", path, upstreamURL, time.Since(began)/roundTrip, want)
			}
		}
		graph := func(expression string) string {
			return fmt.Sprintf("/api/v1/query_range?start=%d&end=%d&step=15&query=%s", now-3600, now, url.QueryEscape(expression))
		}
		for _, upstreamURL := range []string{"", startFakePrometheus(t).URL} {
			f(upstreamURL, graph("histogram_quantile(0.99, sum by (le) (rate(lat_bucket[5m])))"), 5)
			f(upstreamURL, graph(`histogram_quantile(0.5, sum by (job) (rate(lat{job="web"}[1m])))`), 5)
		}
	})
}

func TestGateway_MovedNodeIsMissingUnlessItEndedLast(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		now := time.Now().Unix()
		scrape := func(c *clustertest.Cluster, node string, from int64, ends bool) {
			process, labels := startDualProcess(t), writetest.Labels("__name__", "http", "instance", node)
			var series [][]byte
			for at := from; at < from+120; at += 15 {
				process.Observe(1)
				series = append(series, writetest.Histogram(labels, time.Unix(at, 0), process.snapshot()))
			}
			if ends {
				series = append(series, writetest.Sample(labels, time.Unix(from+120, 0), math.Float64frombits(value.StaleNaN)))
			}
			for _, s := range series {
				if status, response := remoteWrite(t, c.Addr(0), writetest.Compressed(s)); status != http.StatusNoContent {
					t.Fatalf("write = %d %q, want 204", status, response)
				}
			}
		}
		scrape(a, "died", now-1100, true)
		scrape(b, "died", now-900, false)
		scrape(a, "retired", now-1100, false)
		scrape(b, "retired", now-900, true)
		scrape(a, "moved", now-1100, false)
		scrape(b, "moved", now-200, false)
		q := &dmtv1.QueryRequest{Metric: "http{*}", From: fmt.Sprint(now - 600), To: fmt.Sprint(now)}
		c := messageOf(dial(t, startGateway(t, nil, a, b).Addr()).tracker().Query(t.Context(), q)).GetCompleteness()
		if list := c.GetMissingNodes(); len(list) != 1 || list[0].GetNode() != "died" {
			t.Errorf("completeness = %v, want only the node died to be missing", c)
		}
	})
}

func TestGateway_NamesSeriesThatAreLiveInTwoClusters(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		now := time.Now().Unix()
		addAt(t, b, "lat", "web-1", now-50, 1)
		addAt(t, b, "other", "web-1", now-50, 1)
		addAt(t, a, "lat", "web-2", now-3600, 1) // it has moved
		tracker := dial(t, startGateway(t, nil, a, b).Addr()).tracker()
		res, err := tracker.SharedSeries(t.Context(), new(dmtv1.SharedSeriesRequest))
		if err != nil {
			t.Fatal(err)
		}
		if list := res.GetSeries(); len(list) != 1 || fmt.Sprintln(list[0].Metric, list[0].Node, list[0].Clusters) != "lat web-1 [c0 c1]\n" {
			t.Errorf("shared series = %v, want lat of web-1 in c0 and c1", list)
		}
	})
}
