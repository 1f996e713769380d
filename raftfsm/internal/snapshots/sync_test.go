package snapshots

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestSink_SyncsAReceivedSnapshot(t *testing.T) {
	leader := newStore(t, 7)
	follower := newStore(t, 5)
	must(t, leader.db.Flush(t.Context()))

	testenv.CheckSyncs(t, func(dir string) func() error {
		s, err := NewStore(dir, follower.db, follower.hooks)
		must(t, err)

		leader.lastSentIndex.Store(0) // every run sends the same index
		return send(t, leader, s).Close
	}, "install-7-1.tmp")
}
