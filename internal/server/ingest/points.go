package ingest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Other systems send the points of streams, and do not number what they send. The leader
// counts each point once by what the cluster remembers of its stream, see package stream.

// export has a request counted where the leader is, and holds it through an election.
func (in *Ingester) export(ctx context.Context, req *dmtv1.PeerExportRequest) ([]byte, error) {
	if c := auth.CallerOf(ctx); c.Scoped {
		req.Token = c.Name
	}
	res, err := forward.Retry(ctx, in.forwarder, false, func(ctx context.Context) (*dmtv1.PeerExportResponse, error) {
		return forward.Attempt(ctx, in.forwarder, false, req, in.exportHere, sendPoints)
	})
	return res.GetBody(), in.errs.Map(err)
}

func sendPoints(ctx context.Context, c *peer.Clients, req *connect.Request[dmtv1.PeerExportRequest]) (*connect.Response[dmtv1.PeerExportResponse], error) {
	return c.Peer.Export(ctx, req)
}

// ForwardedPoints counts what a follower passes on.
func (in *Ingester) ForwardedPoints(ctx context.Context, req *connect.Request[dmtv1.PeerExportRequest]) (*connect.Response[dmtv1.PeerExportResponse], error) {
	if !in.node.IsLeader() {
		return nil, in.errs.Map(rpcerr.ErrNotLeader)
	}
	res, err := in.exportHere(ctx, req.Msg)
	if err != nil {
		return nil, in.errs.Map(err)
	}
	return connect.NewResponse(res), nil
}

// exportHere counts a request as the leader.
func (in *Ingester) exportHere(ctx context.Context, req *dmtv1.PeerExportRequest) (*dmtv1.PeerExportResponse, error) {
	if req.GetPrometheus() {
		return in.countRemoteWrite(ctx, req)
	}
	return in.countOTLP(ctx, req)
}

// report learns what becomes of points. Each is told once.
type report interface {
	// Refuse says that a point is not counted, and why.
	Refuse(intake.Point, *intake.Refusal)
	// Say passes on what stream.Next said.
	Say(intake.Point, stream.Verdict, error)
}

// sentStream is what a request has of one stream.
type sentStream struct {
	points []intake.Point
	before []byte // what is remembered of the stream
	marked storage.Marked
	say    []func(report) // once it is counted
}

// countPoints counts points as the leader, for the holder of a token if it is limited. What
// the cluster remembers of each stream changes together with its values. Where another
// request was faster, its streams are looked at again.
func (in *Ingester) countPoints(ctx context.Context, token string, points []intake.Point, to report) error {
	streams := make(map[storage.MarkKey]*sentStream)
	var order []*sentStream
	var who *auth.Caller
	if token != "" {
		who = in.callerByName(token)
	}
	for _, p := range points {
		if token != "" && (who == nil || who.CheckWrite(string(p.Metric), p.Node) != nil) {
			to.Refuse(p, errLimited)
			continue
		}
		e := streams[p.Stream]
		if e == nil {
			e = &sentStream{}
			streams[p.Stream] = e
			order = append(order, e)
		}
		e.points = append(e.points, p)
	}
	for len(order) > 0 {
		var err error
		if order, err = in.tryStreams(ctx, order, to); err != nil {
			return err
		}
	}
	return nil
}

var (
	errLimited = intake.NewRefusal("limited", "the token that the sender has is not for this metric or node")
	errStreams = intake.NewRefusal("max_streams", fmt.Sprintf("the cluster remembers %d streams, which is as many as it may; those it knows go on", maxStreamsKept))
)

// errLargeStream refuses what would fail the whole request in the log.
var errLargeStream = intake.NewRefusal("too_many_buckets", "the histograms have more buckets than the cluster remembers of a stream; set a smaller maximum size, or a smaller scale")

// maxStreamsKept bounds the streams that are remembered. All of them change with every export,
// and each flush writes those that did: 49 MB every 5 s if they export every minute, 228 MB if
// they do so every ten seconds (BenchmarkMarked in storage).
const maxStreamsKept = 500_000

