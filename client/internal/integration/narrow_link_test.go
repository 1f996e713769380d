package integration

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// backlog is a set of values, and a link that needs one to two minutes for them.
type backlog struct {
	*testing.T
	rng     *rand.Rand
	cluster *clustertest.Cluster
	link    *memnet.Link
	conns   sync.Map // its keys are the connections of all clients

	nodes      []string // of each value
	values     []int64
	leastBytes int // sent for the values on a perfect link

	beganAt     time.Time // start of the drain
	bytesBefore int
}

func drawBacklog(t *testing.T, rng *rand.Rand, members int) *backlog {
	b := &backlog{T: t, rng: rng, cluster: startCluster(t, members)}
	b.link = &memnet.Link{BytesPerSecond: 8000, RoundTrip: 600 * time.Millisecond}
	if rng.IntN(2) == 0 {
		b.link.BytesPerSecond += rng.IntN(20_000)
		b.link.RoundTrip = time.Duration(rng.IntN(600)) * time.Millisecond
	}
	t.Cleanup(func() { time.Sleep(10 * time.Second) }) // for the last packets

	// Long random names fill a link with little work for the cluster.
	for range b.link.BytesPerSecond * (70 + rng.IntN(60)) / 150 {
		name := make([]byte, 200)
		for i := range name {
			name[i] = byte('a' + rng.IntN(26))
		}
		for range 1 + rng.IntN(12) {
			b.nodes = append(b.nodes, string(name))
			b.values = append(b.values, int64(math.Exp(10+rng.NormFloat64())))
		}
	}

	b.record(b.cluster.Client(), "reference")
	b.must(b.cluster.Client().Flush(t.Context()))
	b.leastBytes = int(b.cluster.Client().Stats().BytesSent)
	return b
}

func (b *backlog) must(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (b *backlog) newClient(link *memnet.Link, spool string) *client.Client {
	transport := &http.Transport{MaxIdleConnsPerHost: 6}
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := link.DialContext(ctx, network, address)
		if err == nil {
			b.conns.Store(conn, nil)
		}
		return conn, err
	}
	b.Cleanup(transport.CloseIdleConnections)

	c, err := client.New(b.cluster.Addrs(), client.Options{
		HTTPClient: &http.Client{Transport: transport}, Spool: spool, Logger: slog.New(slog.DiscardHandler),
	})
	b.must(err)
	b.Cleanup(func() { c.Close(b.Context()) })
	return c
}

func (b *backlog) resetConnections() {
	for conn := range b.conns.Range {
		conn.(*memnet.Conn).SetLinger(0)
		conn.(*memnet.Conn).Close()
	}
}

func (b *backlog) record(c *client.Client, metric string) {
	tracker := c.MedianTracker(metric)
	for i, v := range b.values {
		tracker.AddValue(b.nodes[i], v)
	}
}

// recordDuringOutage returns at the end of an outage, before which c has measured its link.
func (b *backlog) recordDuringOutage(c *client.Client, link *memnet.Link, beforeEnd func()) {
	b.record(c, "earlier")
	b.must(c.Flush(b.Context()))

	outage := time.Duration(20+b.rng.IntN(200)) * time.Second
	link.Interrupt(outage + time.Second)
	b.record(c, "m")
	time.Sleep(outage)
	beforeEnd()
	time.Sleep(time.Second)
}

func (b *backlog) beginDrain() {
	b.beganAt = time.Now()
	b.bytesBefore, _ = b.link.CarriedBytes()
}

func (b *backlog) check() {
	took := time.Since(b.beganAt)
	sent, _ := b.link.CarriedBytes()
	timeRatio := took.Seconds() * float64(b.link.BytesPerSecond) / float64(b.leastBytes)
	byteRatio := float64(sent-b.bytesBefore) / float64(b.leastBytes)

	b.Logf("%d bytes at %d bytes/s and %v: %.2f times the time, %.2f times the bytes",
		b.leastBytes, b.link.BytesPerSecond, b.link.RoundTrip, timeRatio, byteRatio)
	if timeRatio > 1.5 || byteRatio > 1.4 {
		b.Error("want at most 1.5 times the time and 1.4 times the bytes")
	}

	b.checkValues()
}

