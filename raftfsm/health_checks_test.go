package raftfsm

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/logstore"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const testMinFree = 1 << 30

// testDisks simulates the free disk space of members, keyed by ID. Unlisted members have plenty.
type testDisks struct{ free sync.Map }

func (d *testDisks) tune(o *Options) {
	id := o.ID
	o.MinFreeDisk = testMinFree
	o.freeDiskBytes = func(string) int64 {
		free, ok := d.free.Load(id)
		if !ok {
			return 1 << 40
		}
		return free.(int64)
	}
}

// set changes the free space of members and waits until the leader has polled them.
func (d *testDisks) set(free int64, members ...*testMember) {
	synctest.Wait() // a health check in progress would see only some of the changes
	for _, m := range members {
		d.free.Store(m.id, free)
	}
	time.Sleep(2 * healthCheckInterval)
}

// diskAlarms returns the texts of the leader's disk_full alarms.
func diskAlarms(c *testCluster) (texts []string) {
	for _, a := range c.leader().running().Status().AlarmDetails {
		if a.Name == "disk_full" {
			texts = append(texts, a.Text)
		}
	}
	return texts
}

// Any one of three voters may be low on disk space. Until space is freed, it receives no entries,
// is not the leader, and counts as failed. Writes continue.
func TestDisk_LowVoterIsSuspended(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disks testDisks
		c := startInmemCluster(t, 3, disks.tune)
		for i, m := range append(c.followers(), c.leader()) {
			disks.set(testMinFree-1, m)
			before, _ := m.running().db.Applied()
			c.ingest(testBatch(t, 1, uint64(i)+1, "n", 1))
			time.Sleep(tickInterval)
			if after, _ := m.running().db.Applied(); c.leader() == m || after != before {
				t.Errorf("%s is short of disk: leads %v, went from entry %d to %d", m.id, c.leader() == m, before, after)
			}
			if texts := diskAlarms(c); len(texts) != 1 || !strings.HasPrefix(texts[0], m.id+" at "+m.addr+" has 1024.0 MiB") {
				t.Errorf("with %s short of disk the leader reports %q", m.id, texts)
			}
			if s := c.leader().running().Status(); s.FailuresTolerated != 0 {
				t.Errorf("with %s short of disk the cluster tolerates %d failures", m.id, s.FailuresTolerated)
			}
			began := time.Now()
			if _, err := queryCount(t, m.running(), window.Linearizable, readDeadline); !errors.Is(err, ErrTooStale) || time.Since(began) > time.Second {
				t.Errorf("read at the suspended member %s returned after %v: %v, want ErrTooStale at once", m.id, time.Since(began), err)
			}
			disks.set(testMinFree, m)
			c.awaitCounts(map[string]uint64{"n": uint64(i) + 1})
			disks.set(2*testMinFree, m)
			if s := c.leader().running().Status(); len(s.Alarms) > 0 || s.FailuresTolerated != 1 {
				t.Errorf("with room again: alarms %v, tolerates %d failures", s.Alarms, s.FailuresTolerated)
			}
		}
	})
}

// If no quorum has enough disk space, ingestion is rejected with an error that names the full
// voters. Admin commands still work.
func TestDisk_WritesAreRejectedWithoutAQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disks testDisks
		c := startInmemCluster(t, 3, disks.tune)
		short := c.followers()
		disks.set(200<<20, short...)
		n := c.leader().running()
		_, err := n.Ingest(context.Background(), []storage.Batch{testBatch(t, 1, 1, "n", 1)})
		for _, m := range short {
			if want := m.id + " has 200.0 MiB of disk free and needs 1024.0 MiB"; !errors.Is(err, ErrDiskFull) || !strings.Contains(err.Error(), want) {
				t.Errorf("a batch with one voter that has room: %v, want %q", err, want)
			}
		}
		if err := n.SetRetention(context.Background(), n.Status().Tiers); err != nil {
			t.Errorf("a command: %v", err)
		}
		disks.set(testMinFree, short[0])
		c.ingest(testBatch(t, 1, 1, "n", 1))
		disks.set(testMinFree, short[1])
		c.awaitCounts(map[string]uint64{"n": 1})
	})
}

