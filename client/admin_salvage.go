package client

import (
	"context"
	"errors"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// SettledBatches is the cluster's deduplication state for a set of producers.
type SettledBatches struct {
	ClusterID string
	Clock     time.Time // the log clock
	// Producers has an entry for each requested producer that the cluster remembers. The cluster
	// forgets a producer a week after its last batch.
	Producers map[[16]byte]SettledNumbers
}

// SettledNumbers lists the sequence numbers of a producer that the cluster has processed. The
// batches with these numbers need not be sent again.
type SettledNumbers struct {
	Low    uint64   // all sequence numbers up to and including Low are processed
	Ahead  []uint64 // processed sequence numbers above Low, ascending
	Hashes []uint64 // content hash of each batch in Ahead, to detect a sequence number that was used twice
}

// Settled returns the sequence numbers that the cluster has processed, for up to 4096 producers.
// The result reflects all batches acknowledged before the call.
func (c *Client) Settled(ctx context.Context, producers [][16]byte) (*SettledBatches, error) {
	request := &dmtv1.SettledRequest{Producers: make([][]byte, len(producers))}
	for i := range producers {
		request.Producers[i] = producers[i][:]
	}
	r, err := callUnary(ctx, c, (*member).Settled, request)
	if err != nil {
		return nil, err
	}
	s := &SettledBatches{ClusterID: r.GetClusterId(), Clock: time.UnixMilli(r.GetClockMs()), Producers: make(map[[16]byte]SettledNumbers, len(r.GetProducers()))}
	for _, p := range r.GetProducers() {
		if len(p.GetProducer()) == api.ProducerBytes {
			s.Producers[[16]byte(p.GetProducer())] = SettledNumbers{Low: p.GetLow(), Ahead: p.GetAhead(), Hashes: p.GetHashes()}
		}
	}
	return s, nil
}

// SalvagedBatch is a batch that the cluster has lost, read from the log of a stopped member. It
// holds the ingested sketches and the fields needed to deduplicate the batch.
type SalvagedBatch struct {
	ClusterID string
	Producer  [16]byte
	Number    uint64
	// latest log clock that the producer had received when it created the batch, in Unix
	// milliseconds
	SeenMs   int64
	Hash     uint64 // hash of the original batch, including rejected sketches
	Refused  uint32 // number of sketches of the original batch that the cluster rejected; Sketches omits them
	Sketches []SalvagedSketch
}

// SalvagedSketch is one encoded sketch of a SalvagedBatch or SalvagedStream.
type SalvagedSketch struct {
	Metric, Node string
	Start        int64 // start of the bucket, in Unix seconds
	Width        int64 // bucket width in seconds if the client merged several buckets in an outage; otherwise 0
	Sketch       []byte
}

// HandIn resubmits a salvaged batch under its original producer ID and sequence number, so that it
// is ingested once even if the producer also resends it.
//
// It returns the reasons for rejected sketches, keyed by index. If the response that identified
// them was lost, every sketch is listed with ReasonRefused. A *RefusedError means that the whole
// batch is permanently rejected.
func (c *Client) HandIn(ctx context.Context, b *SalvagedBatch) (refused map[int]string, err error) {
	message := &dmtv1.Batch{
		Producer: b.Producer[:], Seq: b.Number, SeenMs: b.SeenMs, ClusterId: b.ClusterID,
		Salvaged: &dmtv1.Salvaged{Hash: b.Hash, Refused: b.Refused}, Entries: salvagedEntriesToProto(b.Sketches),
	}
	request := &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{message}}
	r, err := callUnaryFunc(ctx, c, newIngestAttempt(request))
	if err != nil {
		return nil, err
	}
	result := r.GetResults()[0]
	refused = make(map[int]string, len(result.GetRefused()))
	for _, refusal := range result.GetRefused() {
		if i := refusal.GetEntry(); uint64(i) < uint64(len(b.Sketches)) {
			refused[int(i)] = refusal.GetReason()
		}
	}
	if result.GetRefusedCount() > uint64(b.Refused)+uint64(len(refused)) {
		for i := range b.Sketches {
			refused[i] = ReasonRefused
		}
	}
	return refused, nil
}

func salvagedEntriesToProto(list []SalvagedSketch) []*dmtv1.Entry {
	entries := make([]*dmtv1.Entry, len(list))
	for i, s := range list {
		entries[i] = &dmtv1.Entry{Metric: s.Metric, Node: s.Node, Start: s.Start, Sketch: s.Sketch, WidthS: uint32(s.Width)}
	}
	return entries
}

// SalvagedStream is one lost update of an OpenTelemetry or Prometheus stream, read from the log of
// a stopped member. Its field Memory holds the stream's checkpoint after the update. To read the
// cluster's checkpoint without changing anything, leave Memory empty.
type SalvagedStream struct {
	Stream   [16]byte
	Before   uint64 // hash of the stream's checkpoint before this update
	Memory   []byte
	Sketches []SalvagedSketch
}

// StreamMemory is the result of resubmitting a SalvagedStream.
type StreamMemory struct {
	// Counted reports whether the values were ingested. It is false if the cluster's checkpoint did
	// not match the hash in SalvagedStream.Before.
	Counted bool
	Memory  []byte         // if Counted is false, the cluster's current checkpoint for the stream
	Refused map[int]string // reasons for rejected sketches, keyed by index
}

// MaxSalvagedStreams is the maximum number of streams in one call to HandInStreams.
const MaxSalvagedStreams = api.MaxSalvagedStreams

// HandInStreams resubmits lost stream updates and returns a result for each. To prevent duplicates,
// an update is ingested only if its Before field matches the hash of the cluster's checkpoint.
//
// Checkpoints written before the returned time knownFrom, on the log clock, may have expired.
func (c *Client) HandInStreams(ctx context.Context, clusterID string, streams []SalvagedStream) (memories []StreamMemory, knownFrom time.Time, err error) {
	request := &dmtv1.HandInStreamsRequest{ClusterId: clusterID, Streams: make([]*dmtv1.SalvagedStream, len(streams))}
	for i := range streams {
		s := &streams[i]
		request.Streams[i] = &dmtv1.SalvagedStream{Stream: s.Stream[:], Before: s.Before, Memory: s.Memory, Entries: salvagedEntriesToProto(s.Sketches)}
	}
	r, err := callUnary(ctx, c, (*member).HandInStreams, request)
	if err != nil {
		return nil, time.Time{}, err
	}
	if len(r.GetStreams()) != len(streams) {
		return nil, time.Time{}, errors.New("dmt: the salvage response does not have one result per submitted stream")
	}
	memories = make([]StreamMemory, len(streams))
	for i, m := range r.GetStreams() {
		memories[i] = StreamMemory{Counted: m.GetCounted(), Memory: m.GetMemory(), Refused: make(map[int]string)}
		for _, refusal := range m.GetRefused() {
			memories[i].Refused[int(refusal.GetEntry())] = refusal.GetReason()
		}
	}
	return memories, time.UnixMilli(r.GetKnownFromMs()), nil
}
