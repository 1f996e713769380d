package main

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"log/slog"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// TestLoad_Histories runs each of loadHistories against a cluster of its own. After every command, the cluster must
// have exactly the values that the history expects, in each label set, node and bucket.
func TestLoad_Histories(t *testing.T) {
	t.Parallel()
	seed := testenv.Seed(t)

	for _, h := range loadHistories {
		t.Run(h.name, func(t *testing.T) {
			t.Parallel()
			for round := range testenv.Rounds(1, 2) {
				t.Run(fmt.Sprint(round), func(t *testing.T) {
					random := rand.New(rand.NewPCG(seed, uint64(round)<<32|uint64(crc32.ChecksumIEEE([]byte(h.name)))))
					h.run(startHistoryMember(t, random).newUser())
				})
			}
		})
	}
}

// TestLoad_ProcessHistories runs processHistories against three members. The members and the commands are processes,
// and a kill is SIGKILL.
func TestLoad_ProcessHistories(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	seed := testenv.Seed(t)

	for i, h := range processHistories {
		t.Run(h.name, func(t *testing.T) {
			t.Parallel()
			h.run(startHistoryProcesses(t, rand.New(rand.NewPCG(seed, uint64(i)))).newUser())
		})
	}
}

// By the command's clock, the rows have expired. The cluster still accepts them, so they must meet its covers.
func TestLoad_FollowsTheClockOfTheCluster(t *testing.T) {
	t.Parallel()
	u := startHistoryMemberAt(t, rand.New(rand.NewPCG(1, 2)), time.Now().Unix()-999*aDay).newUser()

	rows := u.requests(u.now-anHour, 300, 2, "a")
	u.load(rows[:200]).succeeds()
	u.load(rows[100:]).isRefused()
}

// The times of a history are Unix seconds.
const (
	aMinute = 60
	anHour  = 60 * aMinute
	aDay    = 24 * anHour
)

// historyCluster is the cluster of one history. It has the standard retention, so old rows land in wide buckets.
type historyCluster struct {
	t      *testing.T
	random *rand.Rand
	dir    string
	addrs  []string
	client *client.Client

	now int64 // the cluster's time at the start
	old int64 // a local midnight in the tier of 10 minutes, an hour or a day

	names, files, rows int // how many have been made

	// A cluster has either one member in this process, with a clock of its own, or several processes.
	member    *server.Server
	ahead     atomic.Int64
	processes []*process
}

func newHistoryCluster(t *testing.T, random *rand.Rand, now int64) *historyCluster {
	c := &historyCluster{t: t, random: random, dir: t.TempDir(), now: now}
	c.old = c.midnight(oneOf(random, 8, 30, 120)) - oneOf[int64](random, 0, 1, 2)*anHour
	return c
}

// startHistoryMember starts one member. Its clock begins yesterday, so that the seed decides the time of day.
func startHistoryMember(t *testing.T, random *rand.Rand) *historyCluster {
	return startHistoryMemberAt(t, random, (time.Now().Unix()/aDay-1)*aDay+random.Int64N(aDay))
}

func startHistoryMemberAt(t *testing.T, random *rand.Rand, now int64) *historyCluster {
	c := newHistoryCluster(t, random, now)
	c.ahead.Store(int64(time.Until(time.Unix(now, 0))))

	t.Cleanup(c.stopMember)
	c.restartMember(server.Limits{})
	return c
}

func (c *historyCluster) restartMember(limits server.Limits) {
	c.stopMember()

	var err error
	c.member, err = server.Start(c.t.Context(), server.Options{Listen: "127.0.0.1:0", Limits: limits, Raft: raftfsm.Options{
		Dir: filepath.Join(c.dir, "member"), MinFreeDisk: -1, Tiers: window.StandardTiers(),
		Now: func() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) },
	}})
	c.must(err)
	c.must(c.member.WaitReady(c.t.Context()))

	c.addrs = []string{c.member.Addr()}
	c.client, err = client.New(c.addrs, client.Options{Timeout: testTimeout})
	c.must(err)
}

func (c *historyCluster) stopMember() {
	if c.client != nil {
		c.must(c.client.Close(context.Background()))
	}
	if c.member != nil {
		c.must(c.member.Shutdown(context.Background()))
	}
}

func startHistoryProcesses(t *testing.T, random *rand.Rand) *historyCluster {
	c := newHistoryCluster(t, random, time.Now().Unix())
	c.processes = newProcesses(t, 3)
	for _, p := range c.processes {
		retention := slices.Index(p.args, "--retention")
		p.args = slices.Delete(p.args, retention, retention+2)
		c.addrs = append(c.addrs, p.addr)
	}

	var err error
	c.client, err = client.New(c.addrs, client.Options{Timeout: testTimeout, Logger: slog.New(slog.DiscardHandler)})
	c.must(err)
	t.Cleanup(func() { c.must(c.client.Close(context.Background())) })

	c.startAllMembers()
	return c
}

// startAllMembers starts the processes that are not running, and waits until the cluster can lose one.
func (c *historyCluster) startAllMembers() {
	for _, p := range c.processes {
		if p.cmd == nil {
			p.start(c.t)
		}
	}

	c.must(await("three voters", func() error {
		status, err := c.client.Status(c.t.Context())
		if err != nil {
			return err
		}
		voters := slices.DeleteFunc(status.Members, func(m client.Member) bool { return !m.Voter || !m.Reachable })
		if len(voters) < len(c.processes) {
			return fmt.Errorf("%d voters are reachable", len(voters))
		}
		return nil
	}))
}

