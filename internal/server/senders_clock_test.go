package server_test

import (
	"fmt"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/display/senderview"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestSenders_ListsEachWrongClock(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		tracker := dial(t, c.Addr(c.Follower())).tracker()
		report := func(ahead time.Duration) *dmtv1.ClockReport {
			return &dmtv1.ClockReport{AheadMs: ahead.Milliseconds(), SentMs: time.Now().Add(ahead).UnixMilli()}
		}

		for range 2 { // the second round consists of retries
			for i, node := range []string{"a", "b"} {
				req := ingestRequest(batchOf(byte(i+1), 1, entry(t, "m", node, 1, 2), entry(t, "other", node, 1)))
				req.Clock = report(-time.Hour)
				if _, err := tracker.Ingest(t.Context(), req); err != nil {
					t.Fatal(err)
				}
			}
			add := &dmtv1.AddValuesRequest{Metric: "m", Node: "c", Values: []int64{1}, RequestId: "r", Clock: report(time.Minute)}
			if _, err := tracker.AddValues(t.Context(), add); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Second)
		}

		senders, err := c.Client().Senders(t.Context(), "m")
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, r := range senders.Outcomes {
			got += fmt.Sprintln(r.Node, r.Reason, r.Effect, r.Values, r.Lag.Round(time.Second))
		}
		if want := "c clock_ahead suspect 1 -1m0s\na clock_behind suspect 2 1h0m0s\nb clock_behind suspect 2 1h0m0s\n"; got != want {
			t.Errorf("Senders = %q, want %q", got, want)
		}

		all, err := tracker.Senders(t.Context(), &dmtv1.SendersRequest{})
		if rows := senderview.New(all, false, window.FormatTime).Rows; err != nil || len(rows) != 3 {
			t.Errorf("table = %v, %v, want one row for each node", rows, err)
		}

		answer, err := c.Client().Query(t.Context(), window.Query{Metric: "m"})
		if err != nil || answer.Results[0].Count != 5 || len(answer.Warnings) > 0 {
			t.Errorf("Query = %+v, %v, want 5 values without warnings", answer, err)
		}
	})
}
