package raftlog

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestOpenJournal_ReservesDiskSpace(t *testing.T) {
	dir := testenv.MemoryDir(t)
	reservedBytes := func(name string) int64 {
		var stat syscall.Stat_t
		if err := syscall.Stat(filepath.Join(dir, name), &stat); err != nil {
			t.Fatal(err)
		}
		return stat.Blocks * 512
	}

	if err := os.WriteFile(filepath.Join(dir, "zeros"), make([]byte, journalSize), 0o600); err != nil {
		t.Fatal(err)
	}
	if reservedBytes("zeros") < journalSize {
		t.Skip("the file system does not store zeros")
	}

	j, err := openJournal(filepath.Join(dir, "journal"), Options{OpenFile: os.OpenFile})
	if err != nil {
		t.Fatal(err)
	}
	defer j.file.Close()

	if got := reservedBytes("journal"); got < journalSize {
		t.Errorf("a new journal reserves %d bytes, want at least %d", got, journalSize)
	}
}
