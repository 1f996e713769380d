package ingest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/otlp"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// oldPeer is a member that is down until up is set. If formats is nil, it behaves like release
// 0.1.0.
type oldPeer struct {
	raftfsm.Peers
	up      atomic.Bool
	formats map[string]uint32
}

func (p *oldPeer) Heartbeat(context.Context, string) (raftfsm.Heartbeat, error) {
	if !p.up.Load() {
		return raftfsm.Heartbeat{}, errors.New("down")
	}
	return raftfsm.Heartbeat{ID: "old", WallMs: time.Now().UnixMilli(), Formats: p.formats}, nil
}

func (*oldPeer) Hello(context.Context, string, raftfsm.Hello) (raftfsm.Hello, error) {
	return raftfsm.Hello{}, errors.ErrUnsupported
}

// newUpgradingIngester returns an Ingester on the only voter of a cluster of format 0. The
// cluster's other member is peer.
func newUpgradingIngester(t *testing.T, peer *oldPeer) *Ingester {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, uuid := t.TempDir(), strings.Repeat("0", 32)
	must(os.WriteFile(filepath.Join(dir, "member.json"), fmt.Appendf(nil, `{"id":"new","uuid":%q,"log_may_end_at":[2]}`, uuid), 0o600))
	must(os.Mkdir(filepath.Join(dir, "group-0"), 0o700))
	db, err := storage.Open(filepath.Join(dir, "group-0", "state.db"), storage.Options{})
	must(err)
	_, err = db.Apply(&storage.Entry{Index: 1, ClockMs: time.Now().UnixMilli(), Kind: storage.KindInit,
		Cluster: &storage.Cluster{ID: "c", Precision: sketch.DefaultPrecision, Tiers: window.ForeverTiers()}})
	must(err)
	db.SetConfiguration(2, 0, raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: raft.ServerID("new@" + uuid), Address: "127.0.0.1:1"},
		{Suffrage: raft.Nonvoter, ID: raft.ServerID("old@" + uuid), Address: "127.0.0.1:2"},
	}}))
	must(db.Close())
	node, err := raftfsm.Open(raftfsm.Options{Dir: dir, Address: "127.0.0.1:1", Peers: peer, Dial: new(memnet.Network).Dial, MinFreeDisk: -1})
	must(err)
	t.Cleanup(node.Kill)
	must(node.WaitReady(t.Context()))
	in := New(Config{Node: node, Limiter: validate.NewLimiter(validate.Limits{}), Metrics: metrics.New(), Errors: nodetest.Errors})
	t.Cleanup(in.Close)
	return in
}

func TestUpgrade_WideEntriesWaitAndOthersDoNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := newUpgradingIngester(t, new(oldPeer))
		s := sketch.New(sketch.DefaultPrecision)
		s.AddInt(1)
		encoded, err := s.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		request := func(seq uint64, widthS uint32) *dmtv1.IngestRequest {
			return &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{Producer: []byte("0123456789abcdef"), Seq: seq, SeenMs: in.raftNode.ClockMs(), Entries: []*dmtv1.Entry{
				{Metric: "m", Node: "n", Start: time.Now().Add(-time.Hour).Truncate(time.Hour).Unix(), WidthS: widthS, Sketch: encoded},
			}}}}
		}
		wide, narrow := request(1, 3600), request(2, 0)
		if err := in.checkCoarseEntriesSupported(wide); connect.CodeOf(err) != connect.CodeUnavailable {
			t.Errorf("checkCoarseEntriesSupported(wide) = %v, want unavailable", err)
		}
		got := in.commitRequests(t.Context(), []*dmtv1.IngestRequest{wide, narrow})
		if connect.CodeOf(got[0].err) != connect.CodeUnavailable || !got[1].retryWithoutCoalescing {
			t.Errorf("commitRequests(wide, narrow) = %+v, want unavailable, and narrow retried alone", got)
		}
		_, err = in.commitRequest(t.Context(), narrow)
		if err := errors.Join(err, in.checkCoarseEntriesSupported(narrow)); err != nil {
			t.Errorf("narrow entry: %v", err)
		}
		if err := in.raftNode.Remove(t.Context(), "old"); err != nil {
			t.Fatal(err)
		}
		if _, err := in.commitRequest(t.Context(), wide); err != nil || len(in.raftNode.Store().Coarse()) != 1 {
			t.Errorf("without the old member: %v, coarse spans %v, want one", err, in.raftNode.Store().Coarse())
		}
	})
}