// Replication to a voter that needs a snapshot resumes once the snapshot fits next to its state
// file.
func TestDisk_ResumesWhenASnapshotFits(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disks testDisks
		c := startInmemCluster(t, 3, func(o *Options) {
			disks.tune(o)
			o.SnapshotEntries, o.TrailingLogs, o.SnapshotInterval = 10, 1, time.Second
		})
		m := c.followers()[0]
		disks.set(0, m)
		c.ingestMany(1, 1, 3, "n", 1)
		n := c.leader().running()
		if err := n.Snapshot(context.Background()); err != nil {
			t.Fatal(err)
		}
		size := n.db.SizeBytes()
		disks.set(testMinFree+size-1, m)
		if texts := diskAlarms(c); len(texts) != 1 || m.running().Stats().Installs > 0 {
			t.Errorf("without room for a snapshot: alarms %q, %d installs", texts, m.running().Stats().Installs)
		}
		c.ingestMany(1, 4, 30, "n", 1)
		time.Sleep(2 * time.Second)
		if s := n.Status(); len(s.LogHolds) > 0 || s.LogEntries > 12 {
			t.Error("the log is kept for a member that gets no entries and needs a snapshot")
		}
		disks.set(testMinFree+n.db.SizeBytes(), m)
		c.awaitCounts(map[string]uint64{"n": 30})
		synctest.Wait() // for the end of the install
		if m.running().Stats().Installs == 0 {
			t.Error("the member got no snapshot")
		}
	})
}

func TestDefaultMinFreeDisk_ScalesWithTheVolume(t *testing.T) {
	o := Options{}.withDefaults()
	for volume, want := range map[int64]int64{
		-1: 1 << 30, 0: 1 << 30, 64 << 20: 16 << 20, 1 << 30: 256 << 20, 4 << 30: 1 << 30, 1 << 40: 1 << 30,
	} {
		if got := o.defaultMinFreeDisk(volume); got != want {
			t.Errorf("defaultReserve(%d) = %d, want %d", volume, got, want)
		}
	}
}

// A leader with a slow disk transfers leadership only if a quorum of the other members has fast
// disks.
func TestDisk_SlowLeaderTransfersLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var takes sync.Map // append latency, keyed by member ID
		c := startInmemCluster(t, 3, func(o *Options) {
			id := o.ID
			o.TimeoutScale = 5 // on this transport heartbeats wait for appends
			o.beforeAppend = func() {
				d, slow := takes.Load(id)
				if !slow {
					d = 5 * time.Millisecond
				}
				time.Sleep(d.(time.Duration))
			}
		})
		seq := uint64(0)
		// load writes for the given time or until the leader changes, and returns the current
		// leader.
		load := func(lasts time.Duration) (leader *testMember) {
			first := c.leader()
			for began := time.Now(); time.Since(began) < lasts && c.leader() == first; time.Sleep(100 * time.Millisecond) {
				seq++
				c.ingest(testBatch(t, 1, seq, "n", 1))
			}
			return c.leader()
		}
		first := load(10 * time.Second)
		takes.Store(first.id, 600*time.Millisecond)
		second := load(time.Minute)
		if second == first {
			t.Errorf("%s is still the leader with a slow disk", first.id)
		}
		takes.Store(second.id, 300*time.Millisecond)
		if third := load(15 * time.Second); third != second {
			t.Errorf("%s leads after %s, while only one of three disks is fast", third.id, second.id)
		}
	})
}

// stuckDisk makes the appends of one member hang.
type stuckDisk struct {
	mu       sync.Mutex // guards the fields below
	id       string
	released chan struct{}
}

func (d *stuckDisk) beforeAppend(id string) {
	d.mu.Lock()
	stuck, back := d.id == id, d.released
	d.mu.Unlock()
	if stuck {
		<-back
	}
}

func (d *stuckDisk) stall(id string) (release func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	back := make(chan struct{})
	d.id, d.released = id, back
	return func() {
		d.mu.Lock()
		d.id = ""
		d.mu.Unlock()
		close(back)
	}
}

