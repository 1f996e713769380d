package logstore

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

// Raft takes any failed read for a missing entry, and would go on with a corrupt log.
func TestLogStore_OnlyAnUnreadableEntryIsFatal(t *testing.T) {
	dir := testenv.MemoryDir(t)
	l := testLog(t, dir)
	if err := errors.Join(l.StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte("first entry")}), l.Close()); err != nil {
		t.Fatal(err)
	}

	l = testLog(t, dir) // the entry is no longer cached
	defer l.Close()
	var fatal error
	l.onFatal = func(err error) { fatal = err }

	if err := l.GetLog(2, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) || fatal != nil {
		t.Errorf("GetLog of a missing entry = %v with the fatal error %v, want %v and none", err, fatal, raft.ErrLogNotFound)
	}

	invalidateData(t, filepath.Join(dir, raftlog.FileName), "first entry")
	if err := l.GetLog(1, new(raft.Log)); err == nil || fatal == nil {
		t.Errorf("GetLog of an unreadable entry = %v with the fatal error %v, want both", err, fatal)
	}
}
