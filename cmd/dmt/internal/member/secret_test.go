package member

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func defaultPublicKey() string {
	cert, _ := DefaultSecret(cli.Discard).Client().GetClientCertificate(nil)
	return string(cert.Leaf.RawSubjectPublicKeyInfo)
}

func TestDefaultSecret_IsSharedByMembersThatStartTogether(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", dir)

	keys := make([]string, 8)
	var starts sync.WaitGroup
	for i := range keys {
		starts.Go(func() { keys[i] = defaultPublicKey() })
	}
	starts.Wait()

	for i, key := range keys {
		if key != keys[0] {
			t.Errorf("member %d has another secret than member 0", i)
		}
	}
	files, err := os.ReadDir(filepath.Join(dir, "dmt"))
	if err != nil || len(files) != 1 {
		t.Fatalf("the directory has %v, %v; want one file", files, err)
	}
	if info, err := files[0].Info(); err != nil || runtime.GOOS != "windows" && info.Mode() != 0o600 {
		t.Errorf("the file is %v, %v; want the mode 0600", info, err)
	}
}

func TestDefaultSecret_IsRandomWithoutADirectory(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", filepath.Join(t.TempDir(), "file"))
	if err := writeFile(os.Getenv("XDG_CONFIG_HOME"), ""); err != nil {
		t.Fatal(err)
	}
	if first := defaultPublicKey(); first == defaultPublicKey() {
		t.Error("two processes have the same secret, want random ones")
	}
}
