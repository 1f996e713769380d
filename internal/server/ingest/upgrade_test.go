package ingest

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// newUpgradingIngester returns an Ingester on the only voter of a cluster of format 0. The
// cluster's other member is peer.
func newUpgradingIngester(t *testing.T, peer *nodetest.OldPeer) *Ingester {
	t.Helper()
	node := nodetest.OpenUpgrading(t, peer)
	in := New(Config{Node: node, Limiter: validate.NewLimiter(validate.Limits{}), Metrics: metrics.New(), Errors: nodetest.Errors})
	t.Cleanup(in.Close)
	return in
}

func TestUpgrade_WideEntriesWaitAndOthersDoNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := newUpgradingIngester(t, new(nodetest.OldPeer))
		s := sketch.New(sketch.DefaultPrecision)
		s.AddInt(1)
		encoded, err := s.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		request := func(seq uint64, widthS uint32) *dmtv1.IngestRequest {
			return &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{Producer: []byte("0123456789abcdef"), Seq: seq, SeenMs: in.Node.ClockMs(), Entries: []*dmtv1.Entry{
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
		if err := in.Node.Remove(t.Context(), "old"); err != nil {
			t.Fatal(err)
		}
		if _, err := in.commitRequest(t.Context(), wide); err != nil || len(in.Node.Store().Coarse()) != 1 {
			t.Errorf("without the old member: %v, coarse spans %v, want one", err, in.Node.Store().Coarse())
		}
	})
}

func TestUpgrade_RequestIDCountsOnceWhenAnOldMemberReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peer := new(nodetest.OldPeer)
		in := newUpgradingIngester(t, peer)
		for _, retry := range []bool{false, true} {
			peer.Up.Store(retry)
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
		in := newUpgradingIngester(t, new(nodetest.OldPeer))
		s := sketch.New(sketch.DefaultPrecision)
		s.AddInt(1)
		encoded, err := s.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		request := func(seq uint64, metric string) *dmtv1.IngestRequest {
			return &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{Producer: []byte("0123456789abcdef"), Seq: seq, SeenMs: in.Node.ClockMs(), Entries: []*dmtv1.Entry{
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

		if err := in.Node.Remove(t.Context(), "old"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		if res, err := in.commitRequest(t.Context(), request(1, extended)); err != nil || res.GetResults()[0].GetAccepted() != 1 {
			t.Errorf("commitRequest without the old member = %v, %v, want it accepted", res, err)
		}
	})
}
