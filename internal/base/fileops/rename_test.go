package fileops

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A missing file stands for one that a virus scanner holds open.
func TestRename_WaitsForABusyFileOnWindows(t *testing.T) {
	errnos, pins := nativeErrnos, PinsOpenFiles
	defer func() { nativeErrnos, PinsOpenFiles = errnos, pins }()
	nativeErrnos = map[syscall.Errno][]syscall.Errno{syscall.EBUSY: {syscall.ENOENT}}

	f := func(isWindows bool, busyFor time.Duration, want error) {
		PinsOpenFiles = isWindows
		synctest.Test(t, func(t *testing.T) {
			from := filepath.Join(t.TempDir(), "from")
			defer time.AfterFunc(busyFor, func() { _ = os.WriteFile(from, nil, 0o600) }).Stop() // Rename shows a failure
			if err := Rename(from, from+".to"); !errors.Is(err, want) {
				t.Errorf("Rename of a file that is busy for %v, on Windows %v = %v, want %v", busyFor, isWindows, err, want)
			}
		})
	}
	f(true, 1010*time.Millisecond, nil)
	f(true, 3*time.Second, fs.ErrNotExist)
	f(false, time.Second, fs.ErrNotExist)
}
