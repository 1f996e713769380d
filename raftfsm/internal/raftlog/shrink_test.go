package raftlog

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// hookContext runs hook whenever Shrink is about to copy a batch.
type hookContext struct {
	context.Context
	hook func() error
}

func (c hookContext) Err() error { return c.hook() }

// Whatever happens during the copy, the log, the term and the vote are complete afterwards,
// and after a crash.
func TestShrink_KeepsEverything(t *testing.T) {
	for _, tc := range []struct {
		name   string
		during func(t *testing.T, l *Store, want []*raft.Log) []*raft.Log
		err    error
		shrunk bool
	}{
		{name: "appends", shrunk: true, during: func(t *testing.T, l *Store, want []*raft.Log) []*raft.Log {
			more := []*raft.Log{entryOf(11, largeEntryBytes), entryOf(12, 10)}
			appendEntries(t, l, more...)
			return append(want, more...)
		}},
		{name: "suffix replaced", during: func(t *testing.T, l *Store, want []*raft.Log) []*raft.Log {
			if err := l.DeleteRange(10, 10); err != nil {
				t.Fatal(err)
			}
			want[1] = entryOf(10, 20)
			appendEntries(t, l, want[1])
			return want
		}},
		{name: "cancelled", err: context.Canceled, during: func(_ *testing.T, _ *Store, want []*raft.Log) []*raft.Log { return want }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			l := testLog(t, dir)
			var want []*raft.Log
			for i := range uint64(10) {
				want = append(want, entryOf(i+1, 2*largeEntryBytes))
			}
			want, all := want[8:], want
			l.AdvanceCommitted(9)
			if err := errors.Join(l.StoreLogs(all), l.Set([]byte("vote"), []byte("b")), l.DeleteRange(1, 8), l.Abandon()); err != nil {
				t.Fatal(err)
			}
			l = testLog(t, dir) // reopen, so that the store must find the vote's key in the file
			path := filepath.Join(dir, FileName)
			before, first := fileops.Size(path), true
			shrunk, err := l.Shrink(hookContext{t.Context(), func() error {
				if first {
					first, want = false, tc.during(t, l, want)
					return errors.Join(tc.err, l.SetUint64([]byte("term"), 7))
				}
				return nil
			}})
			if shrunk != tc.shrunk || !errors.Is(err, tc.err) || (fileops.Size(path) < before) != tc.shrunk {
				t.Errorf("Shrink() = %t, %v, from %d to %d bytes; want %t, %v", shrunk, err, before, fileops.Size(path), tc.shrunk, tc.err)
			}
			copyPath := filepath.Join(dir, tempLogCopyName)
			if fileops.Size(copyPath) > 0 {
				t.Error("the copy was left behind")
			}
			want = append(want, entryOf(want[len(want)-1].Index+1, 10))
			appendEntries(t, l, want[len(want)-1])
			checkLog(t, l, want)

			if err := errors.Join(l.Abandon(), os.WriteFile(copyPath, []byte("interrupted"), 0o600)); err != nil {
				t.Fatal(err)
			}
			l = testLog(t, dir)
			defer l.Close()
			checkLog(t, l, want)
			vote, voteErr := l.Get([]byte("vote"))
			term, termErr := l.GetUint64([]byte("term"))
			if err := errors.Join(voteErr, termErr); err != nil || string(vote) != "b" || term != 7 || l.Committed() != 9 {
				t.Errorf("vote %q, term %d, commit index %d, %v; want b, 7, 9", vote, term, l.Committed(), err)
			}
			if fileops.Size(copyPath) > 0 {
				t.Error("Open left an interrupted copy")
			}
		})
	}
}

func TestShrink_LeavesAPinnedFileUsable(t *testing.T) {
	l := testLog(t, testenv.MemoryDir(t))
	defer l.Close()
	testenv.PinOpenFiles(t)

	if shrunk, err := l.Shrink(t.Context()); shrunk || !errors.Is(err, fileops.ErrPinned) {
		t.Errorf("Shrink = %v, %v, want false and ErrPinned", shrunk, err)
	}
	appendEntries(t, l, entryOf(1, 10))
}
