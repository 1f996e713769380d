// Package validate decides which data may enter the Raft log. The state machine
// trusts every entry, so all checks happen here, on the leader.
//
// A Validator checks the content of a batch. A Limiter then enforces the
// cardinality limits of the cluster.
package validate

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// minEntriesPerWorker is the smallest chunk worth a goroutine: validating an entry
// takes one to six microseconds, starting and awaiting a goroutine about one.
const minEntriesPerWorker = 64

// maxInlineBytes is the size of the sketches from which even a batch of few entries
// waits for a worker slot. Validating that much takes up to a millisecond.
const maxInlineBytes = 16 << 10

// Validator checks batches against a snapshot of the cluster's settings and log
// clock. It is not safe for concurrent use.
type Validator struct {
	ClusterID string
	Precision int
	Tiers     window.Tiers

	// A bucket is accepted if Oldest <= start <= newest.
	clock          int64 // unix seconds
	Oldest, newest int64
	ClockUnsynced  bool // the log clock may not have advanced past an outage yet

	layers bool // the cluster has reached storage.ClusterFormat3

	lastMetric window.Metric // saves parsing, as consecutive batches often share a metric
}

// NewValidator returns a Validator for the cluster's settings and log clock.
func NewValidator(c storage.Cluster, clockMs int64) Validator {
	clock := clockMs / 1000
	return Validator{
		ClusterID: c.ID,
		Precision: c.Precision,
		Tiers:     c.Tiers,
		layers:    c.Format >= storage.ClusterFormat3,
		clock:     clock,
		Oldest:    c.Tiers.MaxPast(clock),
		newest:    clock + int64(window.MaxFuture/time.Second),
	}
}

// CheckShape performs the checks that do not depend on the cluster. Followers call
// it before forwarding.
func CheckShape(req *dmtv1.IngestRequest) error {
	if len(req.Batches) == 0 {
		return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonEmpty, "batches", ""), "batches: no batch in the request")
	}
	if n := len(req.Batches); n > api.MaxBatchesPerRequest {
		return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "batches", fmt.Sprint(api.MaxBatchesPerRequest)),
			"batches: %d in one request, at most %d are accepted", n, api.MaxBatchesPerRequest)
	}
	for i, b := range req.Batches {
		if n := len(b.GetProducer()); n != api.ProducerBytes {
			field := BatchField(i) + ".producer"
			return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field, "16"), "%s: %d bytes, want 16", field, n)
		}
		if b.GetSeq() == 0 {
			field := BatchField(i) + ".seq"
			return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field, "1"), "%s: 0, batches are numbered from 1", field)
		}
		if n := len(b.GetEntries()); n > api.MaxBatchEntries {
			field := BatchField(i) + ".entries"
			return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, field, fmt.Sprint(api.MaxBatchEntries)),
				"%s: %d in one batch, at most %d are accepted", field, n, api.MaxBatchEntries)
		}
		if before := b.GetBefore(); before != nil && len(before.GetProducer()) != api.ProducerBytes {
			field := BatchField(i) + ".before.producer"
			return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field, "16"), "%s: %d bytes, want 16", field, len(before.GetProducer()))
		}
		if n, most := b.GetSalvaged().GetRefused(), api.MaxBatchEntries-len(b.GetEntries()); int64(n) > int64(most) {
			field := BatchField(i) + ".salvaged.refused"
			return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, field, fmt.Sprint(most)),
				"%s: %d beside %d entries, no batch has more than %d", field, n, len(b.GetEntries()), api.MaxBatchEntries)
		}
	}
	return nil
}

// BatchField names a batch of a request in errors.
func BatchField(i int) string { return fmt.Sprintf("batches[%d]", i) }

