package nodetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var uuid = strings.Repeat("0", 32)

var errDown = errors.New("the member is down")

// lateMember is a member that responds to heartbeats only once isUp is set.
type lateMember struct {
	raftfsm.Peers
	isUp atomic.Bool
}

func (m *lateMember) Heartbeat(context.Context, string) (raftfsm.Heartbeat, error) {
	if !m.isUp.Load() {
		return raftfsm.Heartbeat{}, errDown
	}
	formats := map[string]uint32{"cluster_format": uint32(storage.LatestClusterFormat())}
	return raftfsm.Heartbeat{ID: "late", UUID: uuid, WallMs: time.Now().UnixMilli(), FreeDiskBytes: -1, Version: release.Current, Formats: formats}, nil
}

func (*lateMember) Hello(context.Context, string, raftfsm.Hello) (raftfsm.Hello, error) {
	return raftfsm.Hello{}, errDown
}

// OpenUpgrading returns the only voter of a cluster whose format is too old for writes, because its member "late"
// is down. The function upgrade lets that member respond, and waits until the cluster accepts writes.
func OpenUpgrading(t testing.TB) (leader *raftfsm.Node, upgrade func()) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	dir := t.TempDir()
	must(os.WriteFile(filepath.Join(dir, "member.json"), fmt.Appendf(nil, `{"id":"leader","uuid":%q,"log_may_end_at":[2]}`, uuid), 0o600))
	must(os.Mkdir(filepath.Join(dir, "group-0"), 0o700))
	db, err := storage.Open(filepath.Join(dir, "group-0", "state.db"), storage.Options{})
	must(err)
	_, err = db.Apply(&storage.Entry{
		Index: 1, ClockMs: time.Now().UnixMilli(), Kind: storage.KindInit,
		Cluster: &storage.Cluster{ID: "c", Precision: sketch.DefaultPrecision, Tiers: window.ForeverTiers()},
	})
	must(err)
	db.SetConfiguration(2, 0, raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: raft.ServerID("leader@" + uuid), Address: "127.0.0.1:1"},
		{Suffrage: raft.Nonvoter, ID: raft.ServerID("late@" + uuid), Address: "127.0.0.1:2"},
	}}))
	must(db.Close())

	late := new(lateMember)
	leader, err = raftfsm.Open(raftfsm.Options{
		Dir: dir, Address: "127.0.0.1:1", Version: release.Current, Peers: late, Dial: new(memnet.Network).Dial, MinFreeDisk: -1,
	})
	must(err)
	t.Cleanup(leader.Kill)
	must(leader.WaitReady(t.Context()))

	return leader, func() {
		t.Helper()
		late.isUp.Store(true)
		for deadline := time.Now().Add(time.Minute); leader.CheckUpgraded() != nil && time.Now().Before(deadline); {
			time.Sleep(100 * time.Millisecond)
		}
		must(leader.CheckUpgraded())
	}
}
