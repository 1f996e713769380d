package server_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// secretPattern matches every name that the tests in this file delete.
var secretPattern = regexp.MustCompile(`zq7k_[a-z_]*`)

func findSecrets(b []byte) []string {
	found := make([]string, 0)
	for _, secret := range secretPattern.FindAll(b, -1) {
		found = append(found, string(secret))
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// secretsByPlace searches every file of every member, a new backup and the senders.
func secretsByPlace(t *testing.T, c *clustertest.Cluster) map[string][]string {
	t.Helper()
	places := make(map[string][]string)
	search := func(place string, b []byte, err error) {
		if err != nil {
			t.Fatalf("read %s: %v", place, err)
		}
		if found := findSecrets(b); len(found) > 0 {
			places[place] = found
		}
	}

	for i := range c.Len() {
		err := filepath.WalkDir(c.Dir(i), func(path string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() {
				b, err := os.ReadFile(path)
				search(fmt.Sprint(i, "/", entry.Name()), b, err)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	var backup bytes.Buffer
	_, err := c.Client().Backup(t.Context(), &backup, window.Linearizable, nil)
	search("backup", backup.Bytes(), err)

	senders, err := c.Client().Senders(t.Context(), "")
	search("senders", fmt.Appendf(nil, "%+v", senders), err)
	return places
}

func trackerOf(t *testing.T, c *clustertest.Cluster, member int) dmtv1connect.TrackerClient {
	return dmtv1connect.NewTrackerClient(httpClient(t), "http://"+c.Addr(member))
}

// awaitCompaction polls a compaction until it is done. The run 0 starts one.
func awaitCompaction(t *testing.T, c *clustertest.Cluster, member int, run uint64) *dmtv1.CompactResponse {
	t.Helper()
	for range 100 {
		res, err := trackerOf(t, c, member).Compact(t.Context(), &dmtv1.CompactRequest{Run: run})
		if err != nil {
			t.Fatalf("Compact of member %d: %v", member, err)
		}
		if res.GetDone() {
			return res
		}
		run = res.GetRun()
	}
	t.Fatalf("the compaction of member %d does not end", member)
	return nil
}

// wantAllErased compacts each member, the leader last, and expects that no secret is left.
func wantAllErased(t *testing.T, c *clustertest.Cluster, after string) {
	t.Helper()
	leader := c.Leader()
	for i := range c.Len() {
		member := (leader + 1 + i) % c.Len()
		before, _ := c.Server(leader).Node().Store().Applied()
		res := awaitCompaction(t, c, member, 0)
		if e := res.GetErasure(); e == nil || res.GetIncomplete() != "" || e.GetKeptQuarantined()+e.GetKeptWritten() > 0 {
			t.Errorf("after %s, Compact = %v, want a complete erasure", after, res)
		}

		// Large entries are compressed, so a search would miss their names.
		node := c.Server(member).Node()
		entries := node.Status().LogEntries
		if applied, _ := node.Store().Applied(); entries > applied-before {
			t.Errorf("after %s, member %d has %d log entries, want only the %d since the call", after, member, entries, applied-before)
		}
	}
	for place, secrets := range secretsByPlace(t, c) {
		t.Errorf("after %s, %s holds %q", after, place, secrets)
	}
	c.WaitEqual()
}

func mustDelete(t *testing.T, c *clustertest.Cluster, selector string, nodes ...string) {
	t.Helper()
	if _, err := c.Client().Delete(t.Context(), client.Deletion{Metric: selector, Nodes: nodes}); err != nil {
		t.Fatalf("Delete(%s, %q): %v", selector, nodes, err)
	}
}

// Secret label values, label names, nodes and metric names arrive by each protocol. They are resident or archived, in
// totals, quarantines and unfinished scrapes. After their deletes and a compaction, no byte of them is left, the other
// values are intact, and a label set that returns counts only its new values.
func TestCompact_LeavesNoDeletedName(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		ctx, began := t.Context(), time.Now()
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		wantCount := func(metric window.Metric, want uint64) {
			t.Helper()
			if a, err := c.Client().Query(ctx, window.Query{Metric: metric}); err != nil || a.Count() != want {
				t.Errorf("Query(%s) = %d values, %v, want %d", metric, a.Count(), err, want)
			}
		}
		add := func(metric, node string, at time.Time) {
			c.Client().Recorder(node, client.RecorderOptions{}).AddIntAt(metric, at, 7)
		}

		// There are enough past label sets and nodes for an archive, which a member creates when it starts.
		const pods = 1100
		past := began.Add(-72 * time.Hour)
		add(`old{user="u1"}`, "zq7k_archived_node", past)
		must(nil, c.Client().Flush(ctx))
		for i := range pods {
			add(fmt.Sprintf(`old{user="u%d"}`, i), fmt.Sprint("pod-", i%70), past)
		}
		add(`old{user="zq7k_archived_value"}`, "pod-1", past)
		add(`old{zq7k_archived_label="x"}`, "pod-1", past)
		add(`zq7k_archived_name{user="u1"}`, "pod-1", past)
		must(nil, c.Client().Flush(ctx))
		for i := range c.Len() {
			c.WaitEqual()
			c.Stop(i)
			c.Restart(i)
		}

		// There are enough live label sets for totals by user.
		const routes = 100
		for i := range routes {
			for _, user := range []string{"zq7k_total_value", "guest", "staff"} {
				add(fmt.Sprintf(`login{route="/%d",user=%q}`, i, user), "web-1", began)
				add(fmt.Sprintf(`zq7k_total_name{route="/%d",user=%q}`, i, user), "web-1", began)
			}
		}
		add(`login{user="zq7k_matched_value"}`, "web-1", began)
		add(`login{user="zq7k_quarantined_value"}`, "web-1", began)
		add(`login{user="zq7k_released_value"}`, "web-1", began)
		add(`login{user="guest"}`, "zq7k_released_node", began)
		add(`login{user="guest"}`, "zq7k_matched_node", began)
		must(nil, c.Client().Flush(ctx))

		export := func(node, name, route string, count uint64) {
			t.Helper()
			data := exportOf(node, name, metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE, began, time.Now(), count)
			data.ResourceMetrics[0].ScopeMetrics[0].Metrics[0].GetExponentialHistogram().DataPoints[0].Attributes[0] = attribute("route", route)
			body, err := proto.Marshal(data)
			must(nil, err)
			if status, response := postExport(t, c.Addr(c.Follower()), "application/x-protobuf", "", body); status != http.StatusOK {
				t.Fatalf("export = %d %q, want 200", status, response)
			}
		}
		write := func(series ...[]byte) {
			t.Helper()
			if status, response := remoteWrite(t, c.Addr(c.Follower()), writetest.Compressed(series...)); status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
		}
		p := startDualProcess(t)
		scrape := func(name, node, user string) [][]byte {
			return writetest.Classic(name, time.Now(), p.snapshot(), "instance", node, "user", user)
		}
		for round := range uint64(4) {
			time.Sleep(15 * time.Second)
			export("app-1", "otlp", "kept", 25*(round+1))
			export("app-1", "otlp", "zq7k_otlp_value", 25*(round+1))
			export("zq7k_otlp_node", "otlp", "kept", 25*(round+1))
			export("app-1", "zq7k_otlp_name", "kept", 25*(round+1))

			p.Observe(3)
			write(slices.Concat(
				scrape("classic", "a", "kept"), scrape("classic", "a", "zq7k_classic_value"),
				scrape("classic", "zq7k_classic_node", "kept"), scrape("zq7k_classic_name", "a", "kept"),
			)...)
			write(writetest.Histogram(writetest.Labels("__name__", "native", "instance", "a", "user", "zq7k_native_value"), time.Now(), p.snapshot()))
			if round == 0 { // this series never gets beyond its baseline
				write(scrape("classic", "b", "zq7k_baseline_value")...)
			}
		}

		for i := range c.Len() {
			if s := c.Server(i).Node().Store().Stats(); s.ArchivedMetrics < pods || s.ArchivedNodes == 0 || s.Totals < 8 {
				t.Fatalf("member %d has %d archived metrics, %d archived nodes and %d totals, want more", i, s.ArchivedMetrics, s.ArchivedNodes, s.Totals)
			}
		}

		// The whole delete ends the first quarantine, and releases end the others.
		for i, d := range []client.Deletion{
			{Metric: `login{user="zq7k_quarantined_value"}`},
			{Metric: `login{user="zq7k_released_value",*}`},
			{Metric: "login{*}", Nodes: []string{"zq7k_released_node"}},
		} {
			must(c.Client().Quarantine(ctx, client.Quarantine{Deletion: d, Reason: "see zq7k_reason"}))
			if i > 0 {
				must(c.Client().Release(ctx, client.Quarantine{Deletion: d}))
			}
		}

		write(scrape("classic", "c", "zq7k_pending_value")[:2]...)
		secrets := secretsByPlace(t, c)
		if len(secrets["backup"]) < 20 || len(secrets["senders"]) == 0 {
			t.Fatalf("the secrets are in %q, so their absence would prove nothing", secrets)
		}

		deleteAll := func() {
			for _, selector := range []string{
				`old{user="zq7k_archived_value"}`, `old{zq7k_archived_label="x"}`, "zq7k_archived_name{*}",
				`login{user="zq7k_total_value",*}`, "zq7k_total_name{*}", `login{user=~"zq7k_matched.*"}`,
				`login{user="zq7k_quarantined_value"}`, `login{user="zq7k_released_value"}`,
				`otlp{route="zq7k_otlp_value",*}`, "zq7k_otlp_name{*}", `native{user="zq7k_native_value",*}`,
				`classic{user="zq7k_classic_value",*}`, "zq7k_classic_name{*}",
				`classic{user="zq7k_baseline_value",*}`, `classic{user="zq7k_pending_value",*}`,
				`login{user="zq7k_unknown_value"}`, "zq7k_unknown_name{*}",
			} {
				mustDelete(t, c, selector)
			}
			mustDelete(t, c, "old{*}", "zq7k_archived_node")
			mustDelete(t, c, "login{*}", "zq7k_released_node", "zq7k_matched*", "zq7k_unknown_node")
			mustDelete(t, c, "otlp{*}", "zq7k_otlp_node")
			mustDelete(t, c, "classic{*}", "zq7k_classic_node")
		}
		deleteAll()
		wantAllErased(t, c, "the deletes")
		deleteAll()
		wantAllErased(t, c, "the repeated deletes")

		// Nothing that waits in memory brings a name back, also under another leader.
		time.Sleep(5 * time.Minute)
		leader := c.Leader()
		c.Kill(leader)
		c.Restart(leader)
		time.Sleep(3 * time.Minute)
		for place, secrets := range secretsByPlace(t, c) {
			t.Errorf("after some minutes and a crash, %s holds %q", place, secrets)
		}
		wantCount("old{*}", pods)
		wantCount("login{*}", 2*routes)
		wantCount("otlp{*}", 100)
		wantCount("classic{*}", 3)

		add(`old{user="zq7k_archived_value"}`, "zq7k_archived_node", time.Now())
		add(`login{route="/1",user="zq7k_total_value"}`, "web-1", time.Now())
		must(nil, c.Client().Flush(ctx))
		export("app-1", "otlp", "zq7k_otlp_value", 103)
		p.Observe(3)
		write(scrape("classic", "a", "zq7k_classic_value")...)
		time.Sleep(3 * time.Minute)
		wantCount(`old{user="zq7k_archived_value"}`, 1)
		wantCount(`login{user="zq7k_total_value",*}`, 1)
		wantCount(`otlp{route="zq7k_otlp_value",*}`, 3)
		wantCount(`classic{user="zq7k_classic_value",*}`, 1)

		deleteAll()
		wantAllErased(t, c, "the return")
	})
}

func addSecret(t *testing.T, c *clustertest.Cluster, metric string) {
	t.Helper()
	if _, err := c.Client().AddValues(t.Context(), metric, "a", []int64{7}, nil, ""); err != nil {
		t.Fatal(err)
	}
}

// A follower that is cut off keeps the leader's compaction waiting. A second caller joins it after a further delete.
func TestCompact_CoversTheDeletesOfACallerWhoJoins(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		addSecret(t, c, "zq7k_name")
		addSecret(t, c, "zq7k_earlier")
		mustDelete(t, c, "zq7k_earlier")
		leader := c.Leader()
		c.Partition(c.Follower())

		first := make(chan *dmtv1.CompactResponse)
		go func() { first <- awaitCompaction(t, c, leader, 0) }()
		for c.Server(leader).Node().Store().Stats().Compactions == 0 {
			time.Sleep(10 * time.Millisecond)
		}
		if status, body := dial(t, c.Addr(leader)).post("Delete", `{"metric":"zq7k_name","whole_metric":true}`); status != http.StatusOK {
			t.Fatalf("Delete = %d %s", status, body)
		}

		second := awaitCompaction(t, c, leader, 0)
		if run := (<-first).GetRun(); second.GetRun() != run || second.GetErasure().GetLabelSets() != 2 {
			t.Errorf("the second Compact = %v, want run %d with both label sets erased", second, run)
		}
		c.Heal()
	})
}

func TestCompact_AsksTheNextLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		addSecret(t, c, "zq7k_name")
		mustDelete(t, c, "zq7k_name")

		follower := c.Follower()
		c.Kill(c.Leader())
		if res := awaitCompaction(t, c, follower, 0); res.GetErasure().GetLabelSets() != 1 {
			t.Errorf("Compact during an election = %v, want one erased label set", res)
		}
	})
}

