package raftfsm

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestRecover_ListsTheTokensOfStateAndLog(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		m := c.members[0]
		set := func(name string, secrets int) {
			t.Helper()
			if err := m.running().SetToken(t.Context(), &storage.Token{Name: name, Role: "admin", Secrets: make([]storage.Secret, secrets)}); err != nil {
				t.Fatal(err)
			}
		}
		set("kept", 1)
		set("revoked", 1)
		flushed, _ := m.backup(window.Linearizable)
		set("new", 1)
		set("revoked", 0)
		m.kill()
		if err := os.Rename(flushed, filepath.Join(m.dir, "group-0", "state.db")); err != nil {
			t.Fatal(err)
		}
		got := mustRecover(t, m.dir, RecoverOptions{DryRun: true}).Tokens
		if len(got) != 2 || got[0].Name != "kept" || got[1].Name != "new" {
			t.Errorf("Recover lists %+v, want the tokens kept and new", got)
		}
	})
}
