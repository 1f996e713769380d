package fileops

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"syscall"

	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
)

// errSystem stands for an error number that bbolt has discarded.
var errSystem = errors.New("error of the operating system")

// nativeErrnos has the codes that Windows returns in place of a POSIX error. Go defines those errors there
// too, but no system call returns them.
var nativeErrnos map[syscall.Errno][]syscall.Errno

// Errnos returns the codes by which this system reports the given POSIX errors.
func Errnos(causes ...syscall.Errno) []syscall.Errno {
	codes := slices.Clone(causes)
	for _, cause := range causes {
		codes = append(codes, nativeErrnos[cause]...)
	}
	return codes
}

// IsErrno is errors.Is for a POSIX error, on every system.
func IsErrno(err error, cause syscall.Errno) bool {
	return slices.ContainsFunc(Errnos(cause), func(code syscall.Errno) bool { return errors.Is(err, code) })
}

// IsSystemError reports whether err is an error of the operating system that says nothing about a file's content, such
// as a lack of memory, descriptors, locks or permission. The file may then be intact, and must not count as corrupt.
// A missing file and an unreadable sector are not system errors.
func IsSystemError(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	if !ok {
		return errors.Is(err, errSystem)
	}

	isMissing := errors.Is(errno, fs.ErrNotExist) || errno == syscall.ENOTDIR || errno == syscall.EISDIR
	return !isMissing && !slices.Contains(mediumErrors, errno)
}

// ExplainBoltOpen takes the error of bbolt.Open for the file at path, which may be nil. If bbolt has hidden a system
// error in it, the result is one that IsSystemError recognises. Otherwise it is err.
func ExplainBoltOpen(path string, err error) error {
	const pageBytes, magicOffset, magic = 4096, 16, 0xED0CDAED

	if textmatch.IsFailedBoltMapping(err) {
		return fmt.Errorf("%w: %w", errSystem, err)
	}
	if !textmatch.IsInvalidForBolt(err) {
		return err
	}

	// bbolt also calls a file invalid if it cannot read the first page, whatever the cause.
	page := make([]byte, pageBytes)
	file, readErr := os.Open(path)
	if readErr == nil {
		_, readErr = file.ReadAt(page, 0)
		_ = file.Close() // nothing was written
	}

	switch {
	case IsSystemError(readErr):
		return readErr
	case readErr == nil && binary.NativeEndian.Uint32(page[magicOffset:]) == magic:
		return fmt.Errorf("%w: a read has failed, but the file is readable now; try again", errSystem)
	}
	return err
}
