package datadir

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

func TestMain(m *testing.M) {
	testenv.ReduceGC()
	raftlog.SparseJournals = !testenv.RunsBenchmarks()
	m.Run()
}