// tryStreams is one attempt. It returns the streams that another request has changed
// meanwhile.
func (in *Ingester) tryStreams(ctx context.Context, list []*sentStream, to report) (again []*sentStream, err error) {
	if err := in.node.Admits(); err != nil {
		return nil, err
	}
	validator, err := in.newValidator()
	if err != nil {
		return nil, err
	}
	keys := make([]storage.MarkKey, len(list))
	for i, e := range list {
		keys[i] = e.points[0].Stream
	}
	remembered, err := in.node.Store().Marks(ctx, keys)
	if err != nil {
		return nil, err
	}
	room := maxStreamsKept - in.node.Store().MarkCount()
	all := &validate.Batch{Stream: true} // so that the limits of metrics, nodes and series hold
	var of []*sentStream
	for i, e := range list {
		e.marked, e.say = storage.Marked{}, nil // of an attempt before
		if e.before = remembered[i]; len(e.before) == 0 {
			if room--; room < 0 {
				e.refuse(to, errStreams)
				continue
			}
		}
		if err := e.work(&validator, keys[i], in.node.Now()); err != nil {
			return nil, err
		}
		for range e.marked.Deltas {
			of = append(of, e)
		}
		all.Data.Deltas = append(all.Data.Deltas, e.marked.Deltas...)
	}
	release, err := in.limiter.Reserve(in.node.Store(), []*validate.Batch{all}, func(int) string { return "body" })
	if err != nil {
		return nil, err
	}
	for _, r := range all.Refusals {
		if e := of[r.Entry]; e.marked.Marks != nil {
			e.marked = storage.Marked{}
			e.say = nil
			e.refuse(to, intake.NewRefusal(r.Reason, r.Message))
		}
	}
	return in.ingestStreams(ctx, list, release, to)
}

// ingestStreams commits what streams add, and returns those that have changed meanwhile.
func (in *Ingester) ingestStreams(ctx context.Context, list []*sentStream, release func(counted bool), to report) (again []*sentStream, err error) {
	var marked []storage.Marked
	var sent []*sentStream
	for _, e := range list {
		if e.marked.Marks != nil {
			marked, sent = append(marked, e.marked), append(sent, e)
			continue
		}
		e.told(to) // nothing changes by it
	}
	outcomes, err := in.node.IngestMarked(ctx, marked)
	release(err == nil || errors.Is(err, raftfsm.ErrIndeterminate))
	if format := (*raftfsm.FormatError)(nil); errors.As(err, &format) {
		// Senders give up on what cannot pass, and this can once the member is updated.
		return nil, api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonMemberTooOld, Field: "members", Limit: format.Member, RetryAfterMs: 30_000}, "%s", rpcerr.Message(err))
	}
	if err != nil {
		return nil, err
	}
	for i, e := range sent {
		switch outcomes[i].Status {
		case storage.Applied:
			e.told(to)
		case storage.Moved:
			again = append(again, e)
		default:
			return nil, outcomeError(outcomes[i], "body")
		}
	}
	return again, nil
}

func (e *sentStream) told(to report) {
	for _, say := range e.say {
		say(to)
	}
}

func (e *sentStream) refuse(to report, why *intake.Refusal) {
	for _, p := range e.points {
		to.Refuse(p, why)
	}
}

// work finds out what the points of a stream add to what is remembered of it.
func (e *sentStream) work(validator *validate.Validator, key storage.MarkKey, now time.Time) error {
	memory := e.before
	for _, p := range e.points {
		adds, next, message, err := stream.Next(memory, p.Point, now)
		if errors.Is(err, stream.ErrCorrupt) {
			return err
		}
		if adds != nil && err == nil {
			// The last bucket that the point reaches into: its end belongs to it.
			start := validator.Tiers.Base().Floor((p.At - 1) / int64(time.Second))
			refusal, err := validator.CheckTime(start)
			if err != nil {
				return err
			}
			if refusal != nil {
				why := intake.NewRefusal(refusal.Reason, refusal.Message)
				e.say = append(e.say, func(to report) { to.Refuse(p, why) })
				continue
			}
			adds.Coarsen(validator.Precision)
			bytes, err := adds.MarshalBinary()
			if err != nil {
				return err
			}
			e.marked.Deltas = append(e.marked.Deltas, storage.Delta{Metric: string(p.Metric), Node: p.Node, Start: start, Sketch: bytes, Count: adds.Count()})
		}
		memory = next
		e.say = append(e.say, func(to report) { to.Say(p, message, err) })
	}
	if len(memory) > storage.MaxMarkBytes {
		e.marked, e.say = storage.Marked{}, []func(report){func(to report) { e.refuse(to, errLargeStream) }}
		return nil
	}
	if string(memory) != string(e.before) {
		e.marked.Marks = []storage.Mark{{Key: key, Before: storage.MarkHash(e.before), Value: memory}}
	}
	return nil
}