func TestUpgrade_RequestIDCountsOnceWhenAnOldMemberReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peer := new(oldPeer)
		in := newUpgradingIngester(t, peer)
		for _, retry := range []bool{false, true} {
			peer.up.Store(retry)
			time.Sleep(time.Second)
			res, err := in.addWithIdempotencyKey(t.Context(), &dmtv1.AddValuesRequest{Metric: "m", Node: "n", Values: []int64{1}, RequestId: "id"})
			if err != nil || res.GetDuplicate() != retry {
				t.Errorf("addWithIdempotencyKey = %v, %v, want duplicate %v", res, err, retry)
			}
		}
	})
}

func TestUpgrade_ExtendedMetricsWaitAndOthersDoNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const extended = `m{__res_job="cart"}`
		in := newUpgradingIngester(t, new(oldPeer))
		s := sketch.New(sketch.DefaultPrecision)
		s.AddInt(1)
		encoded, err := s.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		request := func(seq uint64, metric string) *dmtv1.IngestRequest {
			return &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{Producer: []byte("0123456789abcdef"), Seq: seq, SeenMs: in.raftNode.ClockMs(), Entries: []*dmtv1.Entry{
				{Metric: metric, Node: "n", Start: window.TenSeconds.Floor(time.Now().Unix()), Sketch: encoded},
			}}}}
		}
		wantRetry := func(call string, err error) {
			t.Helper()
			if d, _ := api.FromError(err); connect.CodeOf(err) != connect.CodeUnavailable || d.GetReason() != api.ReasonMemberTooOld {
				t.Errorf("%s = %v, want unavailable with reason member_too_old", call, err)
			}
		}
		_, err = in.IngestBatches(t.Context(), request(1, extended))
		wantRetry("IngestBatches", err)
		for _, id := range []string{"", "id"} {
			_, err = in.AddValues(t.Context(), &dmtv1.AddValuesRequest{Metric: extended, Node: "n", Values: []int64{1}, RequestId: id})
			wantRetry("AddValues with request ID "+id, err)
		}
		got := in.commitRequests(t.Context(), []*dmtv1.IngestRequest{request(1, extended), request(2, "m")})
		wantRetry("commitRequests", got[0].err)
		if got[1].err != nil || got[1].response.GetResults()[0].GetAccepted() != 1 {
			t.Errorf("commitRequests of an ordinary metric = %+v, want it accepted", got[1])
		}

		if err := in.raftNode.Remove(t.Context(), "old"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		if res, err := in.commitRequest(t.Context(), request(1, extended)); err != nil || res.GetResults()[0].GetAccepted() != 1 {
			t.Errorf("commitRequest without the old member = %v, %v, want it accepted", res, err)
		}
	})
}

// exportTo commits one OTLP export with a cumulative point of each kind, all with a sum, and
// returns the response. Each point has n values.
func exportTo(t *testing.T, in *Ingester, start time.Time, n int) string {
	t.Helper()
	metric := func(name, kind, buckets string) string {
		return fmt.Sprintf(`{"name":%q,%q:{"aggregationTemporality":2,"dataPoints":[{"startTimeUnixNano":%d,"timeUnixNano":%d,"count":%d,"sum":%v,%s}]}}`,
			name, kind, start.UnixNano(), time.Now().UnixNano(), n, 1.5*float64(n), fmt.Sprintf(buckets, n))
	}
	body := `{"resourceMetrics":[{"resource":{"attributes":[{"key":"host.name","value":{"stringValue":"n"}}]},"scopeMetrics":[{"metrics":[` +
		metric("exponential", "exponentialHistogram", `"positive":{"bucketCounts":[%d]}`) + "," +
		metric("threshold", "exponentialHistogram", `"zeroThreshold":2,"zeroCount":%d`) + "," +
		metric("explicit", "histogram", `"explicitBounds":[2],"bucketCounts":[%d,0]`) + `]}]}]}`
	points, report, err := OTLP(otlp.Options{}, in.metrics).Decode(Payload{Body: []byte(body), JSON: true})
	if err == nil {
		err = in.commitPoints(t.Context(), "", points, nil, report)
	}
	if err != nil {
		t.Fatalf("export: %v", err)
	}
	return string(report.Finish())
}

