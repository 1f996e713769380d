package fileops

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestReplace_IsAllOrNothing(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	f := func(content string, writeErr error, want string) {
		t.Helper()
		before := Size(path)
		err := Replace(path, 0o600, func(f *os.File) error {
			_, err := f.WriteString(content)
			if got := Size(path); got != before {
				t.Errorf("Size during the write = %d, want %d", got, before)
			}
			return errors.Join(err, Datasync(f), writeErr)
		})
		if !errors.Is(err, writeErr) {
			t.Errorf("Replace(%q) = %v, want %v", content, err, writeErr)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != want {
			t.Errorf("content = %q, %v, want %q", got, err, want)
		}
		if files, err := os.ReadDir(dir); err != nil || len(files) != 1 {
			t.Errorf("directory = %v, %v, want one file", files, err)
		}
	}
	f("first", nil, "first")
	f("second", nil, "second")
	f("torn", io.ErrShortWrite, "second")
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("Stat = %v, %v, want mode 0600", info, err)
	}
	if err := Replace(filepath.Join(dir, "missing", "file"), 0o600, nil); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Replace in a missing directory = %v, want ErrNotExist", err)
	}
}

func TestSyncDir_ReportsAMissingDirectory(t *testing.T) {
	dir := t.TempDir()
	if err := SyncDir(dir); err != nil {
		t.Errorf("SyncDir = %v", err)
	}
	if err := SyncDir(filepath.Join(dir, "missing")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("SyncDir = %v, want ErrNotExist", err)
	}
}

func TestGuard_ConvertsPanics(t *testing.T) {
	if err := Guard(func() error { return io.EOF }); err != io.EOF {
		t.Errorf("Guard = %v, want EOF", err)
	}
	err := Guard(func() error { panic("bad page") })
	if want := "page structure: bad page"; !errors.Is(err, ErrPages) || err.Error() != want {
		t.Errorf("Guard = %v, want %q", err, want)
	}
}

func TestUnguarded_PropagatesPanics(t *testing.T) {
	defer func() {
		if r := recover(); r != "bug" {
			t.Errorf("recover = %v, want the callback's panic", r)
		}
	}()
	Guard(func() error { return Unguarded(func() error { panic("bug") }) })
}
