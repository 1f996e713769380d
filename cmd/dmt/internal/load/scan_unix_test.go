//go:build unix

package load

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestCreateFileOfRows_IsAsPrivateAsItsSource(t *testing.T) {
	for _, mode := range []fs.FileMode{0o600, 0o400, 0o640, 0o604} {
		source := filepath.Join(t.TempDir(), "rows.csv")
		if err := errors.Join(os.WriteFile(source, nil, 0o600), os.Chmod(source, mode)); err != nil {
			t.Fatal(err)
		}

		rejected, err := createFileOfRows(source+".rejected.csv", source)
		refused, refusedErr := createRefusedFile(source)
		if err != nil || refusedErr != nil {
			t.Fatal(err, refusedErr)
		}
		for _, file := range []*os.File{rejected, refused} {
			if info, err := file.Stat(); err != nil || info.Mode() != 0o600 {
				t.Errorf("for a source with the mode %v, Stat(%s) = %v, %v, want the mode 0600", mode, file.Name(), info, err)
			}
			_ = file.Close()
		}
	}
}

func TestCreateFileOfRows_FollowsNoLink(t *testing.T) {
	name := filepath.Join(t.TempDir(), "rows.csv.rejected.csv")
	if err := os.Symlink(name+".target", name); err != nil {
		t.Fatal(err)
	}
	if _, err := createFileOfRows(name, "rows.csv"); !errors.Is(err, fs.ErrExist) {
		t.Errorf("createFileOfRows(a link) = %v, want %v", err, fs.ErrExist)
	}
}
