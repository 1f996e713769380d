package raftfsm

import (
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// openLonelyMember opens a member that finds no cluster to join, and so writes nothing by itself.
func openLonelyMember(t *testing.T, m *testMember, dir string) error {
	o := m.options()
	o.Dir = dir
	o.logOptions.OpenFile = nil // the member must fill and sync its journals itself
	o.Join = []string{"nobody:1"}

	n, err := Open(o)
	if err == nil {
		t.Cleanup(n.Kill)
	}
	return err
}

// A member may vote and acknowledge entries as soon as Open returns.
func TestOpen_SyncsAllFilesOfANewMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		m := newInmemCluster(t, 1, nil).members[0]
		testenv.CheckSyncs(t, func(dir string) func() error {
			return func() error { return openLonelyMember(t, m, filepath.Join(dir, "data")) }
		},
			"./ [data]",
			"data/group-0/ [state.db]",
			"data/member.json.N.partial",
			"data/ [group-0 member.json]",
			"data/group-0/raft.journal-0",
			"data/group-0/raft.journal-0",
			"data/group-0/raft.journal-1",
			"data/group-0/raft.journal-1",
			"data/group-0/ [raft.db raft.journal-0 raft.journal-1 state.db]",
			"data/ [group-0 member.json]",
		)
	})
}
