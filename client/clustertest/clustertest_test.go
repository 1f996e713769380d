package clustertest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestCluster_IngestsThroughFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3, Options{Synctest: true})
		ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
		defer cancel()
		rec := c.Client().Recorder("node-1", client.RecorderOptions{})
		want := uint64(0)
		add := func(after string) {
			t.Helper()
			rec.AddInt("m", int64(want))
			want++
			if err := rec.Flush(ctx); err != nil {
				t.Fatalf("flush after %s: %v", after, err)
			}
			answer, err := c.Client().Query(ctx, window.Query{Metric: "m"})
			if err != nil || answer.Count() != want {
				t.Fatalf("query after %s: count %d, %v; want %d", after, answer.Count(), err, want)
			}
		}
		add("start")
		leader := c.Leader()
		c.Kill(leader)
		add("kill of the leader")
		c.Restart(leader)
		c.WaitReady()
		c.WaitEqual()
		leader = c.Leader()
		c.Partition(leader)
		add("partition of the leader")
		c.Heal()
		c.WaitEqual()
		c.Stop(c.Leader())
		add("stop of the leader")
		for i := range c.Len() {
			if c.Server(i) == nil {
				c.Restart(i)
			}
		}
		c.Add()
		add("a fourth member")
		c.WaitEqual()
	})
}

// On real sockets Start restarts member 0, which must leave no alarm behind.
func TestStart_ReturnsAHealthyCluster(t *testing.T) {
	c := Start(t, 3)
	s := c.Server(c.Leader()).Node().Status()
	if len(s.Alarms) > 0 || s.FailuresTolerated != 1 {
		t.Errorf("status after Start: alarms %v, %d failures tolerated; want none and 1", s.Alarms, s.FailuresTolerated)
	}
}

// On real sockets the leader survives a pause of twice the production election timeout. This
// includes member 0, which starts with that timeout.
func TestStart_LeaderOutlastsAPause(t *testing.T) {
	c := Start(t, 3)
	if leader := c.Leader(); leader != 0 {
		if err := c.Server(leader).Node().Transfer(t.Context(), "m1"); err != nil {
			t.Fatal(err)
		}
	}
	leader := c.Leader()
	term := c.Server(leader).Node().Status().Term
	c.Partition(leader)
	time.Sleep(600 * time.Millisecond)
	c.Heal()
	if _, err := c.Client().AddValues(t.Context(), "m", "n", []int64{1}, nil, ""); err != nil {
		t.Fatal(err)
	}
	if got := c.Server(c.Leader()).Node().Status().Term; got != term {
		t.Errorf("term %d after the pause, want %d", got, term)
	}
}

// probe sends a health check to member i on a new connection, and waits up to timeout for the
// response.
func probe(c *Cluster, i int, timeout time.Duration) error {
	conn, err := c.DialContext(context.Background(), "tcp", c.Addr(i))
	if err != nil {
		return err
	}
	defer conn.Close()
	return sendHealthCheck(conn, timeout)
}

func sendHealthCheck(conn net.Conn, timeout time.Duration) error {
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if _, err := fmt.Fprintf(conn, "GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		return err
	}
	_, err := conn.Read(make([]byte, 4096))
	return err
}

func TestPartition_BlocksBothDirections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3, Options{Synctest: true})
		cut, leader := c.Follower(), c.Leader()
		old, err := c.DialContext(t.Context(), "tcp", c.Addr(cut))
		if err != nil {
			t.Fatal(err)
		}
		defer old.Close()
		if err := sendHealthCheck(old, waitTimeout); err != nil {
			t.Errorf("before the partition: %v", err)
		}
		c.Partition(cut)
		const soon = 200 * time.Millisecond
		// Peers must see only timeouts: no reset, EOF or refused connection.
		if err := sendHealthCheck(old, soon); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a client that was connected gets %v, want nothing", err)
		}
		if err := probe(c, cut, soon); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a client that dials gets %v, want nothing", err)
		}
		ctx, cancel := context.WithTimeout(context.Background(), soon)
		defer cancel()
		if _, err := c.members[cut].link.dial(ctx, c.Addr(leader)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the member that is cut off dials: %v, want its time-out", err)
		}
		if err := probe(c, leader, waitTimeout); err != nil {
			t.Errorf("a client does not reach the leader: %v", err)
		}
		c.pollUntil("the member to notice", func() string {
			if id, _ := c.Server(cut).Node().Leader(); id != "" {
				return "it still knows a leader: " + id
			}
			return ""
		})
		c.Heal()
		if err := probe(c, cut, waitTimeout); err != nil {
			t.Errorf("after the partition: %v", err)
		}
		// The request sent during the partition was only delayed.
		if err := old.SetReadDeadline(time.Now().Add(waitTimeout)); err != nil {
			t.Fatal(err)
		}
		if n, err := old.Read(make([]byte, 4096)); n == 0 || err != nil {
			t.Errorf("the request of the partition gets a response after the partition with %d bytes, %v", n, err)
		}
		c.WaitEqual()
	})
}

