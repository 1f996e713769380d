package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/klauspost/compress/s2"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage"
)

// ErrTooLarge reports a payload that does not fit in one entry.
var ErrTooLarge = errors.New("payload exceeds the size of a log entry")

// Payload is the encoded content of one write. Writers encode their payloads
// concurrently, which leaves only copying to the goroutine that builds the entry.
type Payload struct {
	kind           byte
	itemCount      int
	body           []byte
	mergedSketches []encodedMergedSketch
}

// Kind returns KindBatches or KindStreams.
func (p *Payload) Kind() byte { return p.kind }

// Size returns the encoded size in bytes, excluding the sketches that the leader merged
// (Batch.Sums).
func (p *Payload) Size() int { return len(p.body) }

// BatchPayload encodes batches. The error is ErrTooLarge or names an invalid batch.
func BatchPayload(batches []storage.Batch) (Payload, error) {
	if len(batches) > MaxBatches {
		return Payload{}, ErrTooLarge
	}
	p := Payload{kind: KindBatches, itemCount: len(batches), body: make([]byte, 0, estimateBatchesSize(batches))}
	for i := range batches {
		var err error
		if p.body, err = appendBatch(p.body, &batches[i]); err != nil {
			return Payload{}, fmt.Errorf("batches[%d]: %w", i, err)
		}
		p.mergedSketches = appendMergedSketches(p.mergedSketches, i, &batches[i])
		if len(p.body) > MaxEntryBytes-entryOverhead {
			return Payload{}, ErrTooLarge
		}
	}
	if len(p.body)+p.maxMergedSketchesSize() > MaxEntryBytes-entryOverhead {
		return Payload{}, ErrTooLarge
	}
	return p, nil
}

// MarkedPayload encodes stream updates, each with its values and checkpoints. The error is ErrTooLarge or names an
// invalid update.
func MarkedPayload(list []storage.Marked) (Payload, error) {
	if len(list) > MaxBatches {
		return Payload{}, ErrTooLarge
	}
	p := Payload{kind: KindStreams, itemCount: len(list), body: make([]byte, 0, estimateStreamValuesSize(list))}
	for i := range list {
		var err error
		p.body, err = appendStreamValues(p.body, &list[i])
		if err == nil {
			p.body, err = appendOptionalStreamFields(p.body, &list[i])
		}
		if err != nil {
			return Payload{}, fmt.Errorf("marked[%d]: %w", i, err)
		}
		if len(p.body) > MaxEntryBytes-entryOverhead {
			return Payload{}, ErrTooLarge
		}
	}
	return p, nil
}

// EncodePayloads joins one or more payloads of the same kind into a log entry. The entry has
// KindSums if any batch carries merged sketches (Batch.Sums). The caller must keep the total within
// MaxBatches and MaxEntryBytes.
func EncodePayloads(clockMs int64, payloads ...*Payload) []byte {
	kind, size, count, sums := payloads[0].kind, entryOverhead, 0, 0
	for _, p := range payloads {
		size += len(p.body) + p.maxMergedSketchesSize()
		count += p.itemCount
		sums += len(p.mergedSketches)
	}
	if kind == KindStreams && size >= minCompressedBytes {
		if entry := encodeCompressedStreams(clockMs, count, payloads); entry != nil {
			return entry
		}
	}
	if sums > 0 {
		kind = KindSums
	}
	b := appendHeader(make([]byte, 0, size), kind, clockMs)
	b = binary.AppendUvarint(b, uint64(count))
	for _, p := range payloads {
		b = append(b, p.body...)
	}
	if sums > 0 {
		b = binary.AppendUvarint(b, uint64(sums))
		firstBatch := 0
		for _, p := range payloads {
			for _, s := range p.mergedSketches {
				b = append(binary.AppendUvarint(b, uint64(firstBatch+s.batchIndex)), s.body...)
			}
			firstBatch += p.itemCount
		}
	}
	return appendChecksum(b)
}

// minCompressedBytes is the size from which stream updates are compressed. Smaller entries have few
// repetitions.
const minCompressedBytes = 1 << 10

// compressionBuffers holds a body before and after compression.
type compressionBuffers struct{ body, block []byte }

var compressionBufferPool = sync.Pool{New: func() any { return new(compressionBuffers) }}

