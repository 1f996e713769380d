package raftfsm

import (
	"errors"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
)

func TestCompact_KeepsTheContentOnlineAndOffline(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		m := c.members[0]
		c.ingestMany(1, 1, 10, "n", 1)
		if r, err := m.running().Compact(t.Context()); err != nil || r.After == 0 {
			t.Errorf("Compact = %+v, %v", r, err)
		}
		if _, err := CompactDir(m.dir); !errors.Is(err, storage.ErrLocked) {
			t.Errorf("CompactDir of a running member = %v, want ErrLocked", err)
		}
		c.ingestMany(1, 11, 20, "n", 1)
		m.kill() // the last entries are only in a journal
		if r, err := CompactDir(m.dir); err != nil || r.ID != m.id || r.State.After == 0 || r.Log.After == 0 {
			t.Errorf("CompactDir = %+v, %v", r, err)
		}
		c.startAll()
		c.awaitCounts(map[string]uint64{"n": 20})
	})
}
