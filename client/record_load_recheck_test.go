package client

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestLoad_RechecksLastBatchesBeforeNewOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const sent = seqWindow + 1
		rechecks, isDelayed := 0, false
		l, _ := startLoad(t, LoadOptions{}, func(b *dmtv1.Batch) error {
			switch {
			case b.GetSeq() > sent:
				if rechecks != seqWindow {
					t.Errorf("a new batch follows %d rechecks, want %d", rechecks, seqWindow)
				}
				return nil
			case b.GetSeq() == sent && !isDelayed:
				isDelayed = true
				return overloaded(backoffMaxForeground)
			case b.GetSeenMs() != 0:
				t.Errorf("recheck of batch %d has a date, so it could be ingested", b.GetSeq())
			}

			rechecks++
			reason := []string{api.ReasonConflict, api.ReasonTooOldToDeduplicate}[b.GetSeq()%2]
			return api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: reason}, "no result")
		})
		l.resumeAfterSeq = sent

		err := loadBatches(t.Context(), l, sent+1)
		if st := l.Stats(); err != nil || st.Known != sent*clienthook.LoadChunkValues || st.Counted != clienthook.LoadChunkValues {
			t.Errorf("load = %+v, %v; want %d batches known and 1 counted", st, err, sent)
		}
	})
}

func TestLoad_SendsNothingAfterOnRefusedCancels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		l, _ := startLoad(t, LoadOptions{OnRefused: func(string, []uint64) { cancel() }}, nil)

		// The window is full, and its oldest batch is a duplicate that had a rejection.
		done := make(chan struct{})
		close(done)
		for range seqWindow {
			l.batchesInFlight = append(l.batchesInFlight, &loadBatch{done: done, valueCounts: []uint64{3}, result: &dmtv1.BatchResult{}})
		}
		l.batchesInFlight[0].result = &dmtv1.BatchResult{Status: dmtv1.BatchResult_DUPLICATE, RefusedCount: 1}
		l.lastSeq = seqWindow

		err := addBatches(ctx, l, 1)
		if st := l.Stats(); !errors.Is(err, context.Canceled) || len(l.batchesInFlight) > 0 || st.InDoubt != 3 || st.Counted != 3*(seqWindow-1) {
			t.Errorf("load = %+v, %v with %d batches in flight; want it cancelled, with 3 values in doubt", st, err, len(l.batchesInFlight))
		}
	})
}

// As an int of 32 bits, this index would be negative.
func TestLoad_IgnoresARefusalOutsideTheBatch(t *testing.T) {
	var l Load
	l.recordResult(&loadBatch{valueCounts: []uint64{3}, lastInputs: []int32{noInput}, result: &dmtv1.BatchResult{
		Status: dmtv1.BatchResult_APPLIED, Refused: []*dmtv1.Refusal{{Entry: 1 << 31}},
	}})
	if got := l.stats.Counted; got != 3 {
		t.Errorf("Counted = %d, want 3", got)
	}
}
