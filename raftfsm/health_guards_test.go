package raftfsm

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/logstore"
	"github.com/distributed-median-tracker/dmt/storage"
)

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
		release()
		time.Sleep(2 * healthCheckInterval)
		if a := leader.running().Status().Alarms; len(a) > 0 {
			t.Errorf("alarms with the disk back: %v", a)
		}
		c.awaitCounts(map[string]uint64{"n": 1})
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
