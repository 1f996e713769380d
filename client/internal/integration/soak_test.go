package integration

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// fleet runs the producers of the soak test and keeps the expected sketch of each node and bucket.
type fleet struct {
	cluster *clustertest.Cluster
	dir     string
	stop    chan struct{}
	work    sync.WaitGroup

	mu         sync.Mutex // guards the fields below
	want       map[cell]*sketch.Sketch
	clientRuns int
	errs       []error
	faults     map[string]int // number of injected faults, by kind
}

type cell struct {
	metric, node string
	start        int64 // -1 stands for all buckets together
}

func (f *fleet) expect(c cell, vs []int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.want[c]
	if s == nil {
		s = sketch.New(sketch.DefaultPrecision)
		f.want[c] = s
	}
	for _, v := range vs {
		s.AddInt(v)
	}
}

func (f *fleet) recordError(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.errs = append(f.errs, err)
}

// runProducer records values for one node until the test stops it, both with timestamps and through
// a Local. A producer with a spool is killed at random after a Sync, and restarted.
func (f *fleet) runProducer(i int) {
	rng := rand.New(rand.NewPCG(uint64(i), 7))
	node, spools := fmt.Sprintf("node-%03d", i), i%5 < 2
	for ended := false; !ended; {
		httpClient := inMemoryHTTP()
		o := client.Options{FlushEvery: time.Second, MaxInFlight: 1 + i%8, HTTPClient: httpClient}
		if spools {
			o.Spool = filepath.Join(f.dir, node)
		}
		c, err := client.New(f.cluster.Addrs(), o)
		if err != nil {
			f.recordError(err)
			return
		}
		f.mu.Lock()
		f.clientRuns++
		f.mu.Unlock()
		ended = f.runClient(c, rng, node, spools)
		httpClient.CloseIdleConnections()
	}
}

// runClient records values until it kills the client or the test ends. It returns true in the
// latter case.
func (f *fleet) runClient(c *client.Client, rng *rand.Rand, node string, spools bool) bool {
	rec := c.Recorder(node, client.RecorderOptions{})
	local := rec.Metric("open").Local()
	tick := time.NewTicker(time.Duration(50+rng.IntN(100)) * raceSlowdown * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-f.stop:
			local.Close()
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
			defer cancel()
			if err := c.Close(ctx); err != nil {
				f.recordError(fmt.Errorf("%s: close: %w", node, err))
			}
			return true
		case now := <-tick.C:
			start := now.Unix() / 10 * 10
			known, open := randomValues(rng, 1+rng.IntN(5)), randomValues(rng, rng.IntN(300/raceSlowdown))
			for _, v := range known {
				rec.AddIntAt("known", time.Unix(start, 0), v)
			}
			for _, v := range open {
				local.AddInt(v)
			}
			f.expect(cell{"known", node, start}, known)
			f.expect(cell{"open", node, -1}, open)
			if !spools || rng.IntN(20) > 0 {
				continue
			}
			local.Close()
			if err := c.Sync(context.Background()); err != nil {
				f.recordError(fmt.Errorf("%s: sync: %w", node, err))
			}
			if err := clienthook.Of(c).Kill(); err != nil {
				f.recordError(fmt.Errorf("%s: kill: %w", node, err))
			}
			return false
		}
	}
}

func randomValues(rng *rand.Rand, n int) []int64 {
	vs := make([]int64, n)
	for i := range vs {
		vs[i] = rng.Int64N(1_000_000)
	}
	return vs
}

// soakTime returns the duration of the test and of each partition.
func soakTime(t *testing.T) (all, fault time.Duration) {
	if s := os.Getenv("DMT_SOAK"); s != "" {
		d, err := time.ParseDuration(s)
		if err != nil {
			t.Fatalf("DMT_SOAK: %v", err)
		}
		return d, 30 * time.Second
	}
	return 5 * time.Second, time.Second
}

// Up to two hundred producers record values while members are killed, stopped and partitioned, and
// producers with spools are killed. In the end, every member must hold exactly the added values in
// every bucket, and the clients must leak no goroutines or memory. For a longer run with partitions
// of 30 s:
//
//	DMT_TEST_FULL=1 DMT_SOAK=10m go test -run Soak -timeout 30m ./client/internal/integration
func TestSoak_EveryBucketOnEveryMember(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		if testing.Short() {
			t.Skip("too slow under the race detector")
		}
		all, cut := soakTime(t)
		seed := testenv.Seed(t)
		t.Logf("soak for %v", all)
		rng := rand.New(rand.NewPCG(seed, 1))
		f := &fleet{cluster: startCluster(t, 3), dir: t.TempDir(), stop: make(chan struct{}),
			want: make(map[cell]*sketch.Sketch), faults: make(map[string]int)}
		goroutines, memory := runtime.NumGoroutine(), heapInUse()

		producers := testenv.Rounds(40, 200)
		for i := range producers {
			f.work.Go(func() { f.runProducer(i) })
		}
		began := time.Now()
		for i := 0; i < 4 || time.Since(began) < all; i++ {
			f.injectFault(rng, i, cut)
		}
		f.cluster.Heal()
		f.cluster.WaitReady()
		close(f.stop)
		f.work.Wait()
		for _, err := range f.errs {
			t.Error(err)
		}
		f.cluster.WaitEqual()
		var values uint64
		for i := range f.cluster.Len() {
			values = f.check(t, i)
		}
		t.Logf("%v: %d values of %d producers in %d lives; faults %v, cuts of %v",
			time.Since(began).Round(time.Second), values, producers, f.clientRuns, f.faults, cut)
		f.want = nil
		// Restart the members to close their idle connections, which would last for a minute.
		for i := range f.cluster.Len() {
			f.cluster.Stop(i)
			f.cluster.Restart(i)
		}
		f.cluster.WaitReady()
		awaitNoLeaks(t, goroutines, memory)
	})
}

