package receiver

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/otlp"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// exportTo commits one OTLP export with a cumulative point of each kind, all with a sum, and
// returns the response. Each point has n values.
func exportTo(t *testing.T, rc *Receiver, start time.Time, n int) string {
	t.Helper()
	metric := func(name, kind, buckets string) string {
		return fmt.Sprintf(`{"name":%q,%q:{"aggregationTemporality":2,"dataPoints":[{"startTimeUnixNano":%d,"timeUnixNano":%d,"count":%d,"sum":%v,%s}]}}`,
			name, kind, start.UnixNano(), time.Now().UnixNano(), n, 1.5*float64(n), fmt.Sprintf(buckets, n))
	}
	body := `{"resourceMetrics":[{"resource":{"attributes":[{"key":"host.name","value":{"stringValue":"n"}}]},"scopeMetrics":[{"metrics":[` +
		metric("exponential", "exponentialHistogram", `"positive":{"bucketCounts":[%d]}`) + "," +
		metric("threshold", "exponentialHistogram", `"zeroThreshold":2,"zeroCount":%d`) + "," +
		metric("explicit", "histogram", `"explicitBounds":[2],"bucketCounts":[%d,0]`) + `]}]}]}`
	points, report, err := OTLP(otlp.Options{}, rc.Metrics).Decode(Payload{Body: []byte(body), JSON: true})
	if err == nil {
		err = rc.commitPoints(t.Context(), "", points, nil, report)
	}
	if err != nil {
		t.Fatalf("export: %v", err)
	}
	return string(report.Finish())
}

// commitForwarded commits a request as if a follower had sent it without checking its format.
func commitForwarded(t *testing.T, rc *Receiver, request *dmtv1.IngestRequest) error {
	t.Helper()
	res, err := rc.core.IngestForwardedBatches(t.Context(), &dmtv1.PeerIngestRequest{Requests: []*dmtv1.IngestRequest{request}})
	if err != nil {
		t.Fatal(err)
	}
	if a := res.GetAnswers()[0]; a.GetResponse() == nil {
		return api.Error(connect.Code(a.GetCode()), api.Detail(a.GetDetail().GetReason(), "", ""), "%s", a.GetMessage())
	}
	return nil
}

func TestUpgrade_LayersWaitForFormat3(t *testing.T) {
	for _, format := range []storage.ClusterFormat{0, storage.ClusterFormat2} {
		synctest.Test(t, func(t *testing.T) {
			peer := &nodetest.OldPeer{Formats: map[string]uint32{"cluster_format": uint32(format), "coarse": 1, "token": 1, "marked": 1, "requests": 1}}
			peer.Up.Store(true)
			rc, start := newUpgradingReceiver(t, peer), time.Now()
			time.Sleep(2 * time.Second)
			if c, _ := rc.Node.Store().Cluster(); c.Format != format {
				t.Fatalf("cluster format %d, want %d", c.Format, format)
			}
			wantCounts := func(want string) {
				t.Helper()
				infos, _, err := rc.Node.Store().Metrics(t.Context())
				var got string
				for _, info := range infos {
					got += fmt.Sprintf("%s=%d ", info.Metric, info.Count)
				}
				if err != nil || got != want {
					t.Errorf("format %d: counts %q, %v, want %q", format, got, err, want)
				}
			}
			if response := exportTo(t, rc, start, 2); !strings.Contains(response, "refused 2 points") || !strings.Contains(response, "all members are upgraded") {
				t.Errorf("format %d: response %s, want two points rejected until the upgrade", format, response)
			}
			wantCounts("exponential=2 ")

			point := stream.Point{At: 1, Cumulative: true, Explicit: &sketch.Explicit{Counts: []uint64{1}}}
			s, err := point.Explicit.Sketch(sketch.DefaultPrecision)
			if err != nil {
				t.Fatal(err)
			}
			encoded, _ := s.MarshalBinary()
			_, checkpoint, _, _ := stream.Next(nil, point, start)
			key := []byte("0123456789abcdef")
			entries := []*dmtv1.Entry{{Metric: "sketch", Node: "n", Start: window.TenSeconds.Floor(start.Unix()), Sketch: encoded}}
			request := &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{Producer: key, Seq: 1, SeenMs: rc.Node.ClockMs(), Entries: entries}}}
			errs := make(map[string]error)
			_, errs["IngestBatches"] = rc.core.IngestBatches(t.Context(), request)
			errs["a forwarded request"] = commitForwarded(t, rc, request)
			for call, s := range map[string]*dmtv1.SalvagedStream{"checkpoint": {Stream: key, Memory: checkpoint}, "sketch": {Stream: key, Memory: []byte{0x11, 1, 1}, Entries: entries}} {
				salvaged := &dmtv1.HandInStreamsRequest{Streams: []*dmtv1.SalvagedStream{s}}
				errs["checkSalvagedSupported of a "+call] = rc.checkSalvagedSupported(salvaged)
				_, errs["commitSalvaged of a "+call] = rc.commitSalvagedStreams(t.Context(), salvaged)
			}
			_, err = rc.Node.Ingest(t.Context(), []storage.Batch{{Seq: 1, Deltas: []storage.Delta{{Metric: "sketch", Node: "n", Sketch: encoded, Count: 1}}}})
			errs["Node.Ingest"] = ingest.MakeFormatErrorRetryable(err)
			for call, err := range errs {
				if d, _ := api.FromError(err); connect.CodeOf(err) != connect.CodeUnavailable || d.GetReason() != api.ReasonMemberTooOld {
					t.Errorf("format %d: %s = %v, want unavailable with reason member_too_old", format, call, err)
				}
			}

			if err := rc.Node.Remove(t.Context(), "old"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * time.Second)
			if response := exportTo(t, rc, start, 5); response != "{}" {
				t.Errorf("response after the upgrade: %s, want {}", response)
			}
			if err := commitForwarded(t, rc, request); err != nil {
				t.Errorf("a forwarded request after the upgrade: %v", err)
			}
			salvaged := &dmtv1.HandInStreamsRequest{Streams: []*dmtv1.SalvagedStream{{Stream: key, Before: storage.MarkHash(nil), Memory: checkpoint, Entries: entries}}}
			if _, err := rc.commitSalvagedStreams(t.Context(), salvaged); err != nil {
				t.Errorf("commitSalvaged after the upgrade: %v", err)
			}
			wantCounts("explicit=5 exponential=5 sketch=2 threshold=5 ")
		})
	}
}
