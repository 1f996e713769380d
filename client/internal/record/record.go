// Package record defines the records of a spool and their encoding. Package client creates and
// consumes the records, and package client/spool stores them in a file. Both import this package
// rather than each other, so programs without a spool do not link a database.
//
// Every record has a checksum over its key and value, and is validated when it is read, except for
// the bins of its sketches. A record from Decode can be sent without further checks.
package record

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// MaxEntries is the maximum number of entries in a batch, and equals the cluster's limit.
	MaxEntries = 10_000

	// MaxBytes bounds the encoded value of a record. No valid record reaches it: the client limits
	// a batch to 1 MiB plus one sketch, and the cluster accepts at most 8 MiB.
	MaxBytes = 16 << 20

	maxClusterIDBytes = 256
	version1          = 1
	version2          = 2 // record version 2 adds the bucket width to each entry

	deltaKind = 'd'
	batchKind = 'b'
	markKind  = 'm'
)

// ErrDamaged is wrapped by every error of Decode.
var ErrDamaged = errors.New("record: damaged")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Record is a Delta, a Batch or a Mark.
type Record interface {
	// Key returns the record's key. Batches sort before deltas. Deltas, and the batches of one
	// producer, sort by age.
	Key() []byte

	// AppendValue appends the record's encoded value to b.
	AppendValue(b []byte) []byte
}

// Entry is the encoded sketch of one metric, node and bucket.
type Entry struct {
	Metric, Node string
	Start        int64 // start of the bucket, in Unix seconds
	Width        int64 // bucket width in seconds if the client merged several buckets in an outage; otherwise 0
	Sketch       []byte

	// Count and Precision are not stored. Decode reads them from the sketch.
	Count     uint64
	Precision int
}

// Delta is a sketch that is not yet in a batch. Unless a Mark says otherwise, it has never been sent, so it can be
// sent under any producer ID and sequence number.
type Delta struct {
	ID      uint64 // key in the spool, assigned in increasing order
	Created int64  // creation time, in Unix seconds
	Entry
}

// Batch is a batch that has a sequence number and may already have been sent. It must be resent
// with the same producer ID, sequence number and bytes.
type Batch struct {
	Producer  [16]byte
	Seq       uint64
	SeenMs    int64 // latest log clock that the producer had received, in Unix milliseconds
	ClusterID string
	Created   int64 // creation time, in Unix seconds

	// Void is set if the cluster rejected the batch. The client then sends an empty batch under the
	// same sequence number, so that its sequence numbers have no gap. That empty batch may already
	// have been sent.
	Void bool

	Entries []Entry
}

// Mark records the progress through the deltas of a file that cannot be written. Those with an ID below FirstDelta
// are finished. The next DeltaCount IDs form Batch, which may have been sent.
type Mark struct {
	Batch Batch // without entries

	FirstDelta, DeltaCount uint64
	ShiftSeconds           int64 // was added to their times, to correct a wrong clock

	// The settings of the cluster, for which the deltas were encoded.
	Precision int
	BaseWidth window.Width
}

// Key returns the key of a delta:
//
//	0     1                9
//	+-----+----------------+
//	| 'd' | id, u64 BE     |
//	+-----+----------------+
func (d *Delta) Key() []byte { return binary.BigEndian.AppendUint64([]byte{deltaKind}, d.ID) }

// AppendValue appends the value of a delta:
//
//	u8 version | zigzag created | entry | u32 LE CRC-32C of key and preceding bytes
//
// where an entry is
//
//	zigzag start | uvarint length, metric | uvarint length, node | uvarint length, sketch
//
// Version 2 appends the bucket width to each entry, as a uvarint. It is used only if some width is
// not 0, because every release can read version 1.
func (d *Delta) AppendValue(b []byte) []byte {
	from := len(b)
	v := formatVersionFor(d.Entry)
	b = append(b, v)
	b = binary.AppendVarint(b, d.Created)
	b = d.Entry.appendEncoded(b, v)
	return appendChecksum(b, from, d.Key())
}

// Key returns the key of a batch:
//
//	0     1                     17               25
//	+-----+---------------------+----------------+
//	| 'b' | producer, 16 bytes  | seq, u64 BE    |
//	+-----+---------------------+----------------+
func (x *Batch) Key() []byte {
	return binary.BigEndian.AppendUint64(append([]byte{batchKind}, x.Producer[:]...), x.Seq)
}

