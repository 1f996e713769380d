package server_test

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
)

var update = flag.Bool("update", false, "rewrite the golden files")

const metricsFile = "../../docs/metrics.md"

// startExercisedCluster starts a three-member cluster and sends it one of each kind of request:
// batches, a duplicate, rejected writes and queries.
func startExercisedCluster(t *testing.T) (*clustertest.Cluster, *server.Server) {
	t.Helper()
	cluster := startCluster(t, 3)
	leader := cluster.Server(cluster.Leader())
	c := dial(t, leader.Addr()).tracker()
	batch := batchOf(1, 1, entry(t, "m", "a", 1, 2, 3), entry(t, "m", "b", 4))
	future := entry(t, "m", "a", 1)
	future.Start = time.Now().Add(24*time.Hour).Unix() / 10 * 10
	for _, b := range []*dmtv1.Batch{batch, batch, batchOf(1, 2, entry(t, "m", "c", 5), future)} {
		if _, err := c.Ingest(context.Background(), ingestRequest(b)); err != nil {
			t.Fatalf("Ingest: %v", err)
		}
	}
	if _, err := c.Ingest(context.Background(), ingestRequest(batchOf(1, 2, entry(t, "m", "d", 6)))); err == nil {
		t.Fatal("different content under a used sequence number was accepted")
	}
	if _, err := c.Query(context.Background(), &dmtv1.QueryRequest{Metric: "m", Read: "stale"}); err != nil {
		t.Fatalf("Query: %v", err)
	}
	if _, err := c.Query(context.Background(), &dmtv1.QueryRequest{Metric: "none"}); err == nil {
		t.Fatal("a query of an unknown metric succeeded")
	}
	if err := leader.Node().Store().Flush(context.Background()); err != nil {
		t.Fatal(err)
	}
	return cluster, leader
}

// docs/metrics.md lists exactly the exported metrics, so dashboards can rely on it.
func TestMetrics_MatchTheDocumentation(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		_, leader := startExercisedCluster(t)
		families, err := server.MetricsGatherer(leader).Gather()
		if err != nil {
			t.Fatal(err)
		}
		table := metricsTable(t, server.MetricsGatherer(leader).(prometheus.Collector), families)
		b, err := os.ReadFile(metricsFile)
		if err != nil {
			t.Fatal(err)
		}
		const begin, end = "<!-- table -->\n", "<!-- end -->\n"
		before, rest, ok := strings.Cut(string(b), begin)
		listed, after, ok2 := strings.Cut(rest, end)
		if !ok || !ok2 {
			t.Fatalf("%s has no table", metricsFile)
		}
		if *update {
			if err := os.WriteFile(metricsFile, []byte(before+begin+table+end+after), 0o644); err != nil {
				t.Fatal(err)
			}
			return
		}
		if listed != table {
			t.Errorf("%s lists\n%s\nthe server exports\n%s\nrun go test ./internal/server -run TestMetrics_ -update", metricsFile, listed, table)
		}
	})
}

// metricsTable lists all registered metrics of dmt, including those that are not among the emitted ones.
func metricsTable(t *testing.T, registry prometheus.Collector, emitted []*dto.MetricFamily) string {
	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		registry.Describe(descs)
	}()
	rows := make(map[string]string)
	for d := range descs {
		var name, help string
		if _, err := fmt.Sscanf(d.String(), "Desc{fqName: %q, help: %q", &name, &help); err != nil {
			t.Errorf("parse %v: %v", d, err)
		}
		if !strings.HasPrefix(name, "dmt_") {
			continue // skip the metrics of the Go runtime and the process
		}
		_, labelList, _ := strings.Cut(d.String(), "variableLabels: {")
		labels := slices.Sorted(strings.SplitSeq(strings.TrimRight(labelList, "}"), ","))
		// A description has no type, so that of an absent metric follows from its name.
		kind := "gauge"
		if i := slices.IndexFunc(emitted, func(f *dto.MetricFamily) bool { return f.GetName() == name }); i >= 0 {
			kind = strings.ToLower(emitted[i].GetType().String())
		} else if strings.HasSuffix(name, "_total") {
			kind = "counter"
		}
		rows[name] = fmt.Sprintf("| `%s` | %s | %s | %s |\n", name, kind, strings.Join(labels, ", "), help)
	}
	table := "| name | type | labels | what |\n| --- | --- | --- | --- |\n"
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		table += rows[name]
	}
	return table
}

func TestMetrics_FollowTheConventions(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		_, leader := startExercisedCluster(t)
		problems, err := testutil.GatherAndLint(server.MetricsGatherer(leader))
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range problems {
			t.Errorf("%s: %s", p.Metric, p.Text)
		}
	})
}

