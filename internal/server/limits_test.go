package server_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// startWithLimits starts a one-member cluster with the given cardinality limits.
func startWithLimits(t *testing.T, l server.Limits) *server.Server {
	t.Helper()
	srv, err := startServer(t, server.Options{Listen: "127.0.0.1:0", Limits: l, Raft: raftfsm.Options{
		Dir: t.TempDir(), MinFreeDisk: -1, Tiers: window.ForeverTiers(),
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := srv.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
	})
	if err := srv.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return srv
}

func TestLimits_AddValuesErrorNamesTheLimit(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startWithLimits(t, server.Limits{Metrics: 1})
		c := dial(t, srv.Addr())
		f := func(body string, want rejection) {
			t.Helper()
			status, response := c.post("AddValues", body)
			if got := parseRejection(t, status, response); got != want {
				t.Errorf("AddValues %s = %v, want %v", body, got, want)
			}
			if want.code != "ok" && !strings.Contains(response, "max_metrics: 1") {
				t.Errorf("AddValues %s returns %s", body, response)
			}
		}
		over := rejection{code: "resource_exhausted", reason: "max_metrics"}
		f(`{"metric":"a","node":"n","values":[1]}`, rejection{code: "ok"})
		f(`{"metric":"b","node":"n","values":[1]}`, over)
		f(`{"metric":"b","node":"n","values":[1],"request_id":"x"}`, over)
		f(`{"metric":"a","node":"m","values":[1],"request_id":"y"}`, rejection{code: "ok"})
		if n := storedValueCount(t, srv); n != 2 {
			t.Errorf("%d values are ingested, want 2", n)
		}
	})
}

func TestLimits_KnownProducersContinue(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startWithLimits(t, server.Limits{Producers: 2})
		c := dial(t, srv.Addr()).tracker()
		send := func(producer byte, seq uint64, want rejection) {
			t.Helper()
			_, err := c.Ingest(t.Context(), ingestRequest(batchOf(producer, seq, entry(t, "m", "n", int64(seq)))))
			if got := rejectionOf(err); got != want {
				t.Errorf("batch %d of producer %d = %v, want %v", seq, producer, got, want)
			}
		}
		ok := rejection{code: "ok"}
		send(1, 1, ok)
		send(2, 1, ok)
		send(3, 1, rejection{"resource_exhausted", "max_producers", "batches[0].producer"})
		send(1, 2, ok)
		send(2, 1, ok) // a retry of a known producer's batch
		if n := storedValueCount(t, srv); n != 3 {
			t.Errorf("%d values are ingested, want 3", n)
		}
	})
}

// Many concurrent clients add new series. The cluster accepts exactly as many series as the limit
// allows.
func TestLimits_ExactUnderLoad(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const limit = 100
		srv := startWithLimits(t, server.Limits{Series: limit})
		var clients sync.WaitGroup
		for k := range 8 {
			clients.Go(func() {
				c := dial(t, srv.Addr()).tracker()
				for seq := range 20 {
					var entries []*dmtv1.Entry
					for i := range 3 {
						entries = append(entries, entry(t, "m", fmt.Sprintf("n-%d-%d-%d", k, seq, i), 1))
					}
					if _, err := c.Ingest(context.Background(), ingestRequest(batchOf(byte(k+1), uint64(seq+1), entries...))); err != nil {
						t.Errorf("Ingest: %v", err)
					}
				}
			})
		}
		clients.Wait()
		if c := srv.Node().Store().Census(); c.Series != limit || c.Nodes != limit {
			t.Errorf("%d series and %d nodes, want %d", c.Series, c.Nodes, limit)
		}
		if n := storedValueCount(t, srv); n != limit {
			t.Errorf("%d values are ingested, want %d", n, limit)
		}
	})
}

// One service has raw paths as labels. Other names can still get new metrics, and the alarm names
// the offending metric. Deleting its label sets frees their capacity.
func TestLimits_OneNameCannotBlockOthers(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startWithLimits(t, server.Limits{Metrics: 100})
		tracker := dial(t, srv.Addr()).tracker()
		var seq uint64
		add := func(names int, format string) uint64 {
			t.Helper()
			seq++
			b := batchOf(1, seq)
			for i := range names {
				b.Entries = append(b.Entries, entry(t, fmt.Sprintf(format, i), "a", 1))
			}
			res, err := tracker.Ingest(t.Context(), ingestRequest(b))
			if err != nil {
				t.Fatal(err)
			}
			return res.Results[0].Accepted
		}
		if n := add(150, `paths_us{path="/%d"}`); n != 100 {
			t.Errorf("%d metrics of one name are accepted, want 100", n)
		}
		if n := add(30, "other_%d"); n != 25 {
			t.Errorf("%d metrics of other names are accepted, want the 25 that the reserve has for this node", n)
		}
		status := func() string {
			t.Helper()
			res, err := tracker.Status(t.Context(), &dmtv1.StatusRequest{})
			if err != nil {
				t.Fatal(err)
			}
			return fmt.Sprint(res.AlarmDetails)
		}
		if got := status(); !strings.Contains(got, "100 of them are label sets of paths_us") {
			t.Errorf("alarms are %s, want one that names paths_us", got)
		}
		for i := range 100 {
			if _, err := tracker.Delete(t.Context(), &dmtv1.DeleteRequest{Metric: fmt.Sprintf(`paths_us{path="/%d"}`, i), WholeMetric: true}); err != nil {
				t.Fatal(err)
			}
		}
		if got := status(); strings.Contains(got, "paths_us") {
			t.Errorf("alarms after the delete are %s", got)
		}
		if n := add(75, "new_%d"); n != 75 {
			t.Errorf("%d metrics are accepted where 100 were deleted", n)
		}
	})
}
