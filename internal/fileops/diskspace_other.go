//go:build !unix

package fileops

// DiskSpace is unknown on this system.
func DiskSpace(string) (free, total int64) { return -1, -1 }