// injectFault causes one fault and repairs it. It cycles through the kinds of fault, so that each
// one occurs.
func (f *fleet) injectFault(rng *rand.Rand, i int, cut time.Duration) {
	wait := func(d time.Duration) { <-time.After(d) }
	short := func() { wait(time.Duration(rng.Int64N(int64(cut)/6 + 1))) }
	switch i % 4 {
	case 0:
		f.faults["all cut"]++ // total outage
		for k := range f.cluster.Len() {
			f.cluster.Partition(k)
		}
		wait(cut)
		f.cluster.Heal()
	case 1:
		f.faults["leader killed"]++
		k := f.cluster.Leader()
		f.cluster.Kill(k)
		short()
		f.cluster.Restart(k)
	case 2:
		f.faults["leader cut"]++
		f.cluster.Partition(f.cluster.Leader())
		wait(cut)
		f.cluster.Heal()
	case 3:
		f.faults["follower stopped"]++
		k := f.cluster.Follower()
		f.cluster.Stop(k)
		short()
		f.cluster.Restart(k)
	}
	f.cluster.WaitReady()
	short()
}

// check compares one member with the added values, and returns their number.
func (f *fleet) check(t *testing.T, member int) (values uint64) {
	t.Helper()
	found := make(map[cell]*sketch.Sketch)
	_, err := f.cluster.Server(member).Node().Store().Walk(t.Context(), func(r storage.Row) error {
		var s sketch.Sketch
		c := cell{string(r.Metric), r.Node, r.Bucket.Start}
		if c.metric == "open" {
			c.start = -1
		}
		if err := s.UnmarshalBinary(r.Sketch); err != nil {
			return err
		}
		merge(found, c, &s)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	want := make(map[cell]*sketch.Sketch)
	for c, s := range f.want {
		values += s.Count()
		merge(want, c, s)
		merge(want, cell{c.metric, window.AllNodes, c.start}, s)
	}
	for c, s := range want {
		got := found[c]
		if got == nil {
			t.Errorf("member %d: %v is missing, %d values were added", member, c, s.Count())
		} else if got.Count() != s.Count() {
			t.Errorf("member %d: %v holds %d values, want %d", member, c, got.Count(), s.Count())
		} else if !bytes.Equal(encoded(got), encoded(s)) {
			t.Errorf("member %d: %v holds %d values, but not those that were added", member, c, s.Count())
		}
	}
	if len(found) != len(want) {
		t.Errorf("member %d: %d buckets, want %d", member, len(found), len(want))
	}
	return values
}

func merge(into map[cell]*sketch.Sketch, c cell, s *sketch.Sketch) {
	if into[c] == nil {
		into[c] = sketch.New(sketch.DefaultPrecision)
	}
	into[c].Merge(s)
}

func encoded(s *sketch.Sketch) []byte {
	b, _ := s.MarshalBinary() // MarshalBinary never fails
	return b
}

// awaitNoLeaks waits until the goroutine count and the heap are close to their earlier levels. The
// members' own data is small enough to fit in the slack.
func awaitNoLeaks(t *testing.T, goroutines int, memory int64) {
	t.Helper()
	const slack = 24 << 20
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for until := time.Now().Add(30 * time.Second); ; <-tick.C {
		left, n := clientGoroutines(), runtime.NumGoroutine()
		grown := heapInUse() - memory
		if len(left) == 0 && n <= goroutines+10 && grown < slack {
			t.Logf("%d goroutines before, %d after; the heap grew by %d KiB", goroutines, n, grown>>10)
			return
		}
		if time.Now().After(until) {
			t.Fatalf("%d goroutines of clients are left, %d in all, %d before; the heap grew by %d KiB; by origin:\n%s",
				len(left), n, goroutines, grown>>10, goroutinesByCreator())
		}
	}
}

// goroutinesByCreator returns the number of goroutines per creating function, as text.
func goroutinesByCreator() string {
	buf := make([]byte, 4<<20)
	buf = buf[:runtime.Stack(buf, true)]
	count := make(map[string]int)
	for _, stack := range strings.Split(string(buf), "\n\n") {
		_, by, _ := strings.Cut(stack, "created by ")
		by, _, _ = strings.Cut(by, " in goroutine")
		count[by]++
	}
	var lines []string
	for by, n := range count {
		lines = append(lines, fmt.Sprintf("%6d %s", n, by))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func heapInUse() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
