package raftfsm

import (
	"errors"
	"testing"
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
