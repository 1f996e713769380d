package raftfsm

import (
	"errors"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
)

func TestAppendPending_ReachesTheNextLeaderAndEndsWithItsTerm(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		old := c.leader()
		record := storage.PendingRecord{Data: []byte("waits")}
		oldTerm, err := old.running().LeadingTerm(t.Context())
		if err == nil {
			err = old.running().AppendPending(t.Context(), oldTerm, record)
		}
		if err != nil {
			t.Fatal(err)
		}

		old.kill()
		leader := c.leader().running()
		if _, err := leader.LeadingTerm(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := leader.AppendPending(t.Context(), oldTerm, record); !errors.Is(err, ErrNoLeader) {
			t.Errorf("AppendPending in a past term = %v, want ErrNoLeader", err)
		}
		if got := leader.db.PendingRecords(); len(got) != 1 || string(got[0].Data) != "waits" {
			t.Errorf("PendingRecords = %v, want the one of the old leader", got)
		}
	})
}
