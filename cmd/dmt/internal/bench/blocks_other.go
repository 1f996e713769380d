//go:build !unix

package bench

import "io/fs"

// allocatedBytes returns the size of a file, because this system does not report its allocated
// blocks.
func allocatedBytes(info fs.FileInfo) int64 { return info.Size() }
