package raftfsm

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// openLonelyMember opens a member that finds no cluster to join, and so writes nothing by itself.
func openLonelyMember(t *testing.T, m *testMember, dir string) error {
	o := m.options()
	o.Dir = dir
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
			return func() error { return openLonelyMember(t, m, dir) }
		},
			"group-0/ [state.db]",
			"member.json.N.partial",
			"./ [group-0 member.json]",
			"group-0/raft.journal-0",
			"group-0/raft.journal-0",
			"group-0/raft.journal-1",
			"group-0/raft.journal-1",
			"group-0/ [raft.db raft.journal-0 raft.journal-1 state.db]",
			"./ [group-0 member.json]",
		)
	})
}