// The member never sees a connection that was opened and closed during a partition, but it accepts
// one that is still waiting.
func TestPartition_DropsAbandonedConnections(t *testing.T) {
	l, err := newSimulatedLink(loopbackNetwork{})
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	listener := l.listen()
	l.partition()
	awaitConns := func(want int) {
		for n := -1; n != want; time.Sleep(time.Millisecond) {
			l.mu.Lock()
			n = len(l.conns)
			l.mu.Unlock()
		}
	}
	dialAndWrite := func(text string) net.Conn {
		far, err := net.Dial("tcp", l.address())
		if err != nil {
			t.Fatal(err)
		}
		awaitConns(1)
		if _, err := far.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
		return far
	}
	if err := dialAndWrite("gone").Close(); err != nil {
		t.Fatal(err)
	}
	awaitConns(0)
	defer dialAndWrite("here").Close()
	l.heal()
	near, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 4)
	if _, err := io.ReadFull(near, got); err != nil || string(got) != "here" {
		t.Errorf("the member reads %q, %v; want the one that waited", got, err)
	}
}

// A read deadline that expires during a partition loses no data.
func TestConn_KeepsDataAfterReadTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, err := newSimulatedLink(inMemoryNetwork{new(memnet.Network)})
		if err != nil {
			t.Fatal(err)
		}
		defer l.close()
		listener := l.listen()
		far, err := l.network.DialContext(t.Context(), "tcp", l.address())
		if err != nil {
			t.Fatal(err)
		}
		defer far.Close()
		near, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		l.partition()
		if _, err := far.Write([]byte("late")); err != nil {
			t.Fatal(err)
		}
		short := func() error { return near.SetDeadline(time.Now().Add(20 * time.Millisecond)) }
		for range 2 {
			if err := short(); err != nil {
				t.Fatal(err)
			}
			if n, err := near.Read(make([]byte, 9)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("Read during the partition = %d, %v", n, err)
			}
			if n, err := near.Write([]byte("x")); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("Write during the partition = %d, %v", n, err)
			}
		}
		l.heal()
		if err := near.SetDeadline(time.Time{}); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 4)
		for i := range 2 { // read in two parts
			if _, err := io.ReadFull(near, got[2*i:2*i+2]); err != nil {
				t.Fatal(err)
			}
		}
		if string(got) != "late" {
			t.Errorf("read %q after the partition", got)
		}

		// Close unblocks pending reads and writes, but the peer does not see it yet.
		l.partition()
		woken := make(chan error, 2)
		go func() { _, err := near.Read(make([]byte, 1)); woken <- err }()
		go func() { _, err := near.Write([]byte("x")); woken <- err }()
		if err := near.Close(); err != nil {
			t.Error(err)
		}
		for range 2 {
			if err := <-woken; err == nil {
				t.Error("read or wrote over a closed connection")
			}
		}
		if err := far.SetReadDeadline(time.Now().Add(50 * time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		if _, err := far.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the other side gets %v during the partition, want nothing", err)
		}
		l.heal()
		if err := far.SetReadDeadline(time.Now().Add(waitTimeout)); err != nil {
			t.Fatal(err)
		}
		if _, err := far.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the other side gets %v after the partition, want the end", err)
		}
	})
}

// fatalRecorder is a testing.TB that records the message of Fatalf.
type fatalRecorder struct {
	testing.TB
	messages chan string
}

func (f fatalRecorder) Helper() {}

func (f fatalRecorder) Fatalf(format string, args ...any) {
	f.messages <- fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func TestWaitEqual_FailsWhenMembersDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3, Options{Synctest: true})
		c.WaitEqual()
		s := sketch.New(sketch.DefaultPrecision)
		s.AddInt(1)
		b, err := s.AppendBinary(nil)
		if err != nil {
			t.Fatal(err)
		}
		// Partition all members, so that their applied indexes stay fixed.
		follower := c.Follower()
		db := c.Server(follower).Node().Store()
		leader := c.Server(c.Leader()).Node().Store()
		for i := range c.Len() {
			c.Partition(i)
		}
		index, term := leader.Applied()
		if mine, _ := db.Applied(); mine > index {
			index = mine
		}
		outcomes, err := db.Apply(&storage.Entry{Index: index + 1, Term: term, ClockMs: time.Now().UnixMilli(), Kind: storage.KindBatches, Batches: []storage.Batch{{
			Producer: storage.ProducerID{1}, Seq: 1, SeenMs: time.Now().UnixMilli(),
			Deltas: []storage.Delta{{Metric: "m", Node: "a", Start: 0, Sketch: b, Count: 1}},
		}}})
		if err != nil || outcomes[0].Status != storage.Applied {
			t.Fatalf("apply: %v, %v", outcomes, err)
		}
		if _, err := leader.Apply(&storage.Entry{Index: index + 1, Term: term, ClockMs: time.Now().UnixMilli(), Kind: storage.KindTick}); err != nil {
			t.Fatal(err)
		}
		f := fatalRecorder{t, make(chan string, 1)}
		pair := &Cluster{t: f, members: []*member{c.members[c.indexOf(leader)], c.members[follower]}}
		go pair.waitForEqualState(0)
		if said := <-f.messages; !strings.Contains(said, "differ at index") || !strings.Contains(said, "rows") {
			t.Errorf("waitForEqualState failed with %q", said)
		}
	})
}

// indexOf returns the index of the member that owns db.
func (c *Cluster) indexOf(db *storage.DB) int {
	for i, m := range c.members {
		if m.srv != nil && m.srv.Node().Store() == db {
			return i
		}
	}
	return -1
}
