package datacmd

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// batchRefuser refuses every salvaged batch for one reason.
type batchRefuser struct {
	clienthook.Client
	reason string
}

func (c batchRefuser) HandIn(context.Context, *dmtv1.Batch) (*dmtv1.BatchResult, error) {
	return nil, &client.RefusedError{Reason: c.reason}
}

func TestSalvage_DoesNotBlameABatchForAnOldMember(t *testing.T) {
	for reason, want := range map[string]bool{api.ReasonConflict: true, api.ReasonMemberTooOld: false} {
		cluster := salvageCluster{client: clienthook.Hook{Client: batchRefuser{reason: reason}}, timeout: time.Minute}
		_, err := cluster.HandIn(t.Context(), new(storage.Batch))
		if got := errors.As(err, new(*raftfsm.BatchRefusedError)); err == nil || got != want {
			t.Errorf("HandIn with %s = %v, a refused batch: %v, want %v", reason, err, got, want)
		}
	}
}
