package raftfsm

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// A copy that fills the disk would stop the log.
func TestCompact_NeedsRoomForTheCopy(t *testing.T) {
	disks := new(testDisks)
	inBubble(t, 1, disks.tune, func(t *testing.T, c *testCluster) {
		m := c.leader()
		n := m.running()

		disks.set(n.o.MinFreeDisk+1, m)
		if _, err := n.Compact(t.Context()); !errors.Is(err, ErrNoSpace) {
			t.Errorf("Compact on a nearly full disk = %v, want %v", err, ErrNoSpace)
		}

		disks.set(n.o.MinFreeDisk+n.db.SizeBytes(), m)
		if _, err := n.Compact(t.Context()); err != nil {
			t.Errorf("Compact with room for the file = %v, want nil", err)
		}
	})
}

// The progress depends on the name that storage gives to its copy.
func TestCompact_ReportsTheSizeOfItsCopy(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.leader().running()
		var largest atomic.Int64
		defer fileops.ObserveSyncs(n.dir, func(string) error {
			if size := n.CompactionCopyBytes(); size > 0 {
				largest.Store(size)
			}
			return nil
		})()

		_, err := n.Compact(t.Context())
		if during, after := largest.Load(), n.CompactionCopyBytes(); err != nil || during == 0 || after != 0 {
			t.Errorf("Compact = %v, with a copy of %d bytes before its sync and %d afterwards, want some and none", err, during, after)
		}
	})
}
