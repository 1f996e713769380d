package client

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// A restarted member repeats the last result, and a lagging member returns an older one. Neither is
// passed on as an update.
func TestWatch_SkipsDuplicateAndOlderResults(t *testing.T) {
	var got []Update
	w := watchState{request: &dmtv1.WatchRequest{}, publish: func(u Update) { got = append(got, u) }}
	f := func(index, count uint64, gap bool, want ...Update) {
		t.Helper()
		got = nil
		response := api.AnswerToProto(window.Answer{Metric: "m", AppliedIndex: index, Results: []window.Result{{Count: count}}})
		if err := w.handleResponse(&dmtv1.WatchResponse{Answer: response, Gap: gap}); err != nil {
			t.Fatal(err)
		}
		if len(got) != len(want) || len(want) > 0 && (got[0].AppliedIndex != index || got[0].Count() != count || got[0].Gap != want[0].Gap) {
			t.Errorf("%d values at index %d: %+v, want %+v", count, index, got, want)
		}
	}
	f(5, 1, false, Update{})
	f(7, 1, true)
	f(6, 2, true)
	f(9, 2, false, Update{Gap: true}) // inherits the gap of the suppressed result
	f(9, 3, false, Update{})
	if err := w.handleResponse(&dmtv1.WatchResponse{}); err != nil || w.request.GetAfterIndex() != 9 {
		t.Errorf("keep-alive: %v, resumes after %d", err, w.request.GetAfterIndex())
	}
}

// A slow consumer gets the latest update, marked with a gap, before it gets the final error.
func TestLatestUpdateSlot_HoldsTheLatest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		box := latestUpdateBuffer{ready: make(chan struct{}, 1)}
		end := errors.New("end")
		go func() {
			for i := range uint64(10) {
				time.Sleep(time.Second)
				box.put(Update{Answer: window.Answer{AppliedIndex: i + 1}})
			}
			box.close(end)
		}()
		f := func(pause time.Duration, index uint64, gap bool) {
			t.Helper()
			time.Sleep(pause)
			u, err := box.receive()
			if err != nil || u.AppliedIndex != index || u.Gap != gap {
				t.Errorf("index %d, gap %v, %v; want index %d, gap %v", u.AppliedIndex, u.Gap, err, index, gap)
			}
		}
		f(0, 1, false)
		f(0, 2, false)
		f(2500*time.Millisecond, 4, true)
		f(0, 5, false)
		f(time.Minute, 10, true)
		if u, err := box.receive(); err != end {
			t.Errorf("took %v, %v after the last update, want the end", u, err)
		}
	})
}