func TestUpgrade_LayersWaitForFormat3(t *testing.T) {
	for _, format := range []storage.ClusterFormat{0, storage.ClusterFormat2} {
		synctest.Test(t, func(t *testing.T) {
			peer := &oldPeer{formats: map[string]uint32{"cluster_format": uint32(format), "coarse": 1, "token": 1, "marked": 1, "requests": 1}}
			peer.up.Store(true)
			in, start := newUpgradingIngester(t, peer), time.Now()
			time.Sleep(2 * time.Second)
			if c, _ := in.raftNode.Store().Cluster(); c.Format != format {
				t.Fatalf("cluster format %d, want %d", c.Format, format)
			}
			wantCounts := func(want string) {
				t.Helper()
				infos, _, err := in.raftNode.Store().Metrics(t.Context())
				var got string
				for _, info := range infos {
					got += fmt.Sprintf("%s=%d ", info.Metric, info.Count)
				}
				if err != nil || got != want {
					t.Errorf("format %d: counts %q, %v, want %q", format, got, err, want)
				}
			}
			if response := exportTo(t, in, start, 2); !strings.Contains(response, "refused 2 points") || !strings.Contains(response, "all members are upgraded") {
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
			request := &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{Producer: key, Seq: 1, SeenMs: in.raftNode.ClockMs(), Entries: entries}}}
			errs := make(map[string]error)
			_, errs["IngestBatches"] = in.IngestBatches(t.Context(), request)
			_, errs["commitRequest"] = in.commitRequest(t.Context(), request)
			for call, s := range map[string]*dmtv1.SalvagedStream{"checkpoint": {Stream: key, Memory: checkpoint}, "sketch": {Stream: key, Memory: []byte{0x11, 1, 1}, Entries: entries}} {
				salvaged := &dmtv1.HandInStreamsRequest{Streams: []*dmtv1.SalvagedStream{s}}
				errs["checkSalvagedSupported of a "+call] = in.checkSalvagedSupported(salvaged)
				_, errs["commitSalvaged of a "+call] = in.commitSalvagedStreams(t.Context(), salvaged)
			}
			_, err = in.raftNode.Ingest(t.Context(), []storage.Batch{{Seq: 1, Deltas: []storage.Delta{{Metric: "sketch", Node: "n", Sketch: encoded, Count: 1}}}})
			errs["Node.Ingest"] = makeFormatErrorRetryable(err)
			for call, err := range errs {
				if d, _ := api.FromError(err); connect.CodeOf(err) != connect.CodeUnavailable || d.GetReason() != api.ReasonMemberTooOld {
					t.Errorf("format %d: %s = %v, want unavailable with reason member_too_old", format, call, err)
				}
			}

			if err := in.raftNode.Remove(t.Context(), "old"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * time.Second)
			if response := exportTo(t, in, start, 5); response != "{}" {
				t.Errorf("response after the upgrade: %s, want {}", response)
			}
			if _, err := in.commitRequest(t.Context(), request); err != nil {
				t.Errorf("commitRequest after the upgrade: %v", err)
			}
			salvaged := &dmtv1.HandInStreamsRequest{Streams: []*dmtv1.SalvagedStream{{Stream: key, Before: storage.MarkHash(nil), Memory: checkpoint, Entries: entries}}}
			if _, err := in.commitSalvagedStreams(t.Context(), salvaged); err != nil {
				t.Errorf("commitSalvaged after the upgrade: %v", err)
			}
			wantCounts("explicit=5 exponential=5 sketch=2 threshold=5 ")
		})
	}
}
