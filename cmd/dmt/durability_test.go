package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const durabilityProducers = 3

// durabilityAcks is how many flushes must be acknowledged before a round's
// members are killed, several snapshots' worth of log entries.
var durabilityAcks = int64(testenv.Rounds(75, 150))

// TestServe_KilledUnderLoadCountsEverythingOnce repeatedly kills real processes with SIGKILL while
// batches are in flight, and restarts them. Every value must be stored once, on every member, in
// the right bucket. Logs are truncated every few entries, so restarts begin from the state file,
// and members that were down longer need a snapshot.
func TestServe_KilledUnderLoadCountsEverythingOnce(t *testing.T) {
	t.Parallel()
	rounds := testenv.Rounds(1, 12)
	seed := testenv.Seed(t)
	members := newProcesses(t, 3)
	for _, m := range members {
		// Use a short election timeout: every round needs an election, and extra ones are harmless.
		m.args = append(m.args, "--max-round-trip", "60ms")
		m.start(t)
	}
	expectedData := newLedger(seed)
	for round := range rounds {
		writers := startProducers(t, expectedData, members, round, 50)
		writers.await(t, durabilityAcks)
		if round%3 == 2 || round == rounds-1 {
			// Keep one member down until the log has been truncated past its position.
			away := members[round%len(members)]
			away.kill(t)
			writers.await(t, 150)
		}
		for _, m := range members {
			m.kill(t)
		}
		for _, m := range members {
			m.start(t)
		}
		writers.await(t, durabilityProducers)
		writers.stop(t)
		for _, m := range members {
			if err := expectedData.compare(t.Context(), m.addr); err != nil {
				t.Fatalf("round %d: member %s: %v", round, m.id, err)
			}
		}
	}
	for _, m := range members {
		m.stop(t)
	}
	for _, m := range members {
		if err := expectedData.compareFile(t.Context(), filepath.Join(m.dir, "group-0", "state.db")); err != nil {
			t.Errorf("file of member %s: %v", m.id, err)
		}
	}
	installed := 0
	for _, m := range members {
		installed += m.installed
	}
	if installed == 0 {
		t.Error("no member installed a snapshot, so the test no longer covers that path")
	}
	t.Logf("%d rounds, %d values in %d buckets, %d snapshots installed", rounds, expectedData.values, len(expectedData.sketches), installed)
}

// process is a "dmt serve" child process.
type process struct {
	id, addr, dir string
	args          []string
	cmd           *exec.Cmd // nil while the process is stopped
	stderr        *lineBuffer
	installed     int // number of snapshots installed in earlier runs of this process
}

func newProcesses(t *testing.T, n int) []*process {
	t.Helper()
	addrs, err := loopback.FreeAddrs(n)
	if err != nil {
		t.Fatal(err)
	}
	var list []*process
	for i, addr := range addrs {
		p := &process{id: member.Name(i), addr: addr, dir: filepath.Join(t.TempDir(), member.Name(i))}
		p.args = []string{
			"serve", "--id", p.id, "--dir", p.dir, "--addr", addr,
			"--join", strings.Join(addrs, ","), "--bootstrap-expect", fmt.Sprint(n), "--retention", "forever",
			"--snapshot-entries", "8", "--trailing-logs", "2", "--snapshot-interval", "50ms", "--hold-log=0",
			"--max-round-trip", testRoundTrip.String(),
		}
		list = append(list, p)
	}
	t.Cleanup(func() {
		for _, p := range list {
			if p.cmd != nil {
				_ = p.cmd.Process.Kill()
				_ = p.cmd.Wait()
			}
			if t.Failed() && p.stderr != nil {
				t.Logf("log of member %s:\n%s", p.id, p.stderr)
			}
		}
	})
	return list
}

func (p *process) start(t *testing.T) {
	t.Helper()
	p.stderr = &lineBuffer{}
	p.cmd = exec.Command("dmt", p.args...)
	p.cmd.Stderr = p.stderr
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
}

