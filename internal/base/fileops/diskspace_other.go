//go:build !unix

package fileops

// DiskSpace returns -1, -1, because the disk space is unknown on this system.
func DiskSpace(string) (free, total int64) { return -1, -1 }