// Clients choose the names of metrics, nodes and producers, and their number is unbounded. No such
// name may become a label value.
func TestMetrics_HaveNoClientChosenLabels(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster, leader := startExercisedCluster(t)
		count := func() int {
			n, err := testutil.GatherAndCount(server.MetricsGatherer(leader))
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
		before := count()
		c := dial(t, leader.Addr()).tracker()
		for i := range 50 {
			name := fmt.Sprintf("outside_%d", i)
			if _, err := c.Ingest(context.Background(), ingestRequest(batchOf(byte(10+i), 1, entry(t, name, name, 1)))); err != nil {
				t.Fatal(err)
			}
			// the query is recorded in the metrics even if it fails
			_, _ = c.Query(context.Background(), &dmtv1.QueryRequest{Metric: name, Read: "stale"})
		}
		// Allow a few new series, because members may call an RPC on each other for the first time
		// meanwhile.
		if after := count(); after > before+10 {
			t.Errorf("%d series after 50 metrics, nodes and producers more, %d before", after, before)
		}
		_, text := dial(t, cluster.Addr(0)).get("/metrics")
		if strings.Contains(text, "outside") {
			t.Error("/metrics shows the name of a metric or a node")
		}
	})
}

func TestMetrics_CountEvents(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster, leader := startExercisedCluster(t)
		f := func(want float64, name string, labels ...string) {
			t.Helper()
			if got := metricValue(t, leader, name, labels...); got != want {
				t.Errorf("%s%v = %v, want %v", name, labels, got, want)
			}
		}
		f(2, "dmt_ingest_batches_total", "outcome", "applied")
		f(1, "dmt_ingest_batches_total", "outcome", "duplicate")
		f(1, "dmt_ingest_batches_total", "outcome", "refused")
		f(3, "dmt_ingest_sketches_total")
		f(5, "dmt_ingest_values_total")
		f(1, "dmt_ingest_refused_sketches_total", "reason", "too_new")
		f(1, "dmt_refusals_total", "reason", "conflict")
		f(1, "dmt_refusals_total", "reason", "unknown_metric")
		f(3, "dmt_requests_total", "method", "Ingest", "code", "ok")
		f(1, "dmt_requests_total", "method", "Query", "code", "not_found")
		f(5, "dmt_store_values_total")
		f(3, "dmt_store_nodes")
		f(1, "dmt_store_metrics")
		f(1, "dmt_store_producers")
		f(1, "dmt_raft_leader")
		f(3, "dmt_raft_voters")
		f(0, "dmt_alarm", "alarm", "disk_full")
		// A follower forwards writes, ingests no batch itself, and reports the time since its last
		// contact with the leader.
		follower := cluster.Server((cluster.Leader() + 1) % 3)
		if _, err := dial(t, follower.Addr()).tracker().Ingest(context.Background(), ingestRequest(batchOf(2, 1, entry(t, "m", "a", 1)))); err != nil {
			t.Fatal(err)
		}
		if got := metricValue(t, follower, "dmt_forwarded_requests_total"); got < 1 {
			t.Errorf("forwarded %v requests, want at least 1", got)
		}
		if got := metricValue(t, follower, "dmt_ingest_sketches_total"); got != 0 {
			t.Errorf("a follower ingested %v sketches, want none", got)
		}
		if got := metricValue(t, follower, "dmt_ingest_ack_seconds"); got != 1 {
			t.Errorf("a follower acknowledged %v requests, want 1", got)
		}
		if got := metricValue(t, follower, "dmt_raft_last_contact_seconds"); got < 0 || got > 60 {
			t.Errorf("last contact of a follower %v s ago", got)
		}
	})
}

// metricValue returns the value of one series. For a histogram, it returns the sample count.
func metricValue(t *testing.T, s *server.Server, name string, labels ...string) float64 {
	t.Helper()
	families, err := server.MetricsGatherer(s).Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			have := make(map[string]string)
			for _, l := range m.GetLabel() {
				have[l.GetName()] = l.GetValue()
			}
			fits := true
			for i := 0; i < len(labels); i += 2 {
				fits = fits && have[labels[i]] == labels[i+1]
			}
			if fits {
				return m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
			}
		}
	}
	t.Errorf("no series %s%v", name, labels)
	return -1
}

func TestMetrics_AreServed(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster, _ := startExercisedCluster(t)
		for i := range 3 {
			status, text := dial(t, cluster.Addr(i)).get("/metrics")
			if status != http.StatusOK {
				t.Errorf("GET /metrics of member %d = %d", i, status)
			}
			for _, want := range []string{"dmt_build_info{", "dmt_raft_term ", "go_goroutines ", "dmt_ingest_ack_seconds_bucket{"} {
				if !strings.Contains(text, want) {
					t.Errorf("/metrics of member %d has no %s", i, want)
				}
			}
		}
	})
}
