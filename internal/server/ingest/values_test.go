package ingest

import (
	"context"
	"testing"
	"testing/synctest"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A retry after a lost response neither stores twice nor hides a rejection.
func TestAddValues_FirstResponseIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestIngester(t, validate.Limits{Metrics: 1})
		log := srv.commitCoalescer.send
		loseFirst := func(second sendGroupFunc) {
			srv.commitCoalescer.send = func(ctx context.Context, reqs []*dmtv1.IngestRequest) []requestResult {
				srv.commitCoalescer.send = second
				log(ctx, reqs)
				return failedResults(len(reqs), raftfsm.ErrIndeterminate, false)
			}
		}
		f := func(metric, want string) {
			t.Helper()
			res, err := srv.AddValues(t.Context(), &dmtv1.AddValuesRequest{Metric: metric, Node: "n", Values: []int64{1}})
			got := "counted"
			if err != nil {
				got = connect.CodeOf(err).String()
			} else if res.GetDuplicate() {
				got = "duplicate"
			}
			if got != want {
				t.Errorf("AddValues of %s = %s (%v), want %s", metric, got, err, want)
			}
		}
		loseFirst(log)
		f("m", "counted")
		loseFirst(log)
		f("one_too_many", "resource_exhausted")

		// The producer limit rejects the retry, because the state does not show the producer of the
		// first attempt yet.
		_, limitErr := validate.NewLimiter(validate.Limits{Producers: 1}).Reserve(srv.Node.Store(), []*validate.Batch{{}}, validate.BatchField)
		srv.producers.idleProducers = nil
		loseFirst(func(context.Context, []*dmtv1.IngestRequest) []requestResult {
			return failedResults(1, limitErr, false)
		})
		f("m", "resource_exhausted")

		named, lost := &dmtv1.AddValuesRequest{Metric: "m", Node: "n", Values: []int64{1}, RequestId: "r"}, false
		res, err := forward.AtLeader(t.Context(), srv.Forwarder, named, func(ctx context.Context, r *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
			res, err := srv.addWithIdempotencyKey(ctx, r)
			if err == nil && !lost {
				lost, err = true, raftfsm.ErrIndeterminate
			}
			return res, err
		}, dmtv1connect.TrackerClient.AddValues)
		if err != nil || !res.GetDuplicate() {
			t.Errorf("AddValues with an id = %v, %v, want a duplicate", res, err)
		}
		infos, _, err := srv.Node.Store().Metrics(t.Context(), nil, storage.Filter{})
		if err != nil || len(infos) != 1 || infos[0].Count != 3 {
			t.Errorf("the cluster has %+v, %v, want 3 values of one metric", infos, err)
		}
	})
}
