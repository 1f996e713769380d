package fileops

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReadSmall_AcceptsUpToTheLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	if err := os.WriteFile(path, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := ReadSmall(path, 6); err != nil || string(got) != "secret" {
		t.Errorf("ReadSmall(6) = %q, %v, want the content", got, err)
	}
	if got, err := ReadSmall(path, 5); got != nil || err == nil || !strings.Contains(err.Error(), "limit of 5 bytes") {
		t.Errorf("ReadSmall(5) = %q, %v, want an error with the limit", got, err)
	}
	if IsStream(path) || IsStream(filepath.Dir(path)) || IsStream(path+"-missing") {
		t.Error("IsStream of a file, a directory or a missing file = true, want false")
	}
}
