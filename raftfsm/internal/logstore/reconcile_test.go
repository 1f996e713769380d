package logstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

// Only a missing entry or another term shows a conflict. After a failed read, the log may well match
// the snapshot, and hold entries that other members need.
func TestLogStore_ReconcileKeepsTheLogAfterAFailedRead(t *testing.T) {
	dir := testenv.MemoryDir(t)
	l := testLog(t, dir)
	appendLogs(t, l, 1, 1, 2)
	if err := errors.Join(l.StoreLog(&raft.Log{Index: 3, Term: 1, Data: []byte("third entry")}), l.Close()); err != nil {
		t.Fatal(err)
	}

	l = testLog(t, dir) // the entries are no longer cached
	defer l.Close()
	if err := l.ReconcileWithSnapshot(3, 1); err != nil {
		t.Fatalf("ReconcileWithSnapshot with a readable entry = %v, want nil", err)
	}

	invalidateData(t, filepath.Join(dir, raftlog.FileName), "third entry")
	if err := l.ReconcileWithSnapshot(3, 1); err == nil {
		t.Error("ReconcileWithSnapshot with an unreadable entry = nil, want an error")
	}
	if first, last, err := raftlog.Bounds(l); err != nil || first != 1 || last != 3 {
		t.Errorf("Bounds = %d, %d, %v, want 1 and 3", first, last, err)
	}
}

// invalidateData makes the log entry with the given short data undecodable, in an open file.
func invalidateData(t *testing.T, path, data string) {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	at := bytes.Index(content, []byte(data))

	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	const unusedMsgpackType = 0xc1
	if _, err := file.WriteAt([]byte{unusedMsgpackType}, int64(at-1)); err != nil {
		t.Fatal(err)
	}
}