// Check validates b, which is batch n of its request. An error rejects the whole
// batch. Entries outside the accepted time range are only listed in Refusals.
func (v *Validator) Check(ctx context.Context, b *dmtv1.Batch, n int) (Batch, error) {
	if id := b.GetClusterId(); id != "" && id != v.ClusterID {
		field := BatchField(n) + ".cluster_id"
		return Batch{}, api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonClusterID, field, v.ClusterID),
			"%s: batch is for cluster %s, this is cluster %s", field, id, v.ClusterID)
	}
	entries := b.GetEntries()
	deltas := make([]storage.Delta, len(entries))
	refused := make([]*dmtv1.Refusal, len(entries))
	sums := newSums(entries)
	if err := inChunks(ctx, entries, func(from, to int) error {
		known := v.lastMetric
		merged := partialSums{sums: sums, precision: v.Precision}
		defer merged.merge()
		for i := from; i < to; i++ {
			delta, refusal, err := v.checkEntry(entries[i], known, merged.accumulator(i))
			if err != nil {
				return atEntry(err, BatchField(n), i)
			}
			deltas[i], refused[i], known = delta, refusal, window.Metric(delta.Metric)
		}
		return nil
	}); err != nil {
		return Batch{}, err
	}
	if n := len(deltas); n > 0 {
		v.lastMetric = window.Metric(deltas[n-1].Metric)
	}
	c := Batch{Data: storage.Batch{
		Producer: storage.ProducerID(b.GetProducer()),
		Seq:      b.GetSeq(),
		SeenMs:   b.GetSeenMs(),
		Hash:     HashEntries(entries),
		Sums:     sums.encode(entries, deltas, refused),
		Deltas:   deltas[:0],
	}, Acked: b.GetAcked(), PreviousIncarnation: b.GetBefore()}
	if old := b.GetSalvaged(); old != nil {
		c.Data.Hash, c.Data.Refused, c.RejectedEarlier = old.GetHash(), old.GetRefused(), old.GetRefused()
	}
	for i := range entries {
		if refused[i] == nil {
			c.Data.Deltas = append(c.Data.Deltas, deltas[i])
			if w := window.Width(entries[i].GetWidthS()); w > v.Tiers.Base() {
				start := deltas[i].Start // if it is not aligned to w, the span covers two buckets
				c.Coarse = append(c.Coarse, storage.Coarse{Name: window.Metric(deltas[i].Metric).Name(), Width: w, Span: window.Span{From: start, To: start + int64(w)}.Outward(w)})
			}
			continue
		}
		refused[i].Entry = uint32(i)
		c.reject(refused[i])
	}
	return c, nil
}

// workerSlots limits the workers of all requests to the number of cores. More would
// delay Raft's goroutines and cause missed heartbeats.
var workerSlots = make(chan struct{}, runtime.GOMAXPROCS(0))

// inChunks runs f over the indexes of entries split among the cores, and returns the
// error of the lowest chunk, so that the same input always names the same entry.
//
// It stops waiting for a slot when ctx ends. Otherwise an overloaded leader would spend
// its time on requests whose clients have already given up.
func inChunks(ctx context.Context, entries []*dmtv1.Entry, f func(from, to int) error) error {
	n, size := len(entries), 0
	for _, e := range entries {
		size += len(e.GetSketch())
	}
	if n < 2*minEntriesPerWorker && size < maxInlineBytes {
		return f(0, n)
	}
	workers := min(runtime.GOMAXPROCS(0), max(1, n/minEntriesPerWorker))
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			select {
			case workerSlots <- struct{}{}:
			case <-ctx.Done():
				errs[w] = raftfsm.ErrOverloaded // unlike a timeout, this says that nothing was stored
				return
			}
			defer func() { <-workerSlots }()
			errs[w] = f(n*w/workers, n*(w+1)/workers)
		})
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// fieldError describes an invalid field of an entry.
type fieldError struct {
	code          connect.Code
	reason, field string
	limit         string
	err           error
}

func (e *fieldError) Error() string { return e.err.Error() }
func (e *fieldError) Unwrap() error { return e.err }

// atEntry adds the path of entry i to err.
func atEntry(err error, field string, i int) error {
	path := fmt.Sprintf("%s.entries[%d]", field, i)
	var in *window.InputError
	if errors.As(err, &in) {
		here := *in
		here.Field = path + "." + in.Field
		return api.InputError(&here)
	}
	var fe *fieldError
	if !errors.As(err, &fe) {
		return fmt.Errorf("%s: %w", path, err)
	}
	return api.Error(fe.code, api.Detail(fe.reason, path+"."+fe.field, fe.limit), "%s.%s: %v", path, fe.field, fe.err)
}

