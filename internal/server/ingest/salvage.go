package ingest

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

// SalvagedStreams resubmits salvaged metric streams. It commits the values of those
// whose checkpoint matches, and returns the current checkpoint of the others.
func (in *Ingester) SalvagedStreams(ctx context.Context, req *connect.Request[dmtv1.HandInStreamsRequest]) (*connect.Response[dmtv1.HandInStreamsResponse], error) {
	if c := auth.CallerOf(ctx); c.Scoped {
		return nil, api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonLimited, "", ""), "the token %q is not for all metrics and nodes, which streams take", c.Name)
	}
	streams := req.Msg.GetStreams()
	if !api.IsLookup(req.Msg) {
		if err := auth.CallerOf(ctx).Require(route.Write); err != nil {
			return nil, err
		}
	}
	if n := len(streams); n > api.MaxSalvagedStreams {
		return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "streams", fmt.Sprint(api.MaxSalvagedStreams)),
			"streams: %d in one request, at most %d are accepted", n, api.MaxSalvagedStreams)
	}
	for i, e := range streams {
		field := streamField(i)
		if n := len(e.GetStream()); n != len(storage.MarkKey{}) {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field+".stream", "16"), "%s.stream: %d bytes, want 16", field, n)
		}
		if !storage.IsStreamKey(storage.MarkKey(e.GetStream())) {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field+".stream", ""), "%s.stream: the key is reserved", field)
		}
		if n := len(e.GetMemory()); n > storage.MaxMarkBytes {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooLarge, field+".memory", fmt.Sprint(storage.MaxMarkBytes)),
				"%s.memory: %d bytes, at most %d are accepted", field, n, storage.MaxMarkBytes)
		}
		// An unreadable checkpoint would fail every later request with a point of this
		// stream.
		if len(e.GetMemory()) > 0 && stream.Check(e.GetMemory()) != nil {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field+".memory", ""), "%s.memory: not what a cluster of this version remembers of a stream", field)
		}
	}
	if err := in.checkSalvaged(req.Msg); err != nil {
		return nil, err
	}
	res, err := forward.AtLeader(ctx, in.forwarder, req, in.commitSalvaged, dmtv1connect.TrackerClient.HandInStreams)
	if err != nil {
		return nil, err
	}
	results := res.Msg.GetStreams()
	for i := range min(len(streams), len(results)) {
		if results[i].GetCounted() { // the client resubmits the others
			recordRejectedEntries(ctx, streams[i].GetEntries(), results[i].GetRefused())
		}
	}
	return res, nil
}

// commitSalvaged is the leader's part of SalvagedStreams.
func (in *Ingester) commitSalvaged(ctx context.Context, req *dmtv1.HandInStreamsRequest) (*dmtv1.HandInStreamsResponse, error) {
	validator, err := in.newValidator()
	if err != nil {
		return nil, err
	}
	res := &dmtv1.HandInStreamsResponse{Streams: make([]*dmtv1.StreamMemory, len(req.GetStreams())), ClusterId: validator.ClusterID}
	var list []*validate.Batch
	var indexes []int
	for i, e := range req.GetStreams() {
		res.Streams[i] = &dmtv1.StreamMemory{}
		if len(e.GetMemory()) == 0 {
			continue
		}
		if header, _ := stream.Split(e.GetMemory()); header.Sender != 0 {
			if err := in.node.CheckStreams(); err != nil {
				return nil, retryAfterUpgrade(err)
			}
		}
		c, err := validator.Check(ctx, &dmtv1.Batch{Producer: e.GetStream(), ClusterId: req.GetClusterId(), Entries: e.GetEntries()}, i)
		if err != nil {
			return nil, err
		}
		c.Stream = true
		c.Checkpoints = []storage.Mark{{Key: storage.MarkKey(e.GetStream()), Before: e.GetBefore(), Value: e.GetMemory()}}
		list, indexes = append(list, &c), append(indexes, i)
	}
	outcomes, err := in.commit(ctx, list, func(k int) string { return streamField(indexes[k]) })
	if err != nil {
		return nil, err
	}
	for k, o := range outcomes {
		switch o.Status {
		case storage.Applied:
			res.Streams[indexes[k]] = &dmtv1.StreamMemory{Counted: true, Refused: list[k].Refusals}
		case storage.Moved: // possibly by an earlier attempt, which rejected the same entries
			res.Streams[indexes[k]].Refused = list[k].Refusals
		default:
			return nil, outcomeError(o, streamField(indexes[k]))
		}
	}
	return res, in.addCheckpoints(ctx, req, res)
}

// addCheckpoints adds the current checkpoint of each stream that was not committed.
func (in *Ingester) addCheckpoints(ctx context.Context, req *dmtv1.HandInStreamsRequest, res *dmtv1.HandInStreamsResponse) error {
	var keys []storage.MarkKey
	var to []*dmtv1.StreamMemory
	for i, m := range res.Streams {
		if !m.Counted {
			keys, to = append(keys, storage.MarkKey(req.GetStreams()[i].GetStream())), append(to, m)
		}
	}
	if err := in.node.WaitLeading(ctx); err != nil {
		return err
	}
	// Read the cutoff last, so that it covers a stream that expires in between.
	checkpoints, err := in.node.Store().Marks(ctx, keys)
	if err != nil {
		return err
	}
	res.KnownFromMs = in.node.Store().MarksKnownFrom()
	for i, m := range to {
		m.Memory = checkpoints[i]
	}
	return nil
}

func streamField(i int) string { return fmt.Sprintf("streams[%d]", i) }
