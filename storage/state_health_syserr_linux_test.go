package storage

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// After an alarm, Open checks all pages. If it cannot read them, it must neither confirm the damage nor allow writes.
func TestOpen_FailedReadConfirmsNoDamage(t *testing.T) {
	path := streamTo(t, newDBOfManyNodes(t))
	if err := os.WriteFile(path+alarmSuffix, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	// The reads fail from the sync of the directory on, which directly precedes the check.
	var disk *os.File
	defer fileops.ObserveSyncs(filepath.Dir(path), func(string) error {
		return syscall.Dup3(int(testenv.OpenUnreadable(t, path).Fd()), int(disk.Fd()), syscall.O_CLOEXEC)
	})()
	db, err := openWithFileOpener(path, monitored(t), func(name string, flag int, perm os.FileMode) (_ *os.File, err error) {
		disk, err = os.OpenFile(name, flag, perm)
		return disk, err
	})
	if err == nil {
		defer db.Close()
	}

	checkSystemError(t, "Open", err)
}
