package salvage

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// refusingCluster rejects every batch, and reports the same state for every producer.
type refusingCluster struct {
	reason   string
	state    storage.ProducerState
	attempts int
}

func (c *refusingCluster) Settled(_ context.Context, ids []storage.ProducerID) (SettledBatches, error) {
	return SettledBatches{Producers: map[storage.ProducerID]storage.ProducerState{ids[0]: c.state}}, nil
}

func (c *refusingCluster) HandIn(context.Context, *storage.Batch) (map[int]string, error) {
	c.attempts++
	return nil, &BatchRefusedError{Reason: c.reason, Message: c.reason}
}

// The values of a rejected batch are saved for a later load. They would count twice if the client has sent
// the batch meanwhile.
func TestSubmitBatch_ChecksTheClusterAfterARejection(t *testing.T) {
	f := func(reason string, processedSeq uint64, wantAttempts int, wantRefused bool) {
		t.Helper()
		cluster := &refusingCluster{reason: reason, state: storage.ProducerState{Low: processedSeq}}
		r := &resubmitter{salvage: new(Salvage), cluster: cluster}
		batch := &storage.Batch{Producer: storage.ProducerID{1}, Seq: 1}

		_, err := r.submitBatch(t.Context(), make(map[storage.ProducerID]storage.ProducerState), batch)
		if errors.As(err, new(*BatchRefusedError)) != wantRefused || cluster.attempts != wantAttempts {
			t.Errorf("submitBatch after %q, processed up to %d = %v in %d attempts; want refused: %v in %d",
				reason, processedSeq, err, cluster.attempts, wantRefused, wantAttempts)
		}
	}

	f("too_old_to_deduplicate", 1, 1, false)
	f("too_old_to_deduplicate", 0, 1, true)
	f(reasonConflict, 1, 1, false)
	f(reasonConflict, 0, maxResubmitAttempts, true)
	f(reasonWindow, 0, maxResubmitAttempts, true)
}

func TestRejectedValuesFile_BelongsToOneCluster(t *testing.T) {
	path := filepath.Join(testenv.MemoryDir(t), "rejected.db")
	f := func(clusterID string, wantOK bool) {
		t.Helper()
		s := &Salvage{ClusterID: clusterID, cluster: storage.Cluster{ID: clusterID, Precision: 7, Tiers: window.ForeverTiers()}}
		file := &rejectedValuesFile{path: path}
		if err := errors.Join(file.open(s, nil), file.close()); (err == nil) != wantOK {
			t.Errorf("open for the cluster %s = %v, want success: %v", clusterID, err, wantOK)
		}
	}

	f("first", true)
	f("second", false)
	f("first", true)
}
