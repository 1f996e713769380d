package fileops

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
)

func TestIsSystemError_ExcludesErrorsAboutTheFile(t *testing.T) {
	f := func(want bool, causes ...error) {
		t.Helper()
		for _, cause := range causes {
			for _, err := range []error{cause, fmt.Errorf("load: %w", &fs.PathError{Op: "read", Path: "file", Err: cause})} {
				if got := IsSystemError(err); got != want {
					t.Errorf("IsSystemError(%v) = %v, want %v", err, got, want)
				}
			}
		}
	}
	f(true, syscall.ENOMEM, syscall.EMFILE, syscall.EACCES, syscall.ENOLCK, syscall.EINTR, syscall.EAGAIN, syscall.ENOSPC, syscall.ESTALE)
	f(false, syscall.ENOENT, syscall.ENOTDIR, syscall.EISDIR, io.EOF, ErrPages, berrors.ErrInvalid)
	if IsSystemError(nil) {
		t.Error("IsSystemError(nil) = true, want false")
	}
}

func TestExplainBoltOpen_FindsHiddenSystemErrors(t *testing.T) {
	dir := t.TempDir()
	db, err := bbolt.Open(filepath.Join(dir, "intact"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(db.Path())
	err = errors.Join(err, db.Close(),
		os.WriteFile(filepath.Join(dir, "truncated"), content[:100], 0o600),
		os.WriteFile(filepath.Join(dir, "zeros"), make([]byte, len(content)), 0o600),
		os.Symlink("loop", filepath.Join(dir, "loop")))
	if err != nil {
		t.Fatal(err)
	}

	f := func(name string, openErr error, wantSystemError bool) {
		t.Helper()
		err := ExplainBoltOpen(filepath.Join(dir, name), openErr)
		if IsSystemError(err) != wantSystemError || !wantSystemError && !errors.Is(err, openErr) {
			t.Errorf("ExplainBoltOpen(%s, %v) = %v, want a system error: %v", name, openErr, err, wantSystemError)
		}
	}
	f("intact", nil, false)
	f("intact", berrors.ErrChecksum, false)
	f("intact", berrors.ErrInvalid, true)
	f("intact", errors.New("madvise: cannot allocate memory"), true)
	f("intact", errors.New("truncate: not enough space on the disk"), true)
	f("loop", berrors.ErrInvalid, true)
	f("truncated", berrors.ErrInvalid, false)
	f("zeros", berrors.ErrInvalid, false)
}

func TestIsErrno_KnowsTheCodesOfTheSystem(t *testing.T) {
	const diskFull = syscall.Errno(0x7fff)
	before := nativeErrnos
	nativeErrnos = map[syscall.Errno][]syscall.Errno{syscall.ENOSPC: {diskFull}}
	defer func() { nativeErrnos = before }()

	for code, want := range map[syscall.Errno]bool{diskFull: true, syscall.ENOSPC: true, syscall.EPIPE: false} {
		if got := IsErrno(&os.PathError{Op: "write", Err: code}, syscall.ENOSPC); got != want {
			t.Errorf("IsErrno(%v, ENOSPC) = %v, want %v", code, got, want)
		}
	}
}