// kill sends SIGKILL to the process, if it is running.
func (p *process) kill(t *testing.T) {
	t.Helper()
	if p.cmd == nil {
		return
	}
	if err := p.cmd.Process.Kill(); err != nil {
		t.Fatalf("member %s is gone already: %v", p.id, err)
	}
	exit := (*exec.ExitError)(nil)
	if err := p.cmd.Wait(); !errors.As(err, &exit) || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		t.Fatalf("member %s ended by itself: %v", p.id, err)
	}
	p.recordExit()
}

// stop sends SIGTERM and waits for the process to exit.
func (p *process) stop(t *testing.T) {
	t.Helper()
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := p.cmd.Wait(); err != nil {
		t.Fatalf("member %s: %v", p.id, err)
	}
	p.recordExit()
}

// recordExit marks the process as stopped and counts the snapshots that it installed.
func (p *process) recordExit() {
	p.cmd = nil
	p.installed += strings.Count(p.stderr.String(), `msg="state replaced"`)
}

// cellKey identifies the series and bucket of a value.
type cellKey struct {
	metric window.Metric
	node   string
	start  int64
}

// ledger holds the sketches that every member is expected to store.
type ledger struct {
	random *rand.Rand
	start  int64 // start of the first bucket, in Unix seconds

	mu       sync.Mutex // guards the fields below, and random
	sketches map[cellKey]*sketch.Sketch
	values   int
}

const (
	ledgerMetrics = 2
	ledgerNodes   = 12
	ledgerBuckets = 20
)

func newLedger(seed uint64) *ledger {
	return &ledger{
		random:   rand.New(rand.NewPCG(seed, 0)),
		start:    window.TenSeconds.Floor(time.Now().Unix()) - 10*ledgerBuckets,
		sketches: map[cellKey]*sketch.Sketch{},
	}
}

// draw returns a random value and records it in the ledger.
func (l *ledger) draw() (cellKey, int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := cellKey{
		metric: window.Metric(fmt.Sprintf("metric_%d", l.random.IntN(ledgerMetrics))),
		node:   fmt.Sprintf("node-%d", l.random.IntN(ledgerNodes)),
		start:  l.start + 10*l.random.Int64N(ledgerBuckets),
	}
	v := l.random.Int64N(2_000_000) - 500_000
	if l.sketches[k] == nil {
		l.sketches[k] = sketch.New(sketch.DefaultPrecision)
	}
	l.sketches[k].AddInt(v)
	l.values++
	return k, v
}

// compare checks the data of the member at addr against the ledger. The member may not have a
// leader yet.
func (l *ledger) compare(ctx context.Context, addr string) error {
	c, err := client.New([]string{addr}, client.Options{})
	if err != nil {
		return err
	}
	defer c.Close(ctx)
	missing := maps.Clone(l.sketches)
	for m := range ledgerMetrics {
		q := window.Query{
			Metric: window.Metric(fmt.Sprintf("metric_%d", m)), Quantiles: []float64{0.25, 0.5, 0.75},
			ByNode: true, Step: window.TenSeconds.Duration(),
		}
		// A linearizable query gives the current log index. The compared result is a stale read of
		// the member's own state at that index or later.
		now, err := c.Query(ctx, q)
		if err != nil {
			return err
		}
		q.Read = window.Stale
		var own window.Answer
		err = await(fmt.Sprintf("index %d at %s", now.AppliedIndex, addr), func() error {
			if own, err = c.Query(ctx, q); err == nil && own.AppliedIndex < now.AppliedIndex {
				err = fmt.Errorf("at %d", own.AppliedIndex)
			}
			return err
		})
		if err != nil {
			return err
		}
		for _, r := range own.Results {
			k := cellKey{q.Metric, r.Node, r.Span.From}
			want := missing[k]
			if want == nil {
				return fmt.Errorf("%v: %d unexpected values", k, r.Count)
			}
			delete(missing, k)
			if err := sameCell(r, want); err != nil {
				return fmt.Errorf("%v: %w", k, err)
			}
		}
	}
	for k, s := range missing {
		return fmt.Errorf("%v: all %d values are missing (%d buckets are missing)", k, s.Count(), len(missing))
	}
	return nil
}

