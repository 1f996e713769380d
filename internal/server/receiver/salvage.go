package receiver

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

// IngestSalvagedStreams stores metric streams that were salvaged from a stopped member. The request
// gives the hash of the checkpoint that each stream should have now. If the hash matches, the
// stream's values are committed. Otherwise the response has the stream's current checkpoint.
func (rc *Receiver) IngestSalvagedStreams(ctx context.Context, req *dmtv1.HandInStreamsRequest) (*dmtv1.HandInStreamsResponse, error) {
	if c := auth.CallerOf(ctx); c.Scoped {
		return nil, api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonLimited, "", ""), "the token %q is limited to some metrics or nodes, so it cannot resubmit streams", c.Name)
	}
	streams := req.GetStreams()
	if !api.IsLookup(req) {
		if err := auth.CallerOf(ctx).Require(route.Write); err != nil {
			return nil, err
		}
		if err := rc.core.CheckNotSplit(); err != nil {
			return nil, err
		}
	}
	if n := len(streams); n > api.MaxSalvagedStreams {
		return nil, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "streams", fmt.Sprint(api.MaxSalvagedStreams)),
			"%d in one request, at most %d are accepted", n, api.MaxSalvagedStreams)
	}
	for i, e := range streams {
		field := streamFieldPath(i)
		if n := len(e.GetStream()); n != len(storage.MarkKey{}) {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field+".stream", "16"), "%s.stream: stream key has %d bytes, want 16", field, n)
		}
		if !storage.IsStreamKey(storage.MarkKey(e.GetStream())) {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field+".stream", ""), "%s.stream: the key is reserved and cannot name a stream", field)
		}
		if n := len(e.GetMemory()); n > storage.MaxMarkBytes {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooLarge, field+".memory", fmt.Sprint(storage.MaxMarkBytes)),
				"%s.memory: checkpoint has %d bytes, at most %d are accepted", field, n, storage.MaxMarkBytes)
		}
		// Reject an unreadable checkpoint. If it were stored, every later request for this stream
		// would fail.
		if len(e.GetMemory()) > 0 && stream.Check(e.GetMemory()) != nil {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field+".memory", ""), "%s.memory: not a valid stream checkpoint for this release", field)
		}
	}
	ctx = resend.NewContext(ctx, admission.ReceivedBody(ctx))
	res, err := forward.AtLeader(ctx, rc.Forwarder, req, rc.commitSalvagedStreams, dmtv1connect.TrackerClient.HandInStreams)
	if err != nil {
		return nil, err
	}
	results := res.GetStreams()
	for i := range min(len(streams), len(results)) {
		// Record rejected entries only for a stream that was committed. The client resubmits the
		// other streams, and their rejections are recorded then.
		if results[i].GetCounted() {
			ingest.RecordRejectedEntries(ctx, streams[i].GetEntries(), results[i].GetRefused())
		}
	}
	return res, nil
}

// commitSalvagedStreams validates and commits salvaged streams on the leader.
func (rc *Receiver) commitSalvagedStreams(ctx context.Context, req *dmtv1.HandInStreamsRequest) (*dmtv1.HandInStreamsResponse, error) {
	validator, err := rc.core.NewValidator()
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
		batch, err := validator.Check(ctx, &dmtv1.Batch{Producer: e.GetStream(), ClusterId: req.GetClusterId(), Entries: e.GetEntries()}, i)
		if err != nil {
			return nil, err
		}
		batch.Stream = true
		batch.Checkpoints = []storage.Mark{{Key: storage.MarkKey(e.GetStream()), Before: e.GetBefore(), Value: e.GetMemory()}}
		list, indexes = append(list, &batch), append(indexes, i)
	}
	outcomes, err := rc.commit(ctx, list, func(k int) string { return streamFieldPath(indexes[k]) })
	if err != nil {
		return nil, err
	}
	for k, o := range outcomes {
		switch o.Status {
		case storage.Applied:
			res.Streams[indexes[k]] = &dmtv1.StreamMemory{Counted: true, Refused: list[k].Rejections}
		// The stream's checkpoint has changed, perhaps because an earlier attempt of this request
		// committed the stream. Report the rejected entries anyway, since that attempt would have
		// rejected the same ones.
		case storage.Moved:
			res.Streams[indexes[k]].Refused = list[k].Rejections
		default:
			return nil, ingest.ErrorForOutcome(o, streamFieldPath(indexes[k]))
		}
	}
	return res, rc.addCurrentCheckpoints(ctx, req, res)
}

// addCurrentCheckpoints adds to res the current checkpoint of each stream that was not committed.
func (rc *Receiver) addCurrentCheckpoints(ctx context.Context, req *dmtv1.HandInStreamsRequest, res *dmtv1.HandInStreamsResponse) error {
	var keys []storage.MarkKey
	var results []*dmtv1.StreamMemory
	for i, m := range res.Streams {
		if !m.Counted {
			keys, results = append(keys, storage.MarkKey(req.GetStreams()[i].GetStream())), append(results, m)
		}
	}
	if err := rc.Node.WaitLeading(ctx); err != nil {
		return err
	}
	// Read the checkpoints before KnownFromMs, the time up to which checkpoints may have expired.
	// In this order, KnownFromMs accounts for every checkpoint that the first read found missing.
	checkpoints, err := rc.Node.Store().Marks(ctx, keys)
	if err != nil {
		return err
	}
	res.KnownFromMs = rc.Node.Store().MarksKnownFrom()
	for i, m := range results {
		m.Memory = checkpoints[i]
	}
	return nil
}

func streamFieldPath(i int) string { return fmt.Sprintf("streams[%d]", i) }
