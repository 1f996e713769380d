package server_test

import (
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// A client has merged its backlog during an outage, so the time of some values is known only to the
// hour. A query for ten minutes of that hour is widened to the whole hour, on every member and
// after a restart.
func TestIngest_CoarseValuesWidenWindows(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		hour := time.Now().Truncate(time.Hour).Add(-5 * time.Hour)
		at := func(metric string, start time.Time, width uint32) *dmtv1.Entry {
			e := entry(t, metric, "a", 1, 2, 3)
			e.Start, e.WidthS = start.Unix(), width
			return e
		}
		tracker := dial(t, cluster.Addr(cluster.Follower())).tracker()
		if _, err := tracker.Ingest(t.Context(), ingestRequest(batchOf(1, 1, at(`m{l="1"}`, hour, 3600), at(`m{l="1"}`, hour.Add(time.Hour), 10), at("other", hour, 0)))); err != nil {
			t.Fatal(err)
		}
		cluster.WaitEqual()
		query := func(i int, metric string, from, to time.Duration) (window.Span, uint64) {
			t.Helper()
			res, err := dial(t, cluster.Addr(i)).tracker().Query(t.Context(), &dmtv1.QueryRequest{
				Metric: metric, From: window.FormatTime(hour.Add(from).Unix()), To: window.FormatTime(hour.Add(to).Unix()),
			})
			if err != nil {
				t.Fatal(err)
			}
			var n uint64
			for _, r := range res.Results {
				n += r.Count
			}
			return window.Between(res.From.AsTime(), res.To.AsTime()), n
		}
		f := func(i int) {
			t.Helper()
			whole := window.Between(hour, hour.Add(time.Hour))
			if span, n := query(i, "m{*}", 20*time.Minute, 30*time.Minute); span != whole || n != 3 {
				t.Errorf("member %d returns %d values of %v, want 3 of the hour %v", i, n, span, whole)
			}
			if span, n := query(i, "m{*}", time.Hour, time.Hour+10*time.Second); span.Seconds() != 10 || n != 3 {
				t.Errorf("member %d returns %d values of %v, want 3 of the ten seconds after the hour", i, n, span)
			}
			if span, n := query(i, "other", 0, 10*time.Second); span.Seconds() != 10 || n != 3 {
				t.Errorf("member %d responds for another metric with %d values of %v, want 3 of ten seconds", i, n, span)
			}
		}
		for i := range cluster.Len() {
			f(i)
		}
		cluster.Kill(0)
		cluster.Restart(0)
		cluster.WaitEqual()
		f(0)

		_, err := tracker.Ingest(t.Context(), ingestRequest(batchOf(1, 2, at("m", hour, 86401))))
		if got := rejectionOf(err).String(); got != "invalid_argument range batches[0].entries[0].width_s" {
			t.Errorf("a width of more than a day: %v", got)
		}
	})
}
