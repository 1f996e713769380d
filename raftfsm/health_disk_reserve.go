package raftfsm

import (
	"cmp"
	"path/filepath"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

// reserveDivisor limits the default reserve to a quarter of the volume, which on 1 GiB still covers
// three times the head limit plus the log. A larger divisor leaves more space for data, but a burst
// may then fill the disk before the leader notices.
const reserveDivisor = 4

// defaultReserve returns the default of MinFreeDisk for a volume of the given size,
// which is not positive if it is unknown.
func (o Options) defaultReserve(volumeBytes int64) int64 {
	reserve := max(DefaultMinFreeDisk, 3*cmp.Or(o.Storage.HeadLimit, 64<<20)+o.SnapshotBytes)
	if volumeBytes > 0 {
		return min(reserve, volumeBytes/reserveDivisor)
	}
	return reserve
}

// volumeSize returns the size of the volume on which dir is or will be created, or -1.
func volumeSize(dir string) int64 {
	for !exists(dir) && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	_, total := fileops.DiskSpace(dir)
	return total
}

// freeDisk returns the bytes available to this process on the volume of path, or -1.
func freeDisk(path string) int64 {
	free, _ := fileops.DiskSpace(path)
	return free
}