// checkEntry validates one entry. A malformed entry is an error even if its time
// would be rejected. known is an already parsed metric, usually that of the previous
// entry, or empty. The sketch is merged into acc unless that is nil.
func (v *Validator) checkEntry(e *dmtv1.Entry, known window.Metric, acc *sketch.Accumulator) (storage.Delta, *dmtv1.Refusal, error) {
	if e == nil {
		return storage.Delta{}, nil, &fieldError{connect.CodeInvalidArgument, api.ReasonEmpty, "metric", "", errors.New("empty entry")}
	}
	metric := known
	if e.Metric != string(known) || known == "" {
		var err error
		if metric, err = window.ParseMetric(e.Metric); err != nil {
			return storage.Delta{}, nil, err
		}
	}
	if err := window.CheckNode(e.Node); err != nil {
		return storage.Delta{}, nil, err
	}
	encoded, count, err := v.checkSketch(e.Sketch, acc)
	if err != nil {
		return storage.Delta{}, nil, err
	}
	refusal, err := v.checkStart(e.Start)
	if err != nil {
		return storage.Delta{}, nil, err
	}
	if w := window.Width(e.GetWidthS()); w > window.Day {
		return storage.Delta{}, nil, &fieldError{connect.CodeInvalidArgument, api.ReasonRange, "width_s", fmt.Sprint(int64(window.Day)), fmt.Errorf("%d s is more than a day", int64(w))}
	}
	return storage.Delta{Metric: string(metric), Node: e.Node, Start: e.Start, Sketch: encoded, Count: count}, refusal, nil
}

// checkSketch fully decodes a sketch, and returns it as it enters the log. No later stage
// validates it. acc receives the sketch as it was sent.
func (v *Validator) checkSketch(b []byte, acc *sketch.Accumulator) (encoded []byte, count uint64, err error) {
	fail := func(code connect.Code, reason, limit string, err error) ([]byte, uint64, error) {
		return nil, 0, &fieldError{code, reason, "sketch", limit, err}
	}
	if len(b) > sketch.MaxEncodedSize {
		return fail(connect.CodeInvalidArgument, api.ReasonTooLarge, fmt.Sprint(sketch.MaxEncodedSize),
			fmt.Errorf("%d bytes, no sketch has more than %d", len(b), sketch.MaxEncodedSize))
	}
	check := sketch.Check
	if acc != nil {
		check = acc.Check
	}
	h, err := check(b)
	if err != nil {
		return fail(connect.CodeInvalidArgument, api.ReasonCorruptSketch, "", err)
	}
	if h.Precision != v.Precision {
		return fail(connect.CodeFailedPrecondition, api.ReasonPrecision, fmt.Sprint(v.Precision),
			fmt.Errorf("precision %d, this cluster keeps precision %d", h.Precision, v.Precision))
	}
	if h.Count == 0 {
		return fail(connect.CodeInvalidArgument, api.ReasonEmpty, "1", errors.New("holds no value"))
	}
	if h.Count > sketch.MaxCount {
		return fail(connect.CodeInvalidArgument, api.ReasonRange, fmt.Sprint(uint64(sketch.MaxCount)),
			fmt.Errorf("holds %d values, at most %d are accepted in one sketch", h.Count, uint64(sketch.MaxCount)))
	}
	if !v.layers || h.Cap >= h.Precision {
		return b, h.Count, nil
	}
	var s sketch.Sketch
	if err := s.UnmarshalBinary(b); err != nil {
		return fail(connect.CodeInvalidArgument, api.ReasonCorruptSketch, "", err)
	}
	encoded, err = v.Encode(&s)
	return encoded, h.Count, err
}

// Encode returns a sketch as it enters the log, and may change s. A sketch that is coarser
// than the cluster's precision gets a layer of its own as soon as all members support that.
// Otherwise it would coarsen every sketch that it is merged with.
func (v *Validator) Encode(s *sketch.Sketch) ([]byte, error) {
	if s.Coarsen(v.Precision); v.layers {
		s.Separate()
	}
	return s.AppendBinary(make([]byte, 0, 64+2*s.NumBins()))
}

