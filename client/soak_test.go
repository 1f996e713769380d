package client_test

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
	"github.com/distributed-median-tracker/dmt/internal/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// fleet is what all producers have added, by node and bucket.
type fleet struct {
	cluster *clustertest.Cluster
	dir     string
	stop    chan struct{}
	work    sync.WaitGroup

	mu     sync.Mutex // guards what follows
	want   map[cell]*sketch.Sketch
	lives  int
	errs   []error
	faults map[string]int // by kind
}

type cell struct {
	metric, node string
	start        int64 // -1 for any
}

func (f *fleet) added(c cell, vs []int64) {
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

func (f *fleet) failed(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.errs = append(f.errs, err)
}

// producer counts until it is stopped: values of one node into known buckets,
// and through a Local into the open one. With a spool it is killed at random
// once all that it has added would survive, and begins again.
func (f *fleet) producer(i int) {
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
			f.failed(err)
			return
		}
		f.mu.Lock()
		f.lives++
		f.mu.Unlock()
		ended = f.life(c, rng, node, spools)
		httpClient.CloseIdleConnections()
	}
}

// life returns true when the producer is to stop.
func (f *fleet) life(c *client.Client, rng *rand.Rand, node string, spools bool) bool {
	rec := c.Recorder(node, client.RecorderOptions{})
	local := rec.Metric("open").Local()
	tick := time.NewTicker(time.Duration(50+rng.IntN(100)) * slower * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-f.stop:
			local.Close()
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
			defer cancel()
			if err := c.Close(ctx); err != nil {
				f.failed(fmt.Errorf("%s: close: %w", node, err))
			}
			return true
		case now := <-tick.C:
			start := now.Unix() / 10 * 10
			known, open := draw(rng, 1+rng.IntN(5)), draw(rng, rng.IntN(300/slower))
			for _, v := range known {
				rec.AddIntAt("known", time.Unix(start, 0), v)
			}
			for _, v := range open {
				local.AddInt(v)
			}
			f.added(cell{"known", node, start}, known)
			f.added(cell{"open", node, -1}, open)
			if !spools || rng.IntN(20) > 0 {
				continue
			}
			local.Close()
			if err := c.Sync(context.Background()); err != nil {
				f.failed(fmt.Errorf("%s: sync: %w", node, err))
			}
			client.Kill(c)
			return false
		}
	}
}

func draw(rng *rand.Rand, n int) []int64 {
	vs := make([]int64, n)
	for i := range vs {
		vs[i] = rng.Int64N(1_000_000)
	}
	return vs
}

// soakTime is how long the soak lasts, and how long a cut.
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

// TestSoak_EveryBucketOnEveryMember has up to two hundred producers count while
// members are killed, cut off one by one and all together, and producers with
// spools are killed. In the end every bucket of every node holds what was
// added to it, to the last byte, on every member, and nothing of the clients is
// left. A longer one, with cuts of 30 s:
//
//	DMT_TEST_FULL=1 DMT_SOAK=10m go test -run Soak -timeout 30m ./client
func TestSoak_EveryBucketOnEveryMember(t *testing.T) {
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
			f.work.Go(func() { f.producer(i) })
		}
		began := time.Now()
		for i := 0; i < 4 || time.Since(began) < all; i++ {
			f.fault(rng, i, cut)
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
			time.Since(began).Round(time.Second), values, producers, f.lives, f.faults, cut)
		f.want = nil
		// Members keep connections among themselves warm for a minute.
		for i := range f.cluster.Len() {
			f.cluster.Stop(i)
			f.cluster.Restart(i)
		}
		f.cluster.WaitReady()
		settles(t, goroutines, memory)
	})
}

// fault does one thing to the cluster, and undoes it: one kind after the other,
// so that none is missed.
func (f *fleet) fault(rng *rand.Rand, i int, cut time.Duration) {
	wait := func(d time.Duration) { <-time.After(d) }
	short := func() { wait(time.Duration(rng.Int64N(int64(cut)/6 + 1))) }
	switch i % 4 {
	case 0:
		f.faults["all cut"]++ // the cluster is away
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

// check compares one member with what was added, and returns how much it was.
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
	b, _ := s.MarshalBinary() // the error is always nil
	return b
}

// settles waits until goroutines are as many as before, and compares the heap:
// what the members keep of some hundred thousand values is small.
func settles(t *testing.T, goroutines int, memory int64) {
	t.Helper()
	const slack = 24 << 20
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for until := time.Now().Add(30 * time.Second); ; <-tick.C {
		left, n := ofClients(), runtime.NumGoroutine()
		grown := heapInUse() - memory
		if len(left) == 0 && n <= goroutines+10 && grown < slack {
			t.Logf("%d goroutines before, %d after; the heap grew by %d KiB", goroutines, n, grown>>10)
			return
		}
		if time.Now().After(until) {
			t.Fatalf("%d goroutines of clients are left, %d in all, %d before; the heap grew by %d KiB; by origin:\n%s",
				len(left), n, goroutines, grown>>10, origins())
		}
	}
}

// origins counts goroutines by what has created them.
func origins() string {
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
