package raftfsm

import "testing"

func TestFullDisk_ArchivingPausesOnlyBelowTheFloor(t *testing.T) {
	runFullDiskTest(t, 1, func(t *testing.T, f *fullDiskTest) {
		for freeBytes, want := range map[int64]bool{smallReserve * 3 / 2: false, smallReserve / 4: false, smallReserve/4 - 1: true} {
			f.disks.set(freeBytes, f.members...)
			if got := f.leader().running().isDiskTooFullToArchive(); got != want {
				t.Errorf("with %d bytes free, paused = %v, want %v", freeBytes, got, want)
			}
		}
	})
}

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