// Raft would keep sending heartbeats for a leader whose disk hangs. The other members must still
// elect a leader that can write.
func TestStall_LeaderLosesLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disk stuckDisk
		c := startInmemCluster(t, 3, func(o *Options) {
			id := o.ID
			o.beforeAppend = func() { disk.beforeAppend(id) }
		})
		c.ingest(testBatch(t, 1, 1, "n", 1))
		old := c.leader()
		release := sync.OnceFunc(disk.stall(old.id))
		t.Cleanup(release)
		began := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), logstore.StallThreshold+time.Second)
		defer cancel()
		if _, err := old.running().Ingest(ctx, []storage.Batch{testBatch(t, 1, 2, "n", 1)}); !errors.Is(err, ErrIndeterminate) {
			t.Errorf("a batch that hangs in the log = %v, want ErrIndeterminate", err)
		}
		if out := c.ingest(testBatch(t, 1, 2, "n", 1)); out.Status != storage.Applied {
			t.Errorf("the same batch at the next leader is %v, want applied", out.Status)
		}
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("writes went on after %v", took)
		}
		if next := c.leader(); next == old {
			t.Error("the member with the stalled disk leads")
		}
		n := old.running()
		if n.IsLeader() || !slices.Contains(n.Status().Alarms, "disk_stalled") {
			t.Errorf("the old leader reports that it leads: %v, alarms %v", n.IsLeader(), n.Status().Alarms)
		}
		var not NotLeaderError
		if _, err := n.Ingest(context.Background(), []storage.Batch{testBatch(t, 1, 3, "n", 1)}); !errors.As(err, &not) {
			t.Errorf("a batch at the old leader = %v, want a NotLeaderError", err)
		}
		if got, err := queryCount(t, n, window.Linearizable, time.Second); err == nil && got != 2 {
			t.Errorf("the old leader returns %d, want 2 or an error", got)
		}
		release()
		c.awaitCounts(map[string]uint64{"n": 2})
		if a := n.Status().Alarms; slices.Contains(a, "disk_stalled") {
			t.Errorf("alarms with the disk back: %v", a)
		}
	})
}

// A disk that is merely slow is not stalled.
func TestStall_SlowDiskKeepsLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var slow atomic.Bool
		c := startInmemCluster(t, 1, func(o *Options) {
			o.beforeAppend = func() {
				if slow.Load() {
					time.Sleep(logstore.StallThreshold - time.Millisecond)
				}
			}
		})
		n := c.leader().running()
		slow.Store(true)
		for seq := uint64(1); seq <= 10; seq++ {
			if _, err := n.Ingest(context.Background(), []storage.Batch{testBatch(t, 1, seq, "n", 1)}); err != nil {
				t.Errorf("batch %d on a slow disk: %v", seq, err)
			}
		}
		if a := n.Status().Alarms; len(a) != 0 || !n.IsLeader() {
			t.Errorf("on a slow disk: leader %v, alarms %v", n.IsLeader(), a)
		}
	})
}

// A leader with a skewed clock raises the alarm, rejects writes and transfers leadership. The log
// clock is unaffected.
func TestSkew_LeaderTransfersLeadership(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, skew := range []time.Duration{2 * time.Minute, -2 * time.Minute, 10 * 365 * 24 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex // guards off
			off := make(map[string]time.Duration)
			c := startInmemCluster(t, 3, func(o *Options) {
				id := o.ID
				o.Now = func() time.Time {
					mu.Lock()
					defer mu.Unlock()
					return time.Now().Add(off[id])
				}
			})
			c.ingest(testBatch(t, 1, 1, "n", 1))
			old := c.leader()
			time.Sleep(2 * healthCheckInterval)
			mu.Lock()
			off[old.id] = skew
			mu.Unlock()
			eventually(t, 10*time.Second, func() string {
				if old.running().IsLeader() {
					return "the member with the skewed clock is still the leader"
				}
				return ""
			})
			next := c.leader()
			c.ingest(testBatch(t, 1, 2, "n", 1))
			time.Sleep(time.Minute)
			if c.leader() != next {
				t.Errorf("skew %v: leadership moved again", skew)
			}
			if a := next.running().Status().Alarms; !slices.Contains(a, "clock_skew") {
				t.Errorf("skew %v: alarms at the next leader are %v", skew, a)
			}
			if d := time.Now().UnixMilli() - next.running().ClockMs(); d < 0 || d > 2*tickInterval.Milliseconds() {
				t.Errorf("skew %v: the log clock is %d ms behind", skew, d)
			}
			c.awaitCounts(map[string]uint64{"n": 2})
		})
	}
}

