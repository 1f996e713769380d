package snapshots

import (
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
)

// Raft truncates the log after Persist, so the entries that the file lacks would be lost.
func TestFlush_FailsIfTheStateIsBehindTheSnapshot(t *testing.T) {
	for index, wantOK := range map[uint64]bool{3: true, 4: false} {
		s := newStore(t, 3)
		s.hooks.AdvanceAppliedIndex = func(uint64, uint64, raft.Configuration) {}
		sink, err := s.Create(1, index, 1, configuration, 1, nil)
		must(t, err)

		if err := (Flush{}).Persist(sink); (err == nil) != wantOK {
			t.Errorf("Persist of index %d with the state at 3 = %v, want success: %v", index, err, wantOK)
		}
		must(t, sink.Cancel())
	}
}

// Raft would take such a snapshot for a cluster without members.
func TestSnapshotMeta_NeedsAConfiguration(t *testing.T) {
	state := storage.FlushedState{Index: 3, Term: 1}
	if meta, err := stateFileSnapshotMeta(state, 1); err == nil {
		t.Errorf("stateFileSnapshotMeta without a configuration = %+v, want an error", meta)
	}

	state.Configuration = raft.EncodeConfiguration(configuration)
	if _, err := stateFileSnapshotMeta(state, 1); err != nil {
		t.Errorf("stateFileSnapshotMeta with a configuration = %v, want nil", err)
	}
}
