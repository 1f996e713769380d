package receiver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestLayouts_WaitForFormat7(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peer := &nodetest.OldPeer{Formats: map[string]uint32{"cluster_format": 6, "coarse": 1, "token": 1, "marked": 1, "requests": 1}}
		peer.Up.Store(true)
		rc, start := newUpgradingReceiver(t, peer), time.Now()
		f := func(values int, wantRecord bool) {
			t.Helper()
			time.Sleep(2 * time.Second)
			response, store := exportTo(t, rc, start, values), rc.Node.Store()
			marks, err := store.Marks(t.Context(), []storage.MarkKey{layout.Key("explicit")})
			if err != nil || response != "{}" || (marks[0] != nil) != wantRecord || store.LiveStreams() != 3 {
				t.Errorf("export = %s, record %x, %v, %d streams, want a record: %v, 3 streams",
					response, marks, err, store.LiveStreams(), wantRecord)
			}
		}
		f(1, false)
		if err := rc.Node.Remove(t.Context(), "old"); err != nil {
			t.Fatal(err)
		}
		f(2, true)
	})
}
