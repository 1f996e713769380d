package fileops

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestOpenBolt_EmptiesOnlyItsOwnFragment(t *testing.T) {
	const page = 4096
	f := func(name string, before, after int, cause error, want int64) {
		t.Helper()
		path := filepath.Join(t.TempDir(), "db")
		if err := os.WriteFile(path, make([]byte, before), 0o600); err != nil {
			t.Fatal(err)
		}
		err := OpenBolt(path, page, func() error { return errors.Join(cause, os.Truncate(path, int64(after))) })
		if !errors.Is(err, cause) || Size(path) != want {
			t.Errorf("%s: OpenBolt = %v and leaves %d bytes, want %v and %d", name, err, Size(path), cause, want)
		}
	}
	full := &fs.PathError{Op: "write", Err: syscall.ENOSPC}
	f("fragment", 0, page, full, 0)
	f("initialised", 0, 4*page, full, 4*page)
	f("existing file", page, page, full, page)
	f("another process is initialising it", 0, page, errors.New("timeout"), page)
}
