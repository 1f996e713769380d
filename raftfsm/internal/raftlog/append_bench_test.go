package raftlog

import (
	"fmt"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// BenchmarkStore_Append compares both ways to store an entry just below largeEntryBytes and well below it.
func BenchmarkStore_Append(b *testing.B) {
	for _, size := range []int{32 << 10, largeEntryBytes - 1} {
		for _, journaled := range []bool{true, false} {
			b.Run(fmt.Sprintf("bytes=%d/journal=%v", size, journaled), func(b *testing.B) {
				s, err := Open(b.TempDir(), Options{})
				if err != nil {
					b.Fatal(err)
				}

				before := testenv.BytesWritten()
				for index := uint64(1); b.Loop(); index++ {
					if err := s.appendEntries([]*raft.Log{entryOf(index, size)}, journaled); err != nil {
						b.Fatal(err)
					}
				}

				// Close moves the remaining entries to raft.db.
				if err := s.Close(); err != nil {
					b.Fatal(err)
				}
				b.ReportMetric(float64(testenv.BytesWritten()-before)/float64(b.N*size), "written/byte")
			})
		}
	}
}
