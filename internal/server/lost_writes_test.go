package server_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// Producers report acknowledgements of batches that the cluster lacks, as happens after members are
// restored from an old copy of their disks.
func TestIngest_MissingBatchesRaiseAnAlarm(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		send := func(producer byte, seq, acked uint64, before *dmtv1.Acknowledged) string {
			t.Helper()
			b := batchOf(producer, seq, entry(t, "m", "a", 1))
			b.Acked, b.Before = acked, before
			// the sequence number selects the member, so followers are covered too
			_, err := dial(t, cluster.Addr(int(seq)%3)).tracker().Ingest(t.Context(), ingestRequest(b))
			return rejectionOf(err).String()
		}
		f := func(when string, want ...string) {
			t.Helper()
			text := ""
			// Read the alarms on the leader. A follower shows only its own alarms until it has
			// found the new leader.
			for _, a := range cluster.Server(cluster.Leader()).Node().Status().AlarmDetails {
				if a.Name == "acknowledged_missing" {
					text += a.Text
				}
			}
			for _, w := range want {
				if !strings.Contains(text, w) {
					t.Errorf("%s: alarm text is %q, want %q in it", when, text, w)
				}
			}
			if len(want) == 0 && text != "" {
				t.Errorf("%s: alarm %q", when, text)
			}
		}
		ok := rejectionOf(nil).String()
		expect := func(got, want string) {
			t.Helper()
			if got != want {
				t.Errorf("Ingest = %s, want %s", got, want)
			}
		}
		expect(send(1, 1, 0, nil), ok)
		expect(send(1, 3, 1, nil), ok)
		expect(send(1, 2, 1, nil), ok)
		expect(send(1, 4, 3, nil), ok)
		f("nothing is missing")
		forgotten := batchOf(5, 8, entry(t, "m", "a", 1))
		forgotten.Acked, forgotten.SeenMs = 7, time.Now().Add(-8*24*time.Hour).UnixMilli()
		_, err := dial(t, cluster.Addr(0)).tracker().Ingest(t.Context(), ingestRequest(forgotten))
		expect(rejectionOf(err).String(), "failed_precondition too_old_to_deduplicate batches[0]")
		f("a producer is forgotten for its age")
		expect(send(1, 9, 8, nil), ok)
		f("four are missing", fmt.Sprintf("4 acknowledged batches of producer %x", batchOf(1, 1).Producer), "dmt salvage")
		expect(send(2, 101, 100, nil), "failed_precondition window batches[0]")
		f("beyond the window", fmt.Sprintf("100 acknowledged batches of producer %x", batchOf(2, 1).Producer), "4 of another producer")

		// A new leader learns of the loss from the same producers, and from a producer's next
		// incarnation.
		leader := cluster.Leader()
		cluster.Stop(leader)
		cluster.WaitReady()
		cluster.Restart(leader)
		cluster.WaitReady()
		expect(send(1, 10, 9, nil), ok)
		expect(send(3, 1, 0, &dmtv1.Acknowledged{Producer: batchOf(2, 1).Producer, UpTo: 100}), ok)
		f("under a new leader", "100 acknowledged batches", "4 of another producer")

		// The alarm ends when the missing batches are ingested.
		for seq := range uint64(100) {
			if seq+1 > 4 && seq+1 < 9 {
				expect(send(1, seq+1, 0, nil), ok)
			}
			expect(send(2, seq+1, 0, nil), ok)
		}
		f("all are there")
		expect(send(4, 1, 0, &dmtv1.Acknowledged{UpTo: 100}), "invalid_argument range batches[0].before.producer")
	})
}