// AppendValue appends the value of a batch:
//
//	u8 version | u8 flags: bit 0 void | zigzag created | zigzag seen, ms |
//	uvarint length, cluster id | uvarint entries | entry ... |
//	u32 LE CRC-32C of key and preceding bytes
func (x *Batch) AppendValue(b []byte) []byte {
	from := len(b)
	v := formatVersionFor(x.Entries...)
	b = x.appendFields(append(b, v), v)
	return appendChecksum(b, from, x.Key())
}

func (x *Batch) appendFields(b []byte, v byte) []byte {
	flags := byte(0)
	if x.Void {
		flags = 1
	}
	b = append(b, flags)
	b = binary.AppendVarint(b, x.Created)
	b = binary.AppendVarint(b, x.SeenMs)
	b = binread.AppendBytes(b, x.ClusterID)
	b = binary.AppendUvarint(b, uint64(len(x.Entries)))
	for i := range x.Entries {
		b = x.Entries[i].appendEncoded(b, v)
	}
	return b
}

// Key returns the key of a mark, the single byte 'm'.
func (*Mark) Key() []byte { return []byte{markKind} }

// AppendValue appends the value of a mark, which is short enough for a file name:
//
//	u8 version | uvarint first delta | uvarint deltas | zigzag shift | u8 precision | uvarint base width |
//	uvarint length, producer | uvarint seq | the fields of a batch from its flags on, with no entries |
//	u32 LE CRC-32C of key and preceding bytes
func (m *Mark) AppendValue(b []byte) []byte {
	from := len(b)
	b = append(b, version1)
	b = binary.AppendUvarint(b, m.FirstDelta)
	b = binary.AppendUvarint(b, m.DeltaCount)
	b = binary.AppendVarint(b, m.ShiftSeconds)
	b = append(b, byte(m.Precision))
	b = binary.AppendUvarint(b, uint64(m.BaseWidth))
	b = binread.AppendBytes(b, m.Batch.Producer[:])
	b = binary.AppendUvarint(b, m.Batch.Seq)
	b = m.Batch.appendFields(b, version1)
	return appendChecksum(b, from, m.Key())
}

func formatVersionFor(entries ...Entry) byte {
	if slices.ContainsFunc(entries, func(e Entry) bool { return e.Width != 0 }) {
		return version2
	}
	return version1
}

func (e *Entry) appendEncoded(b []byte, v byte) []byte {
	b = binary.AppendVarint(b, e.Start)
	b = binread.AppendBytes(b, e.Metric)
	b = binread.AppendBytes(b, e.Node)
	b = binread.AppendBytes(b, e.Sketch)
	if v == version2 {
		b = binary.AppendUvarint(b, uint64(e.Width))
	}
	return b
}

func appendChecksum(b []byte, from int, key []byte) []byte {
	return binary.LittleEndian.AppendUint32(b, checksum(key, b[from:]))
}

func checksum(key, body []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, body)
}

