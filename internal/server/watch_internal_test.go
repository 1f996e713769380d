package server

import (
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// If a client takes longer than the watch interval to read a result, the next result is marked with
// Gap.
func TestWatch_MarksAGapAfterASlowSend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []bool
		var takes time.Duration
		w := &queryWatch{pollInterval: time.Second, send: func(m *dmtv1.WatchResponse) error {
			if m.Answer != nil {
				got = append(got, m.Gap)
			}
			time.Sleep(takes)
			return nil
		}}
		for _, takes = range []time.Duration{0, 900 * time.Millisecond, 3 * time.Second, 0, 0} {
			if err := w.sendAndDetectSlowClient(&dmtv1.WatchResponse{Answer: &dmtv1.QueryResponse{}, Gap: w.mayHaveSkippedResults}); err != nil {
				t.Fatal(err)
			}
		}
		want := []bool{false, false, false, true, false}
		for i := range want {
			if got[i] != want[i] {
				t.Errorf("response %d: gap %v, want %v", i, got[i], want[i])
			}
		}
	})
}

func TestWatches_AreBounded(t *testing.T) {
	var w streamingRPCLimiter
	for range maxWatches {
		if err := w.acquire(maxWatches, "watches"); err != nil {
			t.Fatal(err)
		}
	}
	if w.acquire(maxWatches, "watches") == nil {
		t.Errorf("%d watches are open, want at most %d", maxWatches+1, maxWatches)
	}
	w.release()
	if err := w.acquire(maxWatches, "watches"); err != nil {
		t.Errorf("acquire after a release: %v", err)
	}
}