// passDays moves the cluster's clock forward, so that buckets are rolled up and producers expire.
func (c *historyCluster) passDays(days int) {
	c.t.Logf("%d days pass", days)
	c.ahead.Add(int64(days) * int64(24*time.Hour))

	// The log clock moves with the next entry.
	c.must(await("the clock to move", func() error {
		clock, err := c.client.AcceptClock(c.t.Context())
		if err != nil {
			return err
		}
		if lag := time.Until(clock.Expiry) - time.Duration(c.ahead.Load()); lag.Abs() > time.Hour {
			return fmt.Errorf("the expiry clock is at %v", clock.Expiry)
		}
		return nil
	}))
}

func (c *historyCluster) midnight(daysAgo int) int64 {
	return (c.now/aDay - int64(daysAgo)) * aDay
}

func (c *historyCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func inAnyOrder[T any](random *rand.Rand, items ...T) []T {
	items = slices.Clone(items)
	random.Shuffle(len(items), func(i, j int) { items[i], items[j] = items[j], items[i] })
	return items
}

// fileRow is one row of a file.
type fileRow struct {
	id    int
	hasID bool // the line shows the ID, as a log shows that of a request
	time  int64
	node  string
	route string // the value of the only label, if there is one
	value int64  // below 180, so that it has a bin of its own
}

// fileRows are the rows of a file.
type fileRows []fileRow

// sensor returns a reading of each node every step seconds. It has only three values, and no IDs. Each letter of nodes
// is a node.
func (c *historyCluster) sensor(start, length, step int64, nodes string) (rows fileRows) {
	for at := start; at < start+length; at += step {
		for _, node := range nodes {
			c.rows++
			rows = append(rows, fileRow{id: c.rows, time: at, node: string(node), value: 40 + c.random.Int64N(3)})
		}
	}
	return rows
}

// requests returns a sorted log whose rows are meanGap seconds apart on average. Each letter of nodes is a node.
func (c *historyCluster) requests(start int64, count int, meanGap float64, nodes string) (rows fileRows) {
	elapsed := 0.0
	for range count {
		elapsed += c.random.ExpFloat64() * meanGap
		node := string(nodes[c.random.IntN(len(nodes))])

		c.rows++
		rows = append(rows, fileRow{id: c.rows, hasID: true, time: start + int64(elapsed), node: node, value: 10 + c.random.Int64N(140)})
	}
	return rows
}

// fleet returns one reading of each of many nodes.
func (c *historyCluster) fleet(at int64, nodes int) fileRows {
	rows := c.sensor(at, 1, 1, strings.Repeat("a", nodes))
	for i := range rows {
		rows[i].node = fmt.Sprint("web-", i)
	}
	return rows
}

// delayed dates each row back by up to limit seconds, as a server does that logs a request's start when it ends.
func (c *historyCluster) delayed(rows fileRows, limit float64) fileRows {
	return rows.changed(func(m *fileRow) { m.time -= int64(min(limit, c.random.ExpFloat64()*limit/5)) })
}

// routed gives each row one of the routes.
func (c *historyCluster) routed(rows fileRows, routes ...string) fileRows {
	return rows.changed(func(m *fileRow) { m.route = oneOf(c.random, routes...) })
}

func (rows fileRows) changed(change func(*fileRow)) fileRows {
	rows = slices.Clone(rows)
	for i := range rows {
		change(&rows[i])
	}
	return rows
}

func (rows fileRows) where(keep func(fileRow) bool) fileRows {
	return slices.DeleteFunc(slices.Clone(rows), func(m fileRow) bool { return !keep(m) })
}

// between includes both ends.
func (rows fileRows) between(first, last int64) fileRows {
	return rows.where(func(m fileRow) bool { return first <= m.time && m.time <= last })
}

func (rows fileRows) after(at int64) fileRows { return rows.between(at+1, math.MaxInt64) }

func (rows fileRows) reversed() fileRows {
	rows = slices.Clone(rows)
	slices.Reverse(rows)
	return rows
}

func (rows fileRows) split(size int) []fileRows { return slices.Collect(slices.Chunk(rows, size)) }

func (rows fileRows) tail(count int) fileRows { return rows[max(0, len(rows)-count):] }

func compareRowTimes(a, b fileRow) int { return cmp.Compare(a.time, b.time) }

func (rows fileRows) firstTime() int64 { return slices.MinFunc(rows, compareRowTimes).time }

func (rows fileRows) lastTime() int64 { return slices.MaxFunc(rows, compareRowTimes).time }

// csv returns the text of a file. The value is the last column.
func (rows fileRows) csv() string {
	var b strings.Builder
	b.WriteString("time,node,")
	if rows[0].hasID {
		b.WriteString("request,")
	}
	if rows[0].route != "" {
		b.WriteString("route,")
	}
	b.WriteString("value\n")

	for _, m := range rows {
		fmt.Fprintf(&b, "%d,%s,", m.time, m.node)
		if m.hasID {
			fmt.Fprintf(&b, "r%d,", m.id)
		}
		if m.route != "" {
			b.WriteString(m.route + ",")
		}
		fmt.Fprintln(&b, m.value)
	}
	return b.String()
}
