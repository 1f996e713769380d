package raftfsm

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
)

// A follower whose disk hangs takes no leadership from anybody, and everybody who
// asks the leader hears of it.
func TestStall_OfAFollowerIsAnAlarm(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disk stuckDisk
		c := startInmemCluster(t, 3, func(o *Options) {
			id := o.ID
			o.beforeAppend = func() { disk.writing(id) }
		})
		leader := c.leader()
		release := disk.stick(c.followers()[0].id)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(stallAfter + 2*heartbeatEvery)
		if a := leader.running().Status().Alarms; !slices.Contains(a, "disk_stalled") || !leader.running().IsLeader() {
			t.Errorf("alarms of the leader: %v, want disk_stalled", a)
		}
		release()
		time.Sleep(2 * heartbeatEvery)
		if a := leader.running().Status().Alarms; len(a) > 0 {
			t.Errorf("alarms with the disk back: %v", a)
		}
		c.equal(map[string]uint64{"n": 1})
	})
}

// A member that cannot write its state for a damaged record says what to do.
func TestFatal_ADamagedRecordNamesTheCure(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var told atomic.Value
		c := startInmemCluster(t, 1, func(o *Options) { o.OnFatal = func(err error) { told.Store(err) } })
		n := c.members[0].running()
		n.stopProcess(&storage.DamagedError{Table: "nodes/10s", Key: "x", Err: errors.New("checksum")})
		err, _ := told.Load().(error)
		if err == nil || !errors.As(err, new(*storage.DamagedError)) || !strings.Contains(err.Error(), `"dmt remove a"`) {
			t.Errorf("OnFatal hears %v", err)
		}
	})
}
