package server_test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// These constants give the live size of the fleet in TestFleet_YearOfRollouts.
const (
	yearPods    = 2
	yearMetrics = 10
	yearStreams = yearPods * yearMetrics
)

// A roll-out replaces all pods and metrics every day. Limits of twice the live size suffice for a
// year. The points are backdated, so that the year ends at the present.
func TestFleet_YearOfRollouts(t *testing.T) {
	t.Parallel()
	for _, protocol := range []string{"remote_write", "cumulative", "delta"} {
		t.Run(protocol, func(t *testing.T) {
			inBubble(t, func(t *testing.T) { runFleetYear(t, protocol) })
		})
	}
}

func runFleetYear(t *testing.T, protocol string) {
	days := testenv.Rounds(10, 365)
	srv, err := startServer(t, server.Options{
		Listen: "127.0.0.1:0",
		Limits: server.Limits{Streams: 2 * yearStreams, Series: 2 * yearStreams, Nodes: 2 * yearPods, Metrics: 2 * yearMetrics},
		Raft: raftfsm.Options{
			Dir: t.TempDir(), MinFreeDisk: -1, Tiers: window.ForeverTiers(),
			// The file is verified twice in the pause below. By default it would be 63 times, with equal results.
			Storage: storage.Options{VerifyPause: 30 * time.Minute},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Kill()
	if err := srv.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitForStreamFormat(t, srv)
	store := srv.Node().Store()

	// For an hour after a backfill, alarms show the usage at the time of the backfilled data. The
	// test therefore pauses for more than an hour before the last points.
	const day, pause = 24 * time.Hour, 63 * time.Minute
	m := fleetModel{t: t, random: rand.New(rand.NewPCG(365, 0)), want: make(map[fleetMetric]uint64)}
	m.begin = time.Now().Add(pause - time.Duration(days)*day)
	var sent []fleetRequest
	for d := range days {
		start := m.begin.Add(time.Duration(d) * day)
		for i, r := range m.releaseRequests(protocol, d, start, start.Add(day), d < days-1) {
			if d == days-1 && i == yearPods {
				time.Sleep(pause)
			}
			if status, response := r.post(t, srv.Addr()); status/100 != 2 || response != "" {
				t.Fatalf("day %d: %d %q, want the request accepted", d, status, response)
			}
			sent = append(sent, r)
		}
		// Besides the stream checkpoints, the store has the records of their senders and the
		// watermark.
		if got, most := len(store.MarkKeys()), 2*yearStreams+2*yearPods+1; got > most {
			t.Fatalf("day %d: %d checkpoints, want at most %d", d, got, most)
		}
	}
	m.checkCounts(srv)
	if store.ForgottenMs() == 0 {
		t.Error("no stream was evicted")
	}

	before := sortedMarkKeys(store)
	for i, r := range sent {
		// replay all requests of the first and last days, and a sample of the others
		if i%11 > 0 && i < len(sent)-24 && i > 12 {
			continue
		}
		if status, response := r.post(t, srv.Addr()); status != http.StatusOK && status != http.StatusNoContent {
			t.Fatalf("replay of request %d: %d %q, want success", i, status, response)
		}
	}
	m.checkCounts(srv)
	if after := sortedMarkKeys(store); !slices.Equal(after, before) {
		t.Errorf("the replay changed the set of checkpoints: %d before, %d after", len(before), len(after))
	}

	// The previous release has been silent for a day. It still has its checkpoints, but its streams
	// are not live.
	time.Sleep(10 * time.Second) // lets the member update its alarms
	if got := store.LiveStreams(); got != yearStreams {
		t.Errorf("LiveStreams() = %d, want %d", got, yearStreams)
	}
	if got := metricValue(t, srv, "dmt_alarm", "alarm", "limit"); got != 0 {
		t.Errorf(`dmt_alarm{alarm="limit"} = %v, want 0`, got)
	}
}

func sortedMarkKeys(store *storage.DB) []storage.MarkKey {
	return slices.SortedFunc(slices.Values(store.MarkKeys()), func(a, b storage.MarkKey) int { return slices.Compare(a[:], b[:]) })
}

// releaseRequests returns the requests of the pods of one release. Each pod sends a minute after
// its start, and a minute before the end of its day. Only remote write sends stale markers when the
// pods are replaced.
func (m *fleetModel) releaseRequests(protocol string, release int, start, end time.Time, replaced bool) (requests []fleetRequest) {
	var points [yearPods][yearMetrics]fleetPoint
	for round, at := range []time.Time{start.Add(time.Minute), end.Add(-time.Minute)} {
		for pod := range points {
			name := fmt.Sprintf("web-%d-%d", release, pod)
			target := []string{"job", "web", "instance", name}
			var series [][]byte
			for i := range points[pod] {
				p := &points[pod][i]
				if round == 0 {
					p.fleetMetric, p.start = fleetMetric{fmt.Sprint("lat", i%2), fmt.Sprintf("/v%d/%d", release, i)}, start
				} else if protocol == "delta" {
					p.start, p.bins = p.at, fleetBins{}
				}
				p.at = at
				added := m.observe(&p.bins)
				if round > 0 || protocol != "remote_write" { // a first scrape is a baseline
					m.want[p.fleetMetric] += added
				}
				series = append(series, p.remoteWriteSeries(target))
			}
			if protocol == "remote_write" {
				requests = append(requests, fleetRequest{remoteWrite: true, body: writetest.Compressed(series...)})
			} else {
				requests = append(requests, fleetExport(m.t, []string{"service.name", "web", "k8s.pod.name", name}, protocol == "cumulative", points[pod][:]))
			}
		}
	}
	if protocol != "remote_write" || !replaced {
		return requests
	}
	var markers [][]byte
	for pod := range points {
		for _, p := range points[pod] {
			p.at = end
			markers = append(markers, p.staleMarker([]string{"job", "web", "instance", fmt.Sprintf("web-%d-%d", release, pod)}))
		}
	}
	return append(requests, fleetRequest{remoteWrite: true, body: writetest.Compressed(markers...)})
}
