package receiver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// newFullReceiver returns a Receiver whose cluster has room for one more value.
func newFullReceiver(t *testing.T) *Receiver {
	t.Helper()
	rc := newTestReceiver(t, validate.Limits{})
	s := sketch.New(sketch.DefaultPrecision)
	s.AddInt(1)
	encoded, err := s.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}

	// Only the total uses this false count.
	delta := storage.Delta{Metric: "big", Node: "n", Start: time.Now().Truncate(time.Minute).Unix(), Sketch: encoded, Count: storage.MaxTotal - 1}
	batch := storage.Batch{Producer: storage.ProducerID{1}, Seq: 1, SeenMs: rc.Node.ClockMs(), Deltas: []storage.Delta{delta}}
	if _, err := rc.Node.Ingest(t.Context(), []storage.Batch{batch}); err != nil {
		t.Fatal(err)
	}
	return rc
}

func TestProtocol_ReportsPointsBeyondTheTotalAsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFullReceiver(t).HTTPHandler(wordProtocol(time.Now()))
		for _, c := range []struct{ body, want string }{{"a/1/2s", "counted"}, {"a/1/1s", api.ReasonTotalOverflow}} {
			if got := post(t, h, c.body); got != c.want {
				t.Errorf("POST %q = %q, want %q", c.body, got, c.want)
			}
		}
	})
}

// The log cannot hold the checkpoint, and values without their checkpoint would count again.
func TestSetCheckpoints_DropsAllIfOneIsTooLarge(t *testing.T) {
	for size, want := range map[int]int{storage.MaxMarkBytes: 2, storage.MaxMarkBytes + 1: 0} {
		u := new(streamUpdate)
		u.setCheckpoints(storage.Mark{}, stream.Write{After: []byte{1}}, stream.Write{After: make([]byte, size)})
		if got := len(u.batch.Checkpoints); got != want {
			t.Errorf("setCheckpoints with %d bytes keeps %d checkpoints, want %d", size, got, want)
		}
	}
}

// The reserved keys hold the cluster's own records, such as the time of the last eviction.
func TestIngestSalvagedStreams_RejectsReservedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		key := streamIdentity("a").Key

		for key, want := range map[string]string{string(key[:]): "", "\xffforgotten marks": api.ReasonRange} {
			req := &dmtv1.HandInStreamsRequest{Streams: []*dmtv1.SalvagedStream{{Stream: []byte(key)}}}
			_, err := rc.IngestSalvagedStreams(t.Context(), req)
			if reasonOf(err) != want || (err == nil) != (want == "") {
				t.Errorf("IngestSalvagedStreams(%q) = %v, want the reason %q", key, err, want)
			}
		}
	})
}
