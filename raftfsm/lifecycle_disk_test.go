package raftfsm

import "testing"

// A member that has freed its pages stays below twice its reserve of real space for ever.
func TestFullDisk_BackgroundWorkResumesWithReusablePages(t *testing.T) {
	runFullDiskTest(t, 1, func(t *testing.T, f *fullDiskTest) {
		want := func(freeBytes int64, isPaused bool) {
			t.Helper()
			f.disks.set(freeBytes, f.members...)
			if got := f.leader().running().isDiskTooFullToBuildTotals(); got != isPaused {
				t.Errorf("with %d bytes free, paused = %v, want %v", freeBytes, got, isPaused)
			}
		}

		want(2*smallReserve, false)
		want(smallReserve, true)

		f.deleteAll()
		want(smallReserve, false)
		want(smallReserve/4-1, true)
	})
}
