package raftlog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// A copy without the entry would replace the log, and hide the loss.
func TestCopyTo_StopsAtAnUnreadableEntry(t *testing.T) {
	const unusedMsgpackType = 0xc1
	data := []byte("second entry")

	for _, isDamaged := range []bool{false, true} {
		dir := testenv.MemoryDir(t)
		l := testLog(t, dir)
		appendEntries(t, l, entryOf(1, 10), &raft.Log{Index: 2, Term: 1, Data: data}, entryOf(3, 10))
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}

		path := filepath.Join(dir, FileName)
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if isDamaged {
			content[bytes.Index(content, data)-1] = unusedMsgpackType
		}
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}

		from := testLog(t, dir)
		into := testLog(t, testenv.MemoryDir(t))
		if err := from.db.copyTo(t.Context(), into.db); (err != nil) != isDamaged {
			t.Errorf("copyTo = %v, want an error: %v", err, isDamaged)
		}
		if err := errors.Join(from.Close(), into.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

// Without the keys of the file, a later Shrink would drop the term and the vote.
func TestReadStableStoreKeys_FailedStatIsNoEmptyFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), FileName)
	if err := os.Symlink(FileName, path); err != nil { // a loop
		t.Fatal(err)
	}
	if keys, err := readStableStoreKeys(path); err == nil {
		t.Errorf("readStableStoreKeys = %v, want an error", keys)
	}
}