// Decode decodes and validates a record. It returns a *Delta, *Batch or *Mark that shares no memory with
// the arguments, or an error that wraps ErrDamaged.
func Decode(key, value []byte) (Record, error) {
	if len(value) > MaxBytes {
		return nil, fmt.Errorf("%w: spool record has %d bytes, limit is %d", ErrDamaged, len(value), MaxBytes)
	}
	n := len(value) - crc32.Size
	if n < 1 || checksum(key, value[:n]) != binary.LittleEndian.Uint32(value[n:]) {
		return nil, fmt.Errorf("%w: checksum mismatch", ErrDamaged)
	}
	r := &recordReader{Reader: binread.Reader{Rest: value[:n]}}
	if r.version = r.Byte("version"); r.version != version1 && r.version != version2 {
		return nil, fmt.Errorf("%w: spool record has version %d, this program reads up to %d", ErrDamaged, r.version, version2)
	}
	var out Record
	switch {
	case len(key) == 9 && key[0] == deltaKind:
		d := &Delta{ID: binary.BigEndian.Uint64(key[1:]), Created: r.Varint("created")}
		d.Entry = r.readEntry()
		out = d
	case len(key) == 25 && key[0] == batchKind:
		x := &Batch{Producer: [16]byte(key[1:17]), Seq: binary.BigEndian.Uint64(key[17:])}
		r.readBatch(x)
		out = x
	case len(key) == 1 && key[0] == markKind:
		out = r.readMark()
	default:
		return nil, fmt.Errorf("%w: invalid spool record key %x", ErrDamaged, key)
	}
	if r.version == version2 && !r.sawBucketWidth {
		r.Fail("version 2 record has no entry with a width")
	}
	if err := r.Done(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return out, nil
}

// recordReader decodes the value of a record.
type recordReader struct {
	binread.Reader
	version        byte
	sawBucketWidth bool // at least one entry read so far has a bucket width, which requires record version 2
}

func (r *recordReader) readBatch(x *Batch) {
	flags := r.Byte("flags")
	x.Void = flags == 1
	x.Created, x.SeenMs = r.Varint("created"), r.Varint("seen")
	x.ClusterID = string(r.Bytes("cluster id", maxClusterIDBytes))
	n := r.Uvarint("entries")
	if flags > 1 || x.Seq == 0 || n > MaxEntries {
		r.Fail("invalid batch header: flags %d, sequence number %d, %d entries", flags, x.Seq, n)
	}
	for r.Err == nil && n > 0 { // do not preallocate n entries, since a corrupt record may claim any number
		x.Entries = append(x.Entries, r.readEntry())
		n--
	}
}

func (r *recordReader) readMark() *Mark {
	m := &Mark{FirstDelta: r.Uvarint("first delta"), DeltaCount: r.Uvarint("deltas"), ShiftSeconds: r.Varint("shift")}
	m.Precision = int(r.Byte("precision"))
	width := r.Uvarint("base width")
	producerBytes := copy(m.Batch.Producer[:], r.Bytes("producer", len(m.Batch.Producer)))
	m.Batch.Seq = r.Uvarint("seq")
	r.readBatch(&m.Batch)

	hasValidSettings := m.Precision >= sketch.MinPrecision && m.Precision <= sketch.MaxPrecision && width > 0 && width <= math.MaxInt32
	if !hasValidSettings || producerBytes != len(m.Batch.Producer) || m.DeltaCount > MaxEntries || len(m.Batch.Entries) > 0 {
		r.Fail("invalid mark: %d deltas, precision %d, base width %d s", m.DeltaCount, m.Precision, width)
	}
	m.BaseWidth = window.Width(width)
	return m
}

func (r *recordReader) readEntry() Entry {
	e := Entry{
		Start:  r.Varint("start"),
		Metric: string(r.Bytes("metric", math.MaxUint16)),
		Node:   string(r.Bytes("node", math.MaxUint16)),
	}
	data := r.Bytes("sketch", sketch.MaxEncodedSize)
	if r.version == version2 {
		w := r.Uvarint("width")
		if w > uint64(window.Day) {
			r.Fail("width %d s exceeds one day", w)
		}
		e.Width, r.sawBucketWidth = int64(w), r.sawBucketWidth || w > 0
	}
	if r.Err != nil {
		return e
	}
	if m, err := window.ParseMetric(e.Metric); err != nil || string(m) != e.Metric {
		r.Fail("invalid metric %q", e.Metric)
	}
	if err := window.CheckNode(e.Node); err != nil {
		r.Fail("invalid node %q", e.Node)
	}
	if e.Start < window.MinTime || e.Start >= window.MaxTime {
		r.Fail("start %d is out of range", e.Start)
	}

	// On 32-bit processors, releases up to 0.8.0 wrote large sketches with a valid header and
	// unreadable bins. Such an entry stays, because a batch must be resent with the same bytes and
	// may have readable entries too. The cluster rejects it, and the client then reports its loss.
	header, err := sketch.ReadHeader(data)
	if err != nil || header.Count == 0 || header.Count > sketch.MaxCount {
		r.Fail("invalid sketch of %d values: %v", header.Count, err)
	}
	e.Sketch = append([]byte(nil), data...)
	e.Count, e.Precision = header.Count, header.Precision
	return e
}