// encodeCompressedStreams returns an entry with count stream updates, or nil if compression saves nothing.
func encodeCompressedStreams(clockMs int64, count int, payloads []*Payload) []byte {
	buf := compressionBufferPool.Get().(*compressionBuffers)
	defer compressionBufferPool.Put(buf)
	buf.body = binary.AppendUvarint(buf.body[:0], uint64(count))
	for _, p := range payloads {
		buf.body = append(buf.body, p.body...)
	}
	if buf.block = s2.EncodeSnappy(buf.block[:cap(buf.block)], buf.body); len(buf.block) >= len(buf.body) {
		return nil
	}
	b := appendHeader(make([]byte, 0, entryOverhead+len(buf.block)), KindCompressedStreams, clockMs)
	return appendChecksum(append(b, buf.block...))
}

// maxMergedSketchesSize returns an upper bound on the encoded size of the sketches that the leader
// merged from the payload's deltas (Batch.Sums).
func (p *Payload) maxMergedSketchesSize() (size int) {
	for _, s := range p.mergedSketches {
		size += binary.MaxVarintLen32 + len(s.body)
	}
	return size
}

// encodedMergedSketch is the encoding of a sketch that the leader merged from several deltas of one
// batch (Batch.Sums). The encoding omits the batch's position in the log entry, which is known only
// once the payloads are joined.
type encodedMergedSketch struct {
	batchIndex int
	body       []byte
}

// appendMergedSketches encodes the sketches that the leader merged from the deltas of batch
// (Batch.Sums), and appends them to sums. n is the position of the batch in its payload.
func appendMergedSketches(sums []encodedMergedSketch, n int, batch *storage.Batch) []encodedMergedSketch {
	for i := range batch.Sums {
		s := &batch.Sums[i]
		first := slices.IndexFunc(batch.Deltas, func(d storage.Delta) bool { return d.Metric == s.Metric && d.Start == s.Start })
		if first < 0 {
			// Skip this merged sketch. Its encoding must refer to a delta with the same metric and
			// start, and the batch has no such delta.
			continue
		}
		b := binary.AppendUvarint(nil, uint64(first))
		b = binary.AppendUvarint(b, uint64(s.Deltas))
		sums = append(sums, encodedMergedSketch{n, binread.AppendBytes(b, s.Sketch)})
	}
	return sums
}

// estimateBatchesSize estimates the encoded size of batches, erring on the high side.
func estimateBatchesSize(batches []storage.Batch) (size int) {
	for i := range batches {
		size += minBatchBytes + 6*binary.MaxVarintLen64
		for k := range batches[i].Deltas {
			d := &batches[i].Deltas[k]
			size += len(d.Sketch) + len(d.Node) + 12
			if k == 0 || d.Metric != batches[i].Deltas[k-1].Metric {
				size += len(d.Metric)
			}
		}
	}
	return min(size, MaxEntryBytes)
}

// estimateStreamValuesSize returns a high estimate of the encoded size of the stream updates in
// list.
func estimateStreamValuesSize(list []storage.Marked) (size int) {
	// overhead is an upper bound on the bytes that the encoding adds to the names and data of one
	// mark, delta or liveness report.
	const overhead = minMarkBytes + 4
	for i := range list {
		m := &list[i]
		size += overhead
		for k := range m.Marks {
			size += overhead + len(m.Marks[k].Value)
		}
		for k := range m.Deltas {
			size += overhead + len(m.Deltas[k].Metric) + len(m.Deltas[k].Node) + len(m.Deltas[k].Sketch)
		}
		for k := range m.Reports {
			size += overhead + len(m.Reports[k].Metric) + len(m.Reports[k].Node)
		}
		if m.Sender != nil {
			size += overhead + len(m.Sender.Value)
		}
	}
	return min(size, MaxEntryBytes)
}

// appendBatch encodes one batch. The error names the invalid field.
func appendBatch(b []byte, batch *storage.Batch) ([]byte, error) {
	if batch.Seq == 0 {
		return nil, fmt.Errorf("seq: got 0, but sequence numbers start at 1")
	}
	b = append(b, batch.Producer[:]...)
	b = binary.AppendUvarint(b, batch.Seq)
	b = binary.AppendVarint(b, batch.SeenMs)
	b = binary.BigEndian.AppendUint64(b, batch.Hash)
	b, err := appendRejectedDeltaIndexes(b, batch)
	if err != nil {
		return nil, err
	}
	return appendDeltas(b, batch.Deltas)
}