func (b *backlog) checkValues() {
	answer, err := b.cluster.Client().Query(b.Context(), window.Query{Metric: "m"})
	b.must(err)
	sorted := slices.Sorted(slices.Values(b.values))
	want := float64(sorted[len(sorted)/2]+sorted[(len(sorted)-1)/2]) / 2
	median, _ := answer.Median()
	if count := answer.Results[0].Count; count != uint64(len(sorted)) || want < median.Lower.Float64() || want > median.Upper.Float64() {
		b.Errorf("%d values with the median %v, want %d and %v", count, median, len(sorted), want)
	}

	status, err := b.cluster.Client().Status(b.Context())
	if err != nil || len(status.ContinuingLoss) > 0 {
		b.Errorf("Status = %+v, %v, want no continuing loss", status, err)
	}
}

func TestNarrowLink_BacklogDrains(t *testing.T) {
	t.Parallel()
	seed := testenv.Seed(t)

	f := func(name string, members int, drain func(*backlog)) {
		for round := range testenv.Rounds(1, 3) {
			t.Run(fmt.Sprint(name, "/", round), func(t *testing.T) {
				testenv.InFakeTime(t, func(t *testing.T) {
					b := drawBacklog(t, rand.New(rand.NewPCG(seed, uint64(100*round+len(name)))), members)
					drain(b)
					b.check()
				})
			})
		}
	}

	f("memory", 1, func(b *backlog) {
		c := b.newClient(b.link, "")
		b.recordDuringOutage(c, b.link, func() {})
		b.beginDrain()
		for c.Stats().PendingBytes > 0 && time.Since(b.beganAt) < time.Hour {
			time.Sleep(time.Second)
		}
	})

	f("Close with a killed leader", 3, func(b *backlog) {
		c := b.newClient(b.link, "")
		clienthook.Of(c).BeginWith(b.cluster.Addr(b.cluster.Leader()))
		b.record(c, "m")

		// With short round trips, the first flush is in flight as a whole, and the kill wastes all of its time so far.
		b.closeAndKillLeader(c, 20)
	})

	f("killed leader after an outage", 3, func(b *backlog) {
		c := b.newClient(b.link, "")
		b.recordDuringOutage(c, b.link, func() {})
		b.closeAndKillLeader(c, 60)
	})

	// A fast link leaves batches of the full size in the spool.
	f("spool", 1, func(b *backlog) {
		dir, fast := b.TempDir(), &memnet.Link{BytesPerSecond: 1 << 30}
		first := b.newClient(fast, dir)
		b.recordDuringOutage(first, fast, func() { b.must(clienthook.Of(first).Kill()) })
		b.beginDrain()
		b.must(b.newClient(b.link, dir).Close(context.Background()))
	})

	f("load", 1, func(b *backlog) {
		b.beginDrain()
		l, err := b.newClient(b.link, "").Load(b.Context(), [16]byte{1}, client.LoadOptions{Timeout: 15 * time.Second})
		b.must(err)
		for i, v := range b.values {
			b.must(l.AddInt(b.Context(), "m", b.nodes[i], b.beganAt, v))
		}
		b.must(l.Finish(b.Context()))
	})
}

// The link works for 20 s and fails for 20 s in turn. No connection survives that, so no batch of the first flush
// can cross it.
func TestNarrowLink_BacklogCrossesALinkThatKeepsPausing(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	seed := testenv.Seed(t)
	for round := range testenv.Rounds(2, 12) {
		testenv.InFakeTime(t, func(t *testing.T) {
			b := drawBacklog(t, rand.New(rand.NewPCG(seed, uint64(round))), 1)
			b.link.SendBufferBytes = 16 << 10 // as for an upload on Linux
			c := b.newClient(b.link, []string{"", t.TempDir()}[round%2])
			b.record(c, "m")

			b.beginDrain()
			for c.Stats().AckedValues < uint64(len(b.values)) && time.Since(b.beganAt) < time.Hour {
				time.Sleep(20 * time.Second)
				b.link.Interrupt(20 * time.Second)
				b.resetConnections()
				time.Sleep(20 * time.Second)
			}

			timeRatio := time.Since(b.beganAt).Seconds() / 2 * float64(b.link.BytesPerSecond) / float64(b.leastBytes)
			t.Logf("%.2f times the time", timeRatio)
			if timeRatio > 4 {
				t.Errorf("took %.2f times as long as the link needs, want at most 4", timeRatio)
			}
			b.checkValues()
		})
	}
}

// closeAndKillLeader drains the backlog in Close, and kills the leader after 5 s to limitSeconds.
func (b *backlog) closeAndKillLeader(c *client.Client, limitSeconds int) {
	b.beginDrain()
	closed := make(chan error)
	go func() { closed <- c.Close(context.Background()) }()

	time.Sleep(time.Duration(5+b.rng.IntN(limitSeconds-5)) * time.Second)
	b.cluster.Kill(b.cluster.Leader())
	b.must(<-closed)
}