// An erasure that outlasts a poll, and then fails each time, must not keep the member from compacting.
func TestCompact_LimitsTheRestartsOfAnErasure(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		for failures, want := range map[int]error{3: nil, 4: raftfsm.ErrNoLeader} {
			polls := 0
			_, err := server.AwaitErasure(t.Context(), c.Server(0), func(context.Context) (*dmtv1.EraseNamesResponse, error) {
				switch polls++; {
				case polls > 3*failures+2:
					return &dmtv1.EraseNamesResponse{Erasure: new(dmtv1.Erasure)}, nil
				case polls%3 == 0:
					return nil, raftfsm.ErrNoLeader
				}
				return new(dmtv1.EraseNamesResponse), nil
			})
			if !errors.Is(err, want) {
				t.Errorf("an erasure with %d failures = %v, want %v", failures, err, want)
			}
		}
	})
}

func TestCompact_ReportsALaterSnapshot(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{TrailingLogs: 1}})
		leader, follower := c.Leader(), c.Follower()
		res := awaitCompaction(t, c, follower, 0)
		if res.GetIncomplete() != "" || res.GetLog().GetFile() != "log" {
			t.Errorf("Compact = %v, want it complete, with the log", res)
		}

		c.Partition(follower)
		time.Sleep(time.Minute)
		if err := c.Server(leader).Node().Snapshot(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.Heal()
		httpClient(t).CloseIdleConnections() // the partition has broken them
		time.Sleep(time.Minute)
		if got := awaitCompaction(t, c, follower, res.GetRun()).GetIncomplete(); !strings.Contains(got, "state file of another member") {
			t.Errorf("after a snapshot, the compaction is incomplete for %q, want the snapshot", got)
		}
	})
}