func appendDeltas(b []byte, deltas []storage.Delta) ([]byte, error) {
	if len(deltas) > maxDeltas {
		return nil, fmt.Errorf("deltas: batch has %d, at most %d are allowed", len(deltas), maxDeltas)
	}
	b = binary.AppendUvarint(b, uint64(len(deltas)))
	var metric, node string
	var start int64
	for i := range deltas {
		d := &deltas[i]
		if d.Metric == "" || d.Node == "" || len(d.Metric) > maxNameLen || len(d.Node) > maxNameLen {
			return nil, fmt.Errorf("deltas[%d]: metric or node is empty or too long", i)
		}
		b = appendNameUnlessRepeated(b, d.Metric, metric)
		b = appendNameUnlessRepeated(b, d.Node, node)
		b = binary.AppendVarint(b, d.Start-start)
		b = binary.AppendUvarint(b, d.Count)
		b = binary.AppendUvarint(b, uint64(len(d.Sketch)))
		b = append(b, d.Sketch...)
		metric, node, start = d.Metric, d.Node, d.Start
	}
	return b, nil
}

// appendStreamValues encodes checkpoints and their deltas. The error names the invalid
// field.
func appendStreamValues(b []byte, m *storage.Marked) ([]byte, error) {
	b = binary.AppendUvarint(b, uint64(len(m.Marks)))
	for i := range m.Marks {
		var err error
		if b, err = appendMark(b, &m.Marks[i]); err != nil {
			return nil, fmt.Errorf("marks[%d]: %w", i, err)
		}
	}
	return appendDeltas(b, m.Deltas)
}

func appendMark(b []byte, m *storage.Mark) ([]byte, error) {
	if len(m.Value) > storage.MaxMarkBytes {
		return nil, fmt.Errorf("mark value has %d bytes, at most %d are allowed", len(m.Value), storage.MaxMarkBytes)
	}
	return binread.AppendBytes(binary.BigEndian.AppendUint64(append(b, m.Key[:]...), m.Before), m.Value), nil
}

// appendOptionalStreamFields encodes the optional fields of a stream update: Forget, Sender,
// Family, FamilySize, gaps and Reports. Only entries of KindStreams have these fields.
func appendOptionalStreamFields(b []byte, m *storage.Marked) (_ []byte, err error) {
	flags := len(b)
	b = append(b, 0)
	if m.Forget {
		b[flags] |= flagForget
	}
	if m.Sender != nil {
		b[flags] |= flagHasSender
		if b, err = appendMark(b, m.Sender); err != nil {
			return nil, fmt.Errorf("sender: %w", err)
		}
	}
	if m.Family != 0 {
		b[flags] |= flagHasFamily
		b = binary.AppendUvarint(binary.BigEndian.AppendUint64(b, m.Family), uint64(m.FamilySize))
	}
	if slices.ContainsFunc(m.Deltas, func(d storage.Delta) bool { return d.GapSeconds > 0 }) {
		b[flags] |= flagHasGaps
		for i := range m.Deltas {
			b = binary.AppendUvarint(b, uint64(m.Deltas[i].GapSeconds))
		}
	}
	if len(m.Reports) == 0 {
		return b, nil
	}
	b[flags] |= flagHasReports
	b = binary.AppendUvarint(b, uint64(len(m.Reports)))
	var last storage.SeriesReport
	for i, r := range m.Reports {
		if r.Metric == "" || r.Node == "" || len(r.Metric) > maxNameLen || len(r.Node) > maxNameLen {
			return nil, fmt.Errorf("reports[%d]: metric or node is empty or too long", i)
		}
		b = appendNameUnlessRepeated(appendNameUnlessRepeated(b, r.Metric, last.Metric), r.Node, last.Node)
		b = append(binary.AppendVarint(b, r.At-last.At), 0)
		if r.Ended {
			b[len(b)-1] = 1
		}
		last = r
	}
	return b, nil
}

func appendNameUnlessRepeated(b []byte, name, previous string) []byte {
	if name == previous {
		return append(b, 0)
	}
	b = binary.AppendUvarint(b, uint64(len(name)))
	return append(b, name...)
}

func appendRejectedDeltaIndexes(b []byte, batch *storage.Batch) ([]byte, error) {
	b = binary.AppendUvarint(b, uint64(batch.Refused))
	list := batch.RefusedEntries
	if len(list) != 0 && uint64(len(list)) != uint64(batch.Refused) {
		return nil, fmt.Errorf("refused: the batch counts %d rejected deltas, but lists the positions of %d", batch.Refused, len(list))
	}
	b = binary.AppendUvarint(b, uint64(len(list)))
	var previous uint32
	for i, index := range list {
		if i > 0 && index <= previous {
			return nil, fmt.Errorf("refused entries: index %d follows %d, but indices must ascend", index, previous)
		}
		b = binary.AppendUvarint(b, uint64(index-previous))
		previous = index
	}
	return b, nil
}
