package raftlog

import (
	"encoding/binary"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func entryOf(index uint64, size int) *raft.Log {
	e := &raft.Log{Index: index, Term: index/7 + 1, Type: raft.LogCommand, Data: make([]byte, size)}
	for i := range e.Data {
		e.Data[i] = byte(int(index) + i)
	}
	return e
}

// An append writes its own entries, one leaf and the branch pages, but no earlier
// entries.
func TestPaddedStore_AppendWritesNoOtherEntry(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := func(size, count int, most float64) {
		t.Helper()
		l, err := openPaddedBoltStore(raftboltdb.Options{Path: filepath.Join(t.TempDir(), FileName), BoltOptions: &bbolt.Options{PageSize: 4096}})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		index := uint64(0)
		appended := func(times int) float64 {
			stats := l.Stats().TxStats
			before := stats.GetPageAlloc()
			for range times {
				var entries []*raft.Log
				for range count {
					index++
					entries = append(entries, entryOf(index, size))
				}
				if err := l.StoreLogs(entries); err != nil {
					t.Fatal(err)
				}
			}
			stats = l.Stats().TxStats
			return float64(stats.GetPageAlloc()-before) / float64(times*count*size)
		}
		appended(8)
		if got := appended(16); got > most {
			t.Errorf("%d entries of %d bytes at once: %.2f bytes written for each, want at most %.2f", count, size, got, most)
		}
	}
	f(200_000, 1, 1.15)
	f(200_000, 2, 1.15)
	f(200_000, 3, 1.15)
	f(200_000, 7, 1.15)
	f(20_000, 1, 2.2)
	f(20_000, 16, 1.3)
	f(1500, 1, 16)
}

// A log without padding remains usable, and one with an unknown stride is rejected.
func TestPaddedStore_OtherFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	plain, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, "raft.db"), BoltOptions: &bbolt.Options{}})
	if err != nil {
		t.Fatal(err)
	}
	var want []*raft.Log
	for i := range uint64(11) {
		want = append(want, entryOf(i+1, 5000))
	}
	if err := plain.StoreLogs(want[:9]); err != nil {
		t.Fatal(err)
	}
	if err := plain.Close(); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		l := testLog(t, dir)
		last, _ := l.LastIndex()
		if err := l.StoreLog(want[last]); err != nil {
			t.Fatal(err)
		}
		checkLog(t, l, want[:last+1])
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}

	dir = t.TempDir()
	l := testLog(t, dir)
	if err := l.Set(strideKey, binary.BigEndian.AppendUint64(nil, 16)); err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if l, err := Open(dir, Options{}); err == nil {
		t.Error("a log of an unknown stride is opened")
		l.Close()
	} else if want := fmt.Sprintf("has the unknown key layout %016x,", 16); !strings.Contains(err.Error(), want) {
		t.Errorf("error %q, want %q in it", err, want)
	}
}