func TestSkew_RejectsWrites(t *testing.T) {
	bubble(t, func(t *testing.T) { // fake time keeps the next health check from clearing the flag
		c := startInmemCluster(t, 1, nil)
		n := c.members[0].running()
		synctest.Wait()
		n.memberHealth.clockSkewed.Store(true)
		_, err := n.Ingest(t.Context(), []storage.Batch{testBatch(t, 1, 1, "n", 1)})
		if !errors.Is(err, ErrClockSkew) || !errors.Is(err, ErrNoLeader) {
			t.Errorf("Ingest at a leader with a wrong clock = %v, want ErrClockSkew", err)
		}
		if a := n.Status().Alarms; !slices.Contains(a, "clock_skew") {
			t.Errorf("alarms = %v, want clock_skew", a)
		}
		if stop := n.Status().WriteStop; stop != "clock_skew" {
			t.Errorf("WriteStop = %v, want clock_skew", stop)
		}
	})
}

// A follower with a stalled disk causes no change of leader, and the leader raises an alarm for it.
func TestStall_FollowerRaisesAlarm(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disk stuckDisk
		c := startInmemCluster(t, 3, func(o *Options) {
			id := o.ID
			o.beforeAppend = func() { disk.beforeAppend(id) }
		})
		leader := c.leader()
		release := disk.stall(c.followers()[0].id)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(logstore.StallThreshold + 2*healthCheckInterval)
		if a := leader.running().Status().Alarms; !slices.Contains(a, "disk_stalled") || !leader.running().IsLeader() {
			t.Errorf("alarms of the leader: %v, want disk_stalled", a)
		}
		if stop := leader.running().Status().WriteStop; stop != "" {
			t.Errorf("WriteStop = %v, want none while a quorum can append", stop)
		}
		release()
		time.Sleep(2 * healthCheckInterval)
		if a := leader.running().Status().Alarms; len(a) > 0 {
			t.Errorf("alarms with the disk back: %v", a)
		}
		c.awaitCounts(map[string]uint64{"n": 1})
	})
}

// The only voter keeps leading, so the status has no other sign that writes fail.
func TestStall_OfTheOnlyVoterStopsWrites(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disk stuckDisk
		c := startInmemCluster(t, 1, func(o *Options) {
			id := o.ID
			o.beforeAppend = func() { disk.beforeAppend(id) }
		})
		leader := c.leader().running()
		defer disk.stall(leader.id)()

		leader.raft.Barrier(0) // appends an entry, without waiting for it
		time.Sleep(logstore.StallThreshold + 2*healthCheckInterval)
		if s := leader.Status(); s.WriteStop != "disk_stalled" {
			t.Errorf("WriteStop = %q with the alarms %v, want disk_stalled", s.WriteStop, s.Alarms)
		}
	})
}

// The fatal error for a corrupt record names the operator's next step.
func TestFatal_DamagedRecordNamesTheNextStep(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var fatal atomic.Value
		c := startInmemCluster(t, 1, func(o *Options) { o.OnFatal = func(err error) { fatal.Store(err) } })
		n := c.members[0].running()
		n.stopProcess(&storage.DamagedError{Table: "nodes/10s", Key: "x", Err: errors.New("checksum")})
		err, _ := fatal.Load().(error)
		if err == nil || !errors.As(err, new(*storage.DamagedError)) || !strings.Contains(err.Error(), `"dmt remove a"`) {
			t.Errorf("OnFatal got %v, want a DamagedError with the next step", err)
		}
	})
}
