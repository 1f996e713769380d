package ingest

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"sync"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A request of AddValues is named in one of two ways, so that a retry of it is counted
// once:
//
//   - By an id. All ids share a bounded part of what the cluster remembers, see
//     storage.PlaceRequest: ten minutes at least.
//   - By a caller and a number. The caller is a producer, as a client that sends batches
//     is, and is remembered for a week after its last call.
//
// A cluster that ids have filled takes callers, clients and requests without a name as
// before, and the other way round.

// checkIdempotencyKey validates what names a request.
func checkIdempotencyKey(req *dmtv1.AddValuesRequest) error {
	for _, f := range []struct{ name, value string }{{"request_id", req.GetRequestId()}, {"caller", req.GetCaller()}} {
		if n := len(f.value); n > api.MaxRequestIDBytes {
			return &window.InputError{Field: f.name, Reason: api.ReasonTooLong, Message: fmt.Sprintf("%d bytes", n), Limit: fmt.Sprint(api.MaxRequestIDBytes)}
		}
	}
	switch id, caller, number := req.GetRequestId() != "", req.GetCaller() != "", req.GetNumber() != 0; {
	case id && (caller || number):
		return &window.InputError{Field: "request_id", Reason: api.ReasonRange, Message: "given beside caller and number; either names the request"}
	case caller && !number:
		return &window.InputError{Field: "number", Reason: api.ReasonRange, Message: "a caller numbers its calls 1, 2, 3, ...", Limit: "1"}
	case number && !caller:
		return &window.InputError{Field: "caller", Reason: api.ReasonEmpty, Message: "number is that of a caller, which has to be named"}
	}
	return nil
}

// addWithKey counts a request under its own name. Leader only.
func (in *Ingester) addWithKey(ctx context.Context, req *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
	v, err := in.checkValues(req)
	if err != nil {
		return nil, err
	}
	validator, err := in.newValidator()
	if err != nil {
		return nil, err
	}
	b, err := v.batch(validator)
	if err != nil {
		return nil, err
	}
	refusal, err := validator.CheckTime(b.Deltas[0].Start)
	if err != nil {
		return nil, err
	}
	if refusal != nil {
		return nil, &window.InputError{Field: "at", Reason: refusal.Reason, Message: refusal.Message}
	}
	b.SeenMs = in.node.ClockMs()
	count := in.addNumbered
	if req.GetCaller() == "" && !in.hasOwnProducer(req) {
		count = in.addInSlot
	}
	status, err := count(ctx, req, b)
	if err != nil {
		return nil, err
	}
	return &dmtv1.AddValuesResponse{Count: v.count(), Duplicate: status == storage.Duplicate}, nil
}

// hasOwnProducer reports whether a request with an id is to be a producer of its own, as
// each was once: where it was counted so, and while a member may lead that looks there only.
func (in *Ingester) hasOwnProducer(req *dmtv1.AddValuesRequest) bool {
	return in.node.Store().KnowsProducer(ownProducer(req)) || !in.node.SharesRequests()
}

// addNumbered counts a request under a number of its caller.
func (in *Ingester) addNumbered(ctx context.Context, req *dmtv1.AddValuesRequest, b storage.Batch) (storage.Status, error) {
	who, field := "caller", "number"
	if b.Producer, b.Seq, b.Hash = callerProducer(req), req.GetNumber(), hashCall(req); req.GetCaller() == "" {
		b.Producer, b.Seq, b.Hash, who, field = ownProducer(req), 1, hashValues(req), "request_id", "request_id"
	}
	outcomes, err := in.commit(ctx, []*validate.Batch{{Data: b, Atomic: true}}, func(int) string { return who })
	if err != nil {
		return 0, err
	}
	return outcomes[0].Status, requestError(outcomes[0], field)
}

// addInSlot counts a request at a place that is free.
func (in *Ingester) addInSlot(ctx context.Context, req *dmtv1.AddValuesRequest, b storage.Batch) (storage.Status, error) {
	field := func(int) string { return "request_id" }
	id := sha256.Sum256(appendTexts(nil, req.GetRequestId(), req.GetMetric(), req.GetNode()))
	name := storage.NameRequest(binary.BigEndian.Uint64(id[:]), hashValues(req))
	for first := true; ; first = false {
		slot := in.node.Store().PlaceRequest(name)
		switch slot.Status {
		case storage.Applied:
			if first && !in.quota.allow(req.GetNode(), b.SeenMs) {
				return 0, tooManyRequests("this node", maxIDsPerNode)
			}
		case storage.SeqWindow:
			return 0, tooManyRequests("all nodes", storage.MaxRequests)
		default:
			return slot.Status, requestError(storage.Outcome{Status: slot.Status}, "request_id")
		}
		list := make([]*validate.Batch, len(slot.Settle))
		for i := range slot.Settle {
			list[i] = &validate.Batch{Data: slot.Settle[i], Atomic: true}
		}
		list[len(list)-1].Data.Deltas = b.Deltas
		outcomes, err := in.commit(ctx, list, field)
		if err != nil {
			return 0, err
		}
		switch o := outcomes[len(outcomes)-1]; o.Status {
		case storage.Applied, storage.Duplicate, storage.TotalOverflow:
			return o.Status, requestError(o, "request_id")
		}
		// Another request has the place, or it is forgotten: the state here says so by now.
		if err := ctx.Err(); err != nil {
			return 0, err
		}
	}
}

