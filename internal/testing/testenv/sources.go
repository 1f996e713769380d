package testenv

import (
	"io/fs"
	"os"
	"strings"
	"testing"
)

// GoFiles returns the Go files below root, as sorted paths with slashes that are relative to it. It
// includes tests and files with build tags. Like the go command, it skips testdata and hidden
// directories.
func GoFiles(t testing.TB, root string) []string {
	t.Helper()

	var files []string
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == "." {
			return err
		}
		name := entry.Name()
		if entry.IsDir() && (name == "testdata" || strings.HasPrefix(name, ".")) {
			return fs.SkipDir
		}
		if strings.HasSuffix(name, ".go") {
			files = append(files, path)
		}
		return nil
	})
	if err != nil {
		t.Fatalf("list the Go files in %s: %v", root, err)
	}
	if len(files) == 0 {
		t.Fatalf("%s has no Go files", root)
	}
	return files
}
