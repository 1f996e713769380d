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

// An AddValues request can carry one of two idempotency keys.
//
// A request ID takes a slot in a bounded table that all IDs share, for at least ten
// minutes; see storage.PlaceRequest. A caller with a sequence number is a producer
// like any client, and is kept for a week after its last call.
//
// The two have separate limits, so exhausting one does not block the other.

// checkIdempotencyKey validates request_id, caller and number.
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

// addWithKey commits a request that has an idempotency key. It runs on the leader.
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

// hasOwnProducer reports whether a request ID needs the legacy scheme of one
// producer per ID: either it is already stored that way, or a member knows no other.
func (in *Ingester) hasOwnProducer(req *dmtv1.AddValuesRequest) bool {
	switch {
	case in.node.Store().KnowsProducer(ownProducer(req)):
		return true
	case in.node.SharesRequests():
		return false
	}
	// The first attempt may have taken a slot before the old member was noticed.
	status := in.node.Store().PlaceRequest(requestName(req)).Status
	return status != storage.Duplicate && status != storage.Conflict
}

// requestName returns the key of a request in the table of request IDs.
func requestName(req *dmtv1.AddValuesRequest) storage.RequestName {
	id := sha256.Sum256(appendTexts(nil, req.GetRequestId(), req.GetMetric(), req.GetNode()))
	return storage.NameRequest(binary.BigEndian.Uint64(id[:]), hashValues(req))
}

// addNumbered commits a request as a numbered batch of a producer.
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

// addInSlot commits a request in a free slot of the table of request IDs.
func (in *Ingester) addInSlot(ctx context.Context, req *dmtv1.AddValuesRequest, b storage.Batch) (storage.Status, error) {
	field := func(int) string { return "request_id" }
	name := requestName(req)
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
		// The slot was taken or has expired. The local state now shows that, so try again.
		if err := ctx.Err(); err != nil {
			return 0, err
		}
	}
}

// reasonMaxRequests rejects a request ID beyond storage.MaxRequests or
// maxIDsPerNode.
const reasonMaxRequests = "max_requests"

func tooManyRequests(whose string, limit int) error {
	d := api.Detail(reasonMaxRequests, "request_id", fmt.Sprint(limit))
	d.RetryAfterMs = 10_000
	return api.Error(connect.CodeResourceExhausted, d,
		"request_id: more than %d new ids of %s within %v; name the caller and number its calls instead", limit, whose, storage.RequestMemory)
}

// maxIDsPerNode bounds the new request IDs of one node within storage.RequestMemory,
// so that a runaway client cannot fill the table. Each leader counts separately.
const maxIDsPerNode = storage.MaxRequests / 4

// nodeQuota counts new request IDs by a hash of the node. One pair of nodes in
// 16,384 shares a counter.
type nodeQuota struct {
	mu     sync.Mutex // guards the fields below
	fromMs int64      // log clock when counting began
	counts [1 << 14]int32
}

// allow counts one ID, or returns false if the node has used its quota.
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

// requestError is outcomeError in the terms of AddValues.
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

// appendTexts appends length-prefixed strings, so that different lists never encode
// alike.
func appendTexts(b []byte, texts ...string) []byte {
	for _, s := range texts {
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	return b
}

// ownProducer returns the producer of a request ID in the legacy scheme.
func ownProducer(req *dmtv1.AddValuesRequest) storage.ProducerID {
	sum := sha256.Sum256(appendTexts(nil, req.GetRequestId(), req.GetMetric(), req.GetNode()))
	return storage.ProducerID(sum[:])
}

// callerProducer returns the producer of a caller. It hashes four strings, so it
// cannot collide with ownProducer.
func callerProducer(req *dmtv1.AddValuesRequest) storage.ProducerID {
	sum := sha256.Sum256(appendTexts(nil, req.GetCaller(), "", "", "caller"))
	return storage.ProducerID(sum[:])
}

// hashValues hashes the content of a request as sent. It omits the bucket, which
// depends on the time of arrival unless the request sets "at".
func hashValues(req *dmtv1.AddValuesRequest) uint64 {
	return hashOf(appendValues(make([]byte, 0, 8*(len(req.GetValues())+len(req.GetFloats()))+64), req))
}

// hashCall is hashValues for a key that does not include metric and node.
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