// reasonMaxRequests is a request with an id beyond storage.MaxRequests or maxShare.
const reasonMaxRequests = "max_requests"

func tooManyRequests(whose string, limit int) error {
	d := api.Detail(reasonMaxRequests, "request_id", fmt.Sprint(limit))
	d.RetryAfterMs = 10_000
	return api.Error(connect.CodeResourceExhausted, d,
		"request_id: more than %d new ids of %s within %v; name the caller and number its calls instead", limit, whose, storage.RequestMemory)
}

// maxIDsPerNode is how many new ids one node may have in storage.RequestMemory, so that a
// program that runs wild leaves room for the others. A leader counts from its election on.
const maxIDsPerNode = storage.MaxRequests / 4

// nodeQuota counts the new ids of nodes. Two nodes may share a count: one pair in 16,384.
type nodeQuota struct {
	mu     sync.Mutex // guards what follows
	fromMs int64      // log clock when counting began
	counts [1 << 14]int32
}

// allow counts an id of a node, and says no when it has its share.
func (s *nodeQuota) allow(node string, clockMs int64) bool {
	i := sha256.Sum256([]byte(node))
	n := &s.counts[binary.BigEndian.Uint16(i[:])%uint16(len(s.counts))]
	s.mu.Lock()
	defer s.mu.Unlock()
	if clockMs < s.fromMs || clockMs-s.fromMs >= storage.RequestMemory.Milliseconds() {
		s.fromMs, s.counts = clockMs, [len(s.counts)]int32{}
	}
	if *n >= maxIDsPerNode {
		return false
	}
	*n++
	return true
}

// requestError is the answer about a named request that is not counted under its name.
func requestError(o storage.Outcome, field string) error {
	fail := func(code connect.Code, reason, message string) error {
		return api.Error(code, api.Detail(reason, field, ""), "%s: %s", field, message)
	}
	switch o.Status {
	case storage.Conflict:
		return fail(connect.CodeAlreadyExists, api.ReasonConflict, "another request with other content was counted under this name")
	case storage.TooOldToDeduplicate:
		return fail(connect.CodeFailedPrecondition, api.ReasonTooOldToDeduplicate, "so far behind the caller's last call that it may have been counted before; it is not counted now")
	case storage.SeqWindow:
		return fail(connect.CodeFailedPrecondition, api.ReasonWindow,
			"more than 63 calls after the first of this caller that is missing; repeat that one, or go on under another caller from 1")
	}
	return outcomeError(o, field)
}

// appendTexts appends texts, each behind its length, so that no two different lists give
// the same bytes.
func appendTexts(b []byte, texts ...string) []byte {
	for _, s := range texts {
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	return b
}

// ownProducer is what a request with an id was before ids shared producers.
func ownProducer(req *dmtv1.AddValuesRequest) storage.ProducerID {
	sum := sha256.Sum256(appendTexts(nil, req.GetRequestId(), req.GetMetric(), req.GetNode()))
	return storage.ProducerID(sum[:])
}

// callerProducer is the producer that a caller is. Four texts are no request with an id.
func callerProducer(req *dmtv1.AddValuesRequest) storage.ProducerID {
	sum := sha256.Sum256(appendTexts(nil, req.GetCaller(), "", "", "caller"))
	return storage.ProducerID(sum[:])
}

// hashValues names the content of a request as the client wrote it: the
// bucket is left out, because without `at` it follows the time of arrival.
func hashValues(req *dmtv1.AddValuesRequest) uint64 {
	return hashOf(appendValues(make([]byte, 0, 8*(len(req.GetValues())+len(req.GetFloats()))+64), req))
}

// hashCall is hashValues for a name that does not hold metric and node.
func hashCall(req *dmtv1.AddValuesRequest) uint64 {
	return hashOf(appendValues(appendTexts(nil, req.GetMetric(), req.GetNode()), req))
}

func hashOf(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:])
}

func appendValues(b []byte, req *dmtv1.AddValuesRequest) []byte {
	b = appendTexts(b, req.GetAt())
	b = binary.AppendUvarint(b, uint64(len(req.GetValues())))
	for _, i := range req.GetValues() {
		b = binary.BigEndian.AppendUint64(b, uint64(i))
	}
	for _, f := range req.GetFloats() {
		b = binary.BigEndian.AppendUint64(b, math.Float64bits(f))
	}
	return b
}
