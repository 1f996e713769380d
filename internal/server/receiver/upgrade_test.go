package receiver

import (
	"context"
	"encoding/hex"
	"math"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/otlp"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/storage"
)

// newUpgradingReceiver returns the Receiver of nodetest.OpenUpgrading.
func newUpgradingReceiver(t *testing.T) (rc *Receiver, upgrade func()) {
	t.Helper()
	node, upgrade := nodetest.OpenUpgrading(t)
	f := forward.New(node, nil, nodetest.Errors, func() {})
	t.Cleanup(f.Close)
	return startReceiver(t, Config{Config: ingest.Config{Node: node, Forwarder: f, Limiter: validate.NewLimiter(validate.Limits{})}}), upgrade
}

// The leader acknowledges classic samples before it commits them. It must not do so while it cannot commit.
func TestUpgrade_ClassicSamplesAreRetriedAndCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc, upgrade := newUpgradingReceiver(t)
		h := rc.RemoteWriteHandler(remotewrite.Options{})
		series := [][]byte{infBucketSeries("a", time.Now().Add(-15*time.Second), 1), infBucketSeries("a", time.Now(), 4)}

		// A sample without its +Inf bucket completes no scrape, so its request commits nothing.
		part := writetest.Sample(writetest.Labels("__name__", "lat_bucket", "instance", "a", "le", "1"), time.Now(), 4)
		for _, request := range [][][]byte{{part}, series} {
			w := postRemoteWrite(t, h, messageTypeV1, request...)
			if w.Code != http.StatusServiceUnavailable || w.Header().Get("Retry-After") == "" || !strings.Contains(w.Body.String(), `"late"`) {
				t.Errorf("POST before the upgrade = %d %q, want 503 with Retry-After, naming the member", w.Code, w.Body)
			}
		}
		wantMetrics(t, rc, "dmt_remote_write_assembly_bytes 0")

		upgrade()
		for range 2 {
			for _, request := range [][][]byte{{part}, series} {
				if w := postRemoteWrite(t, h, messageTypeV1, request...); w.Code != http.StatusNoContent {
					t.Errorf("POST after the upgrade = %d %q, want 204", w.Code, w.Body)
				}
			}
			time.Sleep(time.Minute)
			wantMetrics(t, rc, "dmt_ingest_values_total 3")
		}
	})
}

// A plan and a dry run propose nothing, so only the importer's own check makes them wait.
func TestUpgrade_ImportWaitsAndCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc, upgrade := newUpgradingReceiver(t)
		isIdle := func(context.Context, string) (*dmtv1.ImportLoadResponse, error) {
			return &dmtv1.ImportLoadResponse{AppliedIndex: math.MaxUint64}, nil
		}
		f := &importFixture{rc.NewImporter(remotewrite.Options{}, isIdle), t, time.Now().Unix()/600*600 - threeDays}
		req := f.request(0, 600, f.scrapes("200", 0, 0, 2, 5))

		isUpgrading := func(err error) bool {
			return connect.CodeOf(err) == connect.CodeUnavailable && reasonOf(err) == api.ReasonMemberTooOld
		}
		if _, err := f.Plan(t.Context(), &dmtv1.PlanImportRequest{Name: "x"}); !isUpgrading(err) {
			t.Errorf("Plan before the upgrade = %v, want a retryable member_too_old", err)
		}
		for _, req.DryRun = range []bool{true, false} {
			if _, err := f.Import(t.Context(), req); !isUpgrading(err) {
				t.Errorf("Import(dry run: %t) before the upgrade = %v, want a retryable member_too_old", req.DryRun, err)
			}
		}

		upgrade()
		f.wantImport(req, "5")
		f.wantImport(req, "0 after_first_data")
	})
}

// Without its old checkpoint, the stream would take the point as a baseline, and lose three values.
func TestUpgrade_OTLPContinuesACheckpointOfFormat1(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The process started an hour before the fake clock did, and had 5 values 59 minutes later.
		const checkpointOfFormat1 = "2180c0a98c92b1d2910d8090c5c383678190c5c383670b0000010005"
		const export = `{"resourceMetrics":[{"resource":{"attributes":[{"key":"host.name","value":{"stringValue":"a"}}]},
			"scopeMetrics":[{"metrics":[{"name":"m","exponentialHistogram":{"aggregationTemporality":2,"dataPoints":[
			{"startTimeUnixNano":946681200000000000,"timeUnixNano":946684800000000000,"count":8,"positive":{"bucketCounts":[8]}}]}}]}]}]}`

		rc := newTestReceiver(t, validate.Limits{})
		rc.HTTPHandler(OTLP(otlp.Options{}, rc.Metrics))
		points, _, err := otlp.Decode([]byte(export), otlp.JSON, otlp.Options{})
		if err != nil {
			t.Fatal(err)
		}
		old := storage.Mark{Key: points[0].Stream.LegacyKey, Before: storage.MarkHash(nil)}
		if old.Value, err = hex.DecodeString(checkpointOfFormat1); err != nil {
			t.Fatal(err)
		}
		if _, err := rc.Node.IngestMarked(t.Context(), []storage.Marked{{Marks: []storage.Mark{old}}}); err != nil {
			t.Fatal(err)
		}

		for range 2 {
			if _, err := rc.commitPayload(t.Context(), &dmtv1.PeerExportRequest{Protocol: otlpProtocolName, Json: true, Body: []byte(export)}); err != nil {
				t.Fatal(err)
			}
			wantMetrics(t, rc, "dmt_ingest_values_total 3")
		}
		if left, err := rc.Node.Store().Marks(t.Context(), []storage.MarkKey{old.Key}); err != nil || len(left[0]) > 0 {
			t.Errorf("Marks(old key) = %x, %v, want no checkpoint", left, err)
		}
	})
}
