package server

import (
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// A consumer that lets an answer wait for longer than answers are apart is told
// with the next one.
func TestWatch_MarksTheGapBehindASlowConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []bool
		var takes time.Duration
		w := &watch{pollInterval: time.Second, send: func(m *dmtv1.WatchResponse) error {
			if m.Answer != nil {
				got = append(got, m.Gap)
			}
			time.Sleep(takes)
			return nil
		}}
		for _, takes = range []time.Duration{0, 900 * time.Millisecond, 3 * time.Second, 0, 0} {
			if err := w.sendAndDetectGap(&dmtv1.WatchResponse{Answer: &dmtv1.QueryResponse{}, Gap: w.missedResults}); err != nil {
				t.Fatal(err)
			}
		}
		want := []bool{false, false, false, true, false}
		for i := range want {
			if got[i] != want[i] {
				t.Errorf("answer %d: gap %v, want %v", i, got[i], want[i])
			}
		}
	})
}

func TestWatches_AreBounded(t *testing.T) {
	var w streamLimiter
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
		t.Errorf("after one has left: %v", err)
	}
}