func sameCell(r window.Result, want *sketch.Sketch) error {
	if r.Count != want.Count() || r.Min != want.Min() || r.Max != want.Max() {
		return fmt.Errorf("count %d, min %v, max %v; want %d, %v, %v", r.Count, r.Min, r.Max, want.Count(), want.Min(), want.Max())
	}
	for _, e := range r.Estimates {
		if q := want.Quantile(e.Q); q.Lower != e.Lower || q.Upper != e.Upper {
			return fmt.Errorf("quantile %v in [%v, %v], want [%v, %v]", e.Q, e.Lower, e.Upper, q.Lower, q.Upper)
		}
	}
	return nil
}

// compareFile compares every sketch in a stopped member's state file with the ledger, byte for
// byte.
func (l *ledger) compareFile(ctx context.Context, path string) error {
	db, err := storage.Open(path, storage.Options{})
	if err != nil {
		return err
	}
	defer db.Close()
	missing := maps.Clone(l.sketches)
	_, err = db.Walk(ctx, func(r storage.Row) error {
		if r.Node == window.AllNodes {
			return nil
		}
		k := cellKey{r.Metric, r.Node, r.Bucket.Start}
		want := missing[k]
		if want == nil {
			return fmt.Errorf("%v: unexpected row", k)
		}
		delete(missing, k)
		b, err := want.MarshalBinary()
		if err == nil && string(b) != string(r.Sketch) {
			err = fmt.Errorf("%v: stored sketch differs from the sketch of the added values", k)
		}
		return err
	})
	if err == nil && len(missing) > 0 {
		err = fmt.Errorf("%d rows are missing", len(missing))
	}
	return err
}

// producers is a group of clients that continuously add and flush values, and count
// acknowledgements.
type producers struct {
	acks    atomic.Int64
	done    context.CancelFunc
	workers sync.WaitGroup
	errs    chan error
}

func startProducers(t *testing.T, expectedData *ledger, members []*process, round, valuesPerFlush int) *producers {
	t.Helper()
	ctx, done := context.WithCancel(t.Context())
	l := &producers{done: done, errs: make(chan error, durabilityProducers)}
	for p := range durabilityProducers {
		// Each producer prefers a different member.
		var addrs []string
		for i := range members {
			addrs = append(addrs, members[(i+p+round)%len(members)].addr)
		}
		c, err := client.New(addrs, client.Options{Timeout: 2 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		l.workers.Go(func() {
			if err := l.produce(ctx, c, expectedData, valuesPerFlush); err != nil {
				l.errs <- fmt.Errorf("producer %d: %w", p, err)
			}
		})
	}
	return l
}

// produce adds values until ctx ends, and then waits until all are acknowledged.
func (l *producers) produce(ctx context.Context, c *client.Client, expectedData *ledger, valuesPerFlush int) error {
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*testTimeout)
	defer cancel()
	recorders := map[string]*client.Recorder{}
	for ctx.Err() == nil {
		for range valuesPerFlush {
			k, v := expectedData.draw()
			if recorders[k.node] == nil {
				recorders[k.node] = c.Recorder(k.node, client.RecorderOptions{})
			}
			recorders[k.node].AddIntAt(string(k.metric), time.Unix(k.start, 0), v)
		}
		if err := c.Flush(last); err != nil {
			return err
		}
		l.acks.Add(1)
	}
	return c.Close(last)
}

// await waits for n further acknowledgements.
func (l *producers) await(t *testing.T, n int64) {
	t.Helper()
	want := l.acks.Load() + n
	err := await("acknowledgements", func() error {
		select {
		case err := <-l.errs:
			t.Fatal(err)
		default:
		}
		if have := l.acks.Load(); have < want {
			return fmt.Errorf("%d of %d", have, want)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// stop returns when every value that was added is acknowledged.
func (l *producers) stop(t *testing.T) {
	t.Helper()
	l.done()
	l.workers.Wait()
	close(l.errs)
	for err := range l.errs {
		t.Fatal(err)
	}
}