// checkStart returns an error if start is not the start of a bucket, and a refusal
// if the bucket is outside the accepted range.
func (v *Validator) checkStart(start int64) (*dmtv1.Refusal, error) {
	base := v.Tiers.Base()
	if start < window.MinTime || start > window.MaxTime {
		return nil, &fieldError{connect.CodeInvalidArgument, api.ReasonRange, "start", "year 1 to 9999",
			fmt.Errorf("%d is no time between the years 1 and 9999 in unix seconds%s", start, unitHint(start, v.clock))}
	}
	if base.Floor(start) != start {
		return nil, &fieldError{connect.CodeInvalidArgument, api.ReasonRange, "start", base.String(),
			fmt.Errorf("%d is not the start of a %s bucket", start, base)}
	}
	return v.CheckTime(start)
}

// errClockUnsynced is retried like a missing leader. After an outage, current data
// appears to be from the future until the log clock has advanced.
var errClockUnsynced = fmt.Errorf("%w whose clock is settled yet", raftfsm.ErrNoLeader)

// CheckTime returns a refusal if the bucket at start is too old or too new, and nil
// otherwise.
func (v *Validator) CheckTime(start int64) (*dmtv1.Refusal, error) {
	at := func(t int64) string { return time.Unix(t, 0).UTC().Format(time.RFC3339) }
	switch {
	case start > v.newest && v.ClockUnsynced:
		return nil, errClockUnsynced
	case start > v.newest:
		return &dmtv1.Refusal{Reason: api.ReasonTooNew, Message: fmt.Sprintf("bucket starts at %s, the cluster's clock is %s and accepts up to %s ahead%s",
			at(start), at(v.clock), window.MaxFuture, unitHint(start, v.clock))}, nil
	case start < v.Oldest:
		return &dmtv1.Refusal{Reason: api.ReasonTooOld, Message: fmt.Sprintf("bucket starts at %s, the oldest kept starts at %s", at(start), at(v.Oldest))}, nil
	}
	return nil, nil
}

// unitHint recognises a present time in milli-, micro- or nanoseconds.
func unitHint(start, clock int64) string {
	const year = 366 * 24 * 3600
	for _, unit := range []struct {
		per  int64
		name string
	}{{1e3, "milliseconds"}, {1e6, "microseconds"}, {1e9, "nanoseconds"}} {
		if d := start/unit.per - clock; d > -10*year && d < 10*year {
			return "; it looks like " + unit.name
		}
	}
	return ""
}

// HashEntries returns 64 bits of a SHA-256 of the entries as sent, including
// rejected ones. A retry thus has the same hash at any time and in any encoding.
//
//	| len | metric | len | node | start | len | sketch | …   each len a uvarint, start i64 BE
func HashEntries(entries []*dmtv1.Entry) uint64 {
	h := sha256.New()
	scratch := make([]byte, 0, 256)
	for _, e := range entries {
		scratch = scratch[:0]
		scratch = append(binary.AppendUvarint(scratch, uint64(len(e.GetMetric()))), e.GetMetric()...)
		scratch = append(binary.AppendUvarint(scratch, uint64(len(e.GetNode()))), e.GetNode()...)
		scratch = binary.BigEndian.AppendUint64(scratch, uint64(e.GetStart()))
		scratch = binary.AppendUvarint(scratch, uint64(len(e.GetSketch())))
		h.Write(scratch) // never fails, see hash.Hash
		h.Write(e.GetSketch())
	}
	return binary.BigEndian.Uint64(h.Sum(scratch[:0]))
}

// AppendBatches validates the batches of req and appends them to list. On an error
// it appends none.
func (v *Validator) AppendBatches(ctx context.Context, list []*Batch, req *dmtv1.IngestRequest) ([]*Batch, error) {
	before := len(list)
	for i, b := range req.GetBatches() {
		c, err := v.Check(ctx, b, i)
		if err != nil {
			return list[:before], err
		}
		list = append(list, &c)
	}
	return list, nil
}
