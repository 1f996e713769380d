package raftfsm

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const testMinFree = 1 << 30

// testDisks simulates the free disk space of members, keyed by ID. Unlisted members have plenty.
type testDisks struct{ free sync.Map }

func (d *testDisks) tune(o *Options) {
	id := o.ID
	o.MinFreeDisk = testMinFree
	o.freeDisk = func(string) int64 {
		free, ok := d.free.Load(id)
		if !ok {
			return 1 << 40
		}
		return free.(int64)
	}
}

// set changes the free space of members and waits until the leader has polled them.
func (d *testDisks) set(free int64, members ...*testMember) {
	for _, m := range members {
		d.free.Store(m.id, free)
	}
	time.Sleep(2 * heartbeatEvery)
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
			time.Sleep(tickEvery)
			if after, _ := m.running().db.Applied(); c.leader() == m || after != before {
				t.Errorf("%s is short of disk: leads %v, went from entry %d to %d", m.id, c.leader() == m, before, after)
			}
			if texts := diskAlarms(c); len(texts) != 1 || !strings.HasPrefix(texts[0], m.id+" at "+m.addr+" has 1024.0 MiB") {
				t.Errorf("with %s short of disk the leader says %q", m.id, texts)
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
		if m.running().Stats().Installs == 0 {
			t.Error("the member got no snapshot")
		}
	})
}
