package raftfsm

import (
	"testing"
	"testing/synctest"
	"time"
)

// withTruncator calls test with a member whose own checks of the log are an hour apart.
func withTruncator(t *testing.T, freeDiskMiB int64, tune func(*Options), test func(*testing.T, *truncator)) {
	t.Helper()
	options := func(o *Options) {
		o.MinFreeDisk = DefaultMinFreeDisk
		o.SnapshotInterval = time.Hour
		o.freeDiskBytes = func(string) int64 { return freeDiskMiB << 20 }
		if tune != nil {
			tune(o)
		}
	}
	inBubble(t, 1, options, func(t *testing.T, c *testCluster) {
		n := c.leader().running()
		synctest.Wait()
		test(t, n.truncator)
	})
}

func TestGrowth_FollowsStreamsMemoryAndDisk(t *testing.T) {
	const plenty = 1 << 20
	for name, tc := range map[string]struct {
		streams            int
		memoryMiB, diskMiB int64
		tune               func(*Options)
		headMiB, logMiB    int64
	}{
		"small fleet":     {20_000, plenty, plenty, nil, 64, 64},
		"large fleet":     {102_400, plenty, plenty, nil, 200, 200},
		"default reserve": {plenty, plenty, plenty, nil, 256, 256},
		"large reserve":   {plenty, plenty, plenty, func(o *Options) { o.MinFreeDisk = 4 << 30 }, 1024, 1024},
		"small reserve":   {plenty, plenty, plenty, func(o *Options) { o.MinFreeDisk = 100 << 20 }, 64, 64},
		"no reserve":      {plenty, plenty, plenty, func(o *Options) { o.MinFreeDisk = -1 }, 64, 64},
		"small member":    {plenty, 1024, plenty, nil, 64, 64},
		"some memory":     {plenty, 1424, plenty, nil, 164, 164},
		"tight disk":      {plenty, plenty, 2048, nil, 64, 64},
		"some disk":       {plenty, plenty, 2848, nil, 164, 164},
		"unknown disk":    {plenty, plenty, -1, nil, 64, 64},
		"explicit head":   {plenty, plenty, plenty, func(o *Options) { o.Storage.HeadLimit = 32 << 20 }, 32, 64},
		"explicit log":    {plenty, plenty, plenty, func(o *Options) { o.SnapshotBytes = DefaultSnapshotBytes }, 64, 64},
	} {
		t.Run(name, func(t *testing.T) {
			withTruncator(t, tc.diskMiB, tc.tune, func(t *testing.T, tr *truncator) {
				tr.adaptGrowth(plenty, plenty<<20) // the limits must also shrink
				tr.adaptGrowth(tc.streams, tc.memoryMiB<<20)

				head, log := tr.db.Stats().HeadLimit, tr.maxLogBytes()
				if head != tc.headMiB<<20 || log != tc.logMiB<<20 {
					t.Errorf("the limits of head and log are %d and %d MiB, want %d and %d", head>>20, log>>20, tc.headMiB, tc.logMiB)
				}
			})
		})
	}
}

// A longer log is truncated less often, so the last known index of an absent member is older.
func TestGrowth_ExtendsTheHoldForAnAbsentMember(t *testing.T) {
	withTruncator(t, 1<<20, nil, func(t *testing.T, tr *truncator) {
		before := tr.maxRetainedLogBytesPerPeer(false)
		tr.adaptGrowth(1<<20, 1<<40)
		if got := tr.maxRetainedLogBytesPerPeer(false) - before; got != 192<<20 {
			t.Errorf("the hold grew by %d MiB, want 192", got>>20)
		}
	})
}

func TestGrowth_LogFileGivesItsSpaceBack(t *testing.T) {
	f := func(name string, diskMiB int64, tune func(*Options), wantMiB int64) {
		t.Run(name, func(t *testing.T) {
			withTruncator(t, diskMiB, tune, func(t *testing.T, tr *truncator) {
				tr.adaptGrowth(1<<20, 1<<40)
				if got := tr.maxUnusedLogBytes(0); got != wantMiB<<20 {
					t.Errorf("with %d MiB of disk, %d MiB of the log file may be unused, want %d", diskMiB, got>>20, wantMiB)
				}
			})
		})
	}
	f("large disk", 1<<20, nil, 512)
	f("tight disk", 2000, nil, 64)
	f("explicit limit", 2000, func(o *Options) { o.SnapshotBytes = DefaultSnapshotBytes }, 128)
}
