//go:build unix

package fileops

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"testing"
)

func noteAt(path string) Output {
	return Output{Path: path, Kind: "a note", IsKind: func(head []byte) bool { return bytes.HasPrefix(head, []byte("note")) }}
}

func wantFile(t *testing.T, path, content string, mode fs.FileMode) {
	t.Helper()
	got, err := os.ReadFile(path)
	info, statErr := os.Lstat(path)
	if err = errors.Join(err, statErr); err != nil {
		t.Fatal(err)
	}
	if string(got) != content || info.Mode() != mode {
		t.Errorf("%s has %q and the mode %v, want %q and %v", path, got, info.Mode(), content, mode)
	}
}

func TestOutput_ReplacesOnlyItsOwnKind(t *testing.T) {
	t.Chdir(t.TempDir())
	err := errors.Join(
		os.WriteFile("other", []byte("precious"), 0o600), os.WriteFile("empty", nil, 0o600), os.Mkdir("dir", 0o700), syscall.Mkfifo("pipe", 0o600),
		os.Symlink("other", "to-other"), os.Symlink("missing", "to-missing"), os.Symlink("pipe", "to-pipe"), os.Symlink("new", "to-new"),
	)
	if err != nil {
		t.Fatal(err)
	}

	for _, path := range []string{"new", "new", "empty", "to-new"} {
		if err := noteAt(path).WriteBytes([]byte("note " + path)); err != nil {
			t.Errorf("write %s: %v", path, err)
		}
	}
	wantFile(t, "new", "note to-new", 0o600)

	for path, cause := range map[string]string{
		"other": "is not a note", "to-other": "is not a note", "to-missing": "a missing file",
		"dir": "not a regular file", "pipe": "not a regular file", "to-pipe": "not a regular file",
	} {
		o := noteAt(path)
		o.ReplacesAny = path != "other"
		if err := o.WriteBytes(nil); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("write %s: %v, want an error with %q", path, err, cause)
		}
	}
	wantFile(t, "other", "precious", 0o600)
}

func TestOutput_KeepsAFileThatAppearsMeanwhile(t *testing.T) {
	t.Chdir(t.TempDir())
	err := Output{Path: "x"}.Write(func(*os.File) error { return os.WriteFile("x", []byte("first"), 0o600) })
	if !errors.Is(err, fs.ErrExist) {
		t.Errorf("Write = %v, want fs.ErrExist", err)
	}
	wantFile(t, "x", "first", 0o600)
}

func TestOutput_InPlaceKeepsThePermissions(t *testing.T) {
	t.Chdir(t.TempDir())
	o := noteAt("x")
	o.InPlace = true

	if err := o.WriteBytes([]byte("note one")); err != nil {
		t.Fatal(err)
	}
	wantFile(t, "x", "note one", 0o600)

	if err := errors.Join(os.Chmod("x", 0o640), o.WriteBytes([]byte("note 2"))); err != nil {
		t.Fatal(err)
	}
	wantFile(t, "x", "note 2", 0o640)
}
