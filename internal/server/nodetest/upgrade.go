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

	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// OldPeer is a member that is down until Up is set. If Formats is nil, it behaves like release
// 0.1.0.
type OldPeer struct {
	raftfsm.Peers
	Up      atomic.Bool
	Formats map[string]uint32
}

// Heartbeat implements raftfsm.Peers.
func (p *OldPeer) Heartbeat(context.Context, string) (raftfsm.Heartbeat, error) {
	if !p.Up.Load() {
		return raftfsm.Heartbeat{}, errors.New("down")
	}
	return raftfsm.Heartbeat{ID: "old", WallMs: time.Now().UnixMilli(), Formats: p.Formats}, nil
}

// Hello implements raftfsm.Peers.
func (*OldPeer) Hello(context.Context, string, raftfsm.Hello) (raftfsm.Hello, error) {
	return raftfsm.Hello{}, errors.ErrUnsupported
}

// OpenUpgrading returns the only voter of a cluster of format 0, whose other member is old.
func OpenUpgrading(t testing.TB, old *OldPeer) *raftfsm.Node {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, uuid := t.TempDir(), strings.Repeat("0", 32)
	must(os.WriteFile(filepath.Join(dir, "member.json"), fmt.Appendf(nil, `{"id":"new","uuid":%q,"log_may_end_at":[2]}`, uuid), 0o600))
	must(os.Mkdir(filepath.Join(dir, "group-0"), 0o700))
	db, err := storage.Open(filepath.Join(dir, "group-0", "state.db"), storage.Options{})
	must(err)
	_, err = db.Apply(&storage.Entry{Index: 1, ClockMs: time.Now().UnixMilli(), Kind: storage.KindInit,
		Cluster: &storage.Cluster{ID: "c", Precision: sketch.DefaultPrecision, Tiers: window.ForeverTiers()}})
	must(err)
	db.SetConfiguration(2, 0, raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: raft.ServerID("new@" + uuid), Address: "127.0.0.1:1"},
		{Suffrage: raft.Nonvoter, ID: raft.ServerID("old@" + uuid), Address: "127.0.0.1:2"},
	}}))
	must(db.Close())
	node, err := raftfsm.Open(raftfsm.Options{Dir: dir, Address: "127.0.0.1:1", Peers: old, Dial: new(memnet.Network).Dial, MinFreeDisk: -1})
	must(err)
	t.Cleanup(node.Kill)
	must(node.WaitReady(t.Context()))
	return node
}
