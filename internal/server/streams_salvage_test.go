package server_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestHandInStreams_CommitsOnlyIfTheCheckpointMatches(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{Tiers: window.StandardTiers()}})
		tracker := dial(t, cluster.Addr((cluster.Leader()+1)%3)).tracker()
		key := make([]byte, 16)
		send := func(streams ...*dmtv1.SalvagedStream) string {
			t.Helper()
			res, err := tracker.HandInStreams(t.Context(), &dmtv1.HandInStreamsRequest{Streams: streams})
			if err != nil {
				return rejectionOf(err).String()
			}
			got := ""
			for _, m := range res.Streams {
				got += fmt.Sprintf("counted %v refused %d memory %q ", m.Counted, len(m.Refused), m.Memory)
			}
			return got
		}
		f := func(desc, want string, streams ...*dmtv1.SalvagedStream) {
			t.Helper()
			if got := send(streams...); got != want {
				t.Errorf("%s: %s, want %s", desc, got, want)
			}
		}
		now, old := entry(t, "m", "a", 1), entry(t, "m", "b", 2)
		now.Start, old.Start = time.Now().Unix()/10*10, 0
		const first = "\x11\x01\x01" // a minimal checkpoint of a delta stream
		one := &dmtv1.SalvagedStream{Stream: key, Memory: []byte(first), Entries: []*dmtv1.Entry{now, old}}
		f("a lookup", `counted false refused 0 memory "" `, &dmtv1.SalvagedStream{Stream: key})
		f("values", `counted true refused 1 memory "" `, one)
		f("a retry after a lost response", `counted false refused 1 memory "\x11\x01\x01" `, one)
		two := &dmtv1.SalvagedStream{Stream: key, Memory: []byte("\x11\x01\x02"), Before: storage.MarkHash([]byte(first))}
		f("the next checkpoint, and a lookup", `counted true refused 0 memory "" counted false refused 0 memory "" `, two, &dmtv1.SalvagedStream{Stream: append(key[1:], 1)})
		f("no stream", "invalid_argument range streams[0].stream", &dmtv1.SalvagedStream{})
		f("an oversized checkpoint", "invalid_argument too_large streams[0].memory", &dmtv1.SalvagedStream{Stream: key, Memory: make([]byte, storage.MaxMarkBytes+1)})
		f("an invalid checkpoint", "invalid_argument range streams[0].memory", &dmtv1.SalvagedStream{Stream: key, Memory: []byte("none")})
		f("too many", "invalid_argument too_many_entries streams", make([]*dmtv1.SalvagedStream, api.MaxSalvagedStreams+1)...)
		res, err := tracker.HandInStreams(t.Context(), &dmtv1.HandInStreamsRequest{ClusterId: "other", Streams: []*dmtv1.SalvagedStream{one}})
		if got := rejectionOf(err).String(); got != "failed_precondition cluster_id batches[0].cluster_id" {
			t.Errorf("another cluster: %v, %s", res, got)
		}
	})
}
