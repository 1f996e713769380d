package raftfsm

import (
	"path/filepath"
	"testing"
)

func TestDefaultReserve_ScalesWithTheVolume(t *testing.T) {
	o := Options{}.withDefaults()
	for volume, want := range map[int64]int64{
		-1: 1 << 30, 0: 1 << 30, 64 << 20: 16 << 20, 1 << 30: 256 << 20, 4 << 30: 1 << 30, 1 << 40: 1 << 30,
	} {
		if got := o.defaultReserve(volume); got != want {
			t.Errorf("defaultReserve(%d) = %d, want %d", volume, got, want)
		}
	}
}

func TestVolumeSize_OfADirectoryThatDoesNotExistYet(t *testing.T) {
	if freeDisk(".") < 0 {
		t.Skip("this system does not report disk space")
	}
	for _, dir := range []string{filepath.Join(t.TempDir(), "a", "b"), "missing/relative/"} {
		if got := volumeSize(dir); got <= 0 {
			t.Errorf("volumeSize(%q) = %d, want the size of its parent's volume", dir, got)
		}
	}
}
