// Package fileops provides the file operations that crash-safe stores share: syncing, atomic
// replacement, and recovery from faults in memory-mapped files. It also reads small user-supplied
// files, with a size limit, and writes the files that a user asks for.
package fileops

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"runtime"
	"syscall"
	"time"
)

// PinsOpenFiles is true on Windows, which neither renames nor removes an open file, and does not truncate
// a mapped one. Only tests change it.
var PinsOpenFiles = runtime.GOOS == "windows"

// ErrPinned is the error of an operation that cannot work if PinsOpenFiles holds.
var ErrPinned = errors.New("a member on Windows cannot replace its open files, so it cannot compact, migrate or restore them, " +
	"or install a snapshot: in production, run members on Linux")

// Size returns the size of a file in bytes, or 0 if it is missing or inaccessible.
func Size(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// Replace atomically creates or replaces the file at path. The callback writes the content to a
// temporary file, which Replace then syncs and renames. The file gets the permissions perm, less
// the umask. After an error the old file is unchanged.
//
// A crash leaves either the old or the new content, and possibly a file named path.*.partial. Call
// SyncDir afterwards if the new content must survive.
func Replace(path string, perm fs.FileMode, write func(*os.File) error) error {
	// os.CreateTemp does not take permissions.
	temp := fmt.Sprintf("%s.%d.partial", path, rand.Uint32())
	f, err := os.OpenFile(temp, os.O_RDWR|os.O_CREATE|os.O_EXCL, perm)
	if err != nil {
		return err
	}
	if err = errors.Join(write(f), Sync(f), f.Close()); err == nil {
		err = Rename(temp, path)
	}
	if err != nil {
		_ = os.Remove(temp) // best effort: a leftover file is harmless, and the first error is the one to report
	}
	return err
}

// Rename is os.Rename. On Windows, it retries for two seconds while another process has either file open,
// as a virus scanner may after a write.
func Rename(from, to string) error {
	deadline := time.Now().Add(2 * time.Second)
	for {
		err := os.Rename(from, to)
		if !PinsOpenFiles || !IsErrno(err, syscall.EBUSY) || time.Now().After(deadline) {
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
}
