package raftfsm

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

// changeLog returns a function that opens the log of a stopped member and applies change.
func changeLog(change func(log *raftlog.Store, last uint64) error) func(group string) error {
	return func(group string) error {
		log, err := raftlog.Open(group, raftlog.Options{})
		if err != nil {
			return err
		}
		last, err := log.LastIndex()
		return errors.Join(err, change(log, last), log.Close())
	}
}

func TestCheckDir_FailsWhereOpenDoes(t *testing.T) {
	appendEntry := func(distance uint64, kind raft.LogType) func(string) error {
		return changeLog(func(log *raftlog.Store, last uint64) error {
			return log.StoreLog(&raft.Log{Index: last + distance, Term: 2, Type: kind, Data: []byte{0xc1}})
		})
	}
	damages := map[string]func(group string) error{
		"old term":              changeLog(func(log *raftlog.Store, _ uint64) error { return log.SetUint64(raftlog.CurrentTermKey, 1) }),
		"short log":             changeLog(func(log *raftlog.Store, last uint64) error { return log.DeleteRange(last-2, last) }),
		"empty log":             changeLog(func(log *raftlog.Store, last uint64) error { return log.DeleteRange(1, last) }),
		"gap":                   appendEntry(2, raft.LogNoop),
		"corrupt configuration": appendEntry(1, raft.LogConfiguration),
		"unknown type":          appendEntry(1, 99),
		"truncated raft.db": func(group string) error {
			path := filepath.Join(group, raftlog.FileName)
			return os.Truncate(path, fileops.Size(path)/2)
		},
	}
	for desc, damage := range damages {
		test := func(t *testing.T, c *testCluster) {
			m := c.members[0]
			c.ingestMany(1, 1, 5, "n", 1)
			m.stop()
			if err := damage(filepath.Join(m.dir, "group-0")); err != nil {
				t.Fatal(err)
			}
			r, err := CheckDir(t.Context(), m.dir, nil)
			if err != nil || r.Damaged() == 0 {
				t.Errorf("%s: CheckDir = %d corrupt, %v; want corruption", desc, r.Damaged(), err)
			}
			if n, err := Open(m.options()); err == nil {
				n.Kill()
				t.Errorf("%s: Open succeeds", desc)
			}
			if _, err := Recover(t.Context(), m.dir, RecoverOptions{}); !errors.Is(err, ErrDamaged) {
				t.Errorf("%s: Recover = %v, want ErrDamaged", desc, err)
			}
			if r.Incomplete != nil {
				mustRecover(t, m.dir, RecoverOptions{AcceptDamage: true})
				m.start()
				c.ready()
				c.awaitCounts(map[string]uint64{"n": 5})
			}
		}
		t.Run(desc, func(t *testing.T) { inBubble(t, 1, nil, test) })
	}
}
