package server_test

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// BenchmarkMemberYear reports the heap of a whole member on days 10 and 365, and after a restart.
// The member receives one OTLP point a day for each of 20,000 series, from 400 pods that are all
// replaced every day.
//
// The member's clock jumps by days, but the timer that expires streams runs in real time. The
// stream limit therefore replaces expiry here, and keeps the checkpoints of seven days.
func BenchmarkMemberYear(b *testing.B) {
	const pods, routes = 400, 50
	var ahead atomic.Int64
	options := server.Options{
		Listen: "127.0.0.1:0",
		Limits: server.Limits{Streams: 7 * pods * routes},
		Raft:   raftfsm.Options{Dir: b.TempDir(), MinFreeDisk: -1, Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }},
	}
	var srv *server.Server
	start := func() {
		var err error
		if srv, err = startServer(b, options); err != nil {
			b.Fatal(err)
		}
		if err := srv.WaitReady(b.Context()); err != nil {
			b.Fatal(err)
		}
		waitForStreamFormat(b, srv)
		options.Listen = srv.Addr()
	}
	flush := func() {
		if err := srv.Node().Store().Flush(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
	report := func(name string) {
		flush()
		var heap runtime.MemStats
		runtime.GC()
		runtime.GC() // the second collection empties the sync.Pools
		runtime.ReadMemStats(&heap)
		b.ReportMetric(float64(heap.HeapAlloc)/(1<<20), name+"-MiB")
	}
	start()
	defer func() { srv.Kill() }()
	random := rand.New(rand.NewPCG(365, 0))
	for day := 1; day <= 365; day++ {
		ahead.Add(int64(24 * time.Hour))
		if err := srv.Node().AcceptClock(b.Context()); err != nil { // otherwise the clock jump would suspend expiry
			b.Fatal(err)
		}
		now := srv.Node().Now()
		for pod := range pods {
			points := make([]fleetPoint, routes)
			for i := range points {
				points[i] = fleetPoint{fleetMetric: fleetMetric{"lat", fmt.Sprint("/", i)}, start: now.Add(-time.Minute), at: now}
				points[i].bins[random.IntN(len(points[i].bins))]++
			}
			// The names are as long as the pod names of a Kubernetes Deployment.
			service, name := fmt.Sprint("svc-", pod/10), fmt.Sprintf("svc-%d-%010x-%05x", pod/10, day, pod)
			r := fleetExport(b, []string{"service.name", service, "k8s.pod.name", name}, true, points)
			if status, response := r.post(b, srv.Addr()); status/100 != 2 || response != "" {
				b.Fatalf("day %d: %d %q, want the request accepted", day, status, response)
			}
		}
		flush()
		if day == 10 || day == 365 {
			report(fmt.Sprint("day", day))
		}
	}
	srv.Kill()
	start()
	report("restarted")
}
