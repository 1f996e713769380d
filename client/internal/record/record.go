// Package record says what a spool keeps of a client's unsent work, and in which
// bytes. It stands between package client, which writes records and reads them
// after a restart, and package client/spool, which keeps them in a file: so
// clients without a spool do not link a database.
//
// Every record carries a checksum over its key and its value, and is validated
// in full when it is read: what Decode returns may be sent as it is.
package record

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// MaxEntries bounds the entries of a batch. The cluster takes no more.
	MaxEntries = 10_000

	// MaxBytes bounds the value of a record: MaxEntries of the largest names
	// and sketches would be more, but the client fills a batch up to 1 MiB and
	// one sketch, and the cluster takes 8 MiB.
	MaxBytes = 16 << 20

	maxCluster = 256 // bytes of a cluster id
	version1   = 1
	version2   = 2 // with the widths of entries

	deltaKind = 'd'
	batchKind = 'b'
)

// ErrDamaged is what every error of Decode wraps.
var ErrDamaged = errors.New("record: damaged")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Record is a Delta or a Batch.
type Record interface {
	// Key names the record. Batches sort before deltas, and both by age.
	Key() []byte

	// AppendValue appends the record's bytes to b.
	AppendValue(b []byte) []byte
}

// Entry is the sketch of one metric, node and bucket of time.
type Entry struct {
	Metric, Node string
	Start        int64 // unix seconds
	Width        int64 // the values lie within so many seconds from Start; 0 for those of a bucket
	Sketch       []byte

	// Read from the sketch by Decode, not stored beside it.
	Count     uint64
	Precision int
}

// Delta is a sketch that was not yet put into a batch: nobody but its producer
// has seen it, so it may go out under any number.
type Delta struct {
	ID      uint64 // rising with age
	Created int64  // unix seconds
	Entry
}

// Batch is what was numbered to be sent, and may have been: it may go out under
// its producer and number only, with the same bytes.
type Batch struct {
	Producer  [16]byte
	Seq       uint64
	SeenMs    int64 // log clock that the producer had been told
	ClusterID string
	Created   int64 // unix seconds

	// Void says that the batch was refused, and that one without entries may
	// have gone out under its number to settle it.
	Void bool

	Entries []Entry
}

// Key of a delta:
//
//	0     1                9
//	+-----+----------------+
//	| 'd' | id, u64 BE     |
//	+-----+----------------+
func (d *Delta) Key() []byte { return binary.BigEndian.AppendUint64([]byte{deltaKind}, d.ID) }

// AppendValue appends the value of a delta:
//
//	u8 version | zigzag created | entry | u32 LE CRC-32C of key and all before
//
// where an entry is
//
//	zigzag start | uvarint length, metric | uvarint length, node | uvarint length, sketch
//
// and behind that, in version 2, its width as an uvarint. Version 1 has none: it is
// written, and read by every release, where all of them are 0.
func (d *Delta) AppendValue(b []byte) []byte {
	from := len(b)
	v := versionFor(d.Entry)
	b = append(b, v)
	b = binary.AppendVarint(b, d.Created)
	b = d.Entry.append(b, v)
	return seal(b, from, d.Key())
}

// Key of a batch:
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
//	u32 LE CRC-32C of key and all before
func (x *Batch) AppendValue(b []byte) []byte {
	from := len(b)
	flags := byte(0)
	if x.Void {
		flags = 1
	}
	v := versionFor(x.Entries...)
	b = append(b, v, flags)
	b = binary.AppendVarint(b, x.Created)
	b = binary.AppendVarint(b, x.SeenMs)
	b = appendBytes(b, x.ClusterID)
	b = binary.AppendUvarint(b, uint64(len(x.Entries)))
	for i := range x.Entries {
		b = x.Entries[i].append(b, v)
	}
	return seal(b, from, x.Key())
}

func versionFor(entries ...Entry) byte {
	if slices.ContainsFunc(entries, func(e Entry) bool { return e.Width != 0 }) {
		return version2
	}
	return version1
}

func (e *Entry) append(b []byte, v byte) []byte {
	b = binary.AppendVarint(b, e.Start)
	b = appendBytes(b, e.Metric)
	b = appendBytes(b, e.Node)
	b = appendBytes(b, e.Sketch)
	if v == version2 {
		b = binary.AppendUvarint(b, uint64(e.Width))
	}
	return b
}

func appendBytes[B string | []byte](b []byte, v B) []byte {
	return append(binary.AppendUvarint(b, uint64(len(v))), v...)
}

func seal(b []byte, from int, key []byte) []byte {
	return binary.LittleEndian.AppendUint32(b, sum(key, b[from:]))
}

func sum(key, body []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, body)
}

// Decode reads a record back. It returns a *Delta or a *Batch that shares no
// memory with its arguments, or an error that wraps ErrDamaged.
func Decode(key, value []byte) (Record, error) {
	if len(value) > MaxBytes {
		return nil, fmt.Errorf("%w: %d bytes, more than %d", ErrDamaged, len(value), MaxBytes)
	}
	n := len(value) - crc32.Size
	if n < 1 || sum(key, value[:n]) != binary.LittleEndian.Uint32(value[n:]) {
		return nil, fmt.Errorf("%w: checksum", ErrDamaged)
	}
	r := &reader{Reader: binread.Reader{Rest: value[:n]}}
	if r.version = r.Byte("version"); r.version != version1 && r.version != version2 {
		return nil, fmt.Errorf("%w: version %d, this program reads up to %d", ErrDamaged, r.version, version2)
	}
	var out Record
	switch {
	case len(key) == 9 && key[0] == deltaKind:
		d := &Delta{ID: binary.BigEndian.Uint64(key[1:]), Created: r.Varint("created")}
		d.Entry = r.entry()
		out = d
	case len(key) == 25 && key[0] == batchKind:
		x := &Batch{Producer: [16]byte(key[1:17]), Seq: binary.BigEndian.Uint64(key[17:])}
		r.batch(x)
		out = x
	default:
		return nil, fmt.Errorf("%w: key %x", ErrDamaged, key)
	}
	if r.version == version2 && !r.wide {
		r.Fail("version 2 without a width")
	}
	if err := r.Done(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return out, nil
}

// reader decodes the value of a record.
type reader struct {
	binread.Reader
	version byte
	wide    bool // some entry has a width
}

func (r *reader) batch(x *Batch) {
	flags := r.Byte("flags")
	x.Void = flags == 1
	x.Created, x.SeenMs = r.Varint("created"), r.Varint("seen")
	x.ClusterID = string(r.Bytes("cluster id", maxCluster))
	n := r.Uvarint("entries")
	if flags > 1 || x.Seq == 0 || n > MaxEntries {
		r.Fail("flags %d, number %d, %d entries", flags, x.Seq, n)
	}
	for r.Err == nil && n > 0 { // grown as it is read: n may lie
		x.Entries = append(x.Entries, r.entry())
		n--
	}
}

func (r *reader) entry() Entry {
	e := Entry{
		Start:  r.Varint("start"),
		Metric: string(r.Bytes("metric", math.MaxUint16)),
		Node:   string(r.Bytes("node", math.MaxUint16)),
	}
	data := r.Bytes("sketch", sketch.MaxEncodedSize)
	if r.version == version2 {
		w := r.Uvarint("width")
		if w > uint64(window.Day) {
			r.Fail("width %d", w)
		}
		e.Width, r.wide = int64(w), r.wide || w > 0
	}
	if r.Err != nil {
		return e
	}
	if m, err := window.ParseMetric(e.Metric); err != nil || string(m) != e.Metric {
		r.Fail("metric %q", e.Metric)
	}
	if err := window.CheckNode(e.Node); err != nil {
		r.Fail("node %q", e.Node)
	}
	if e.Start < window.MinTime || e.Start >= window.MaxTime {
		r.Fail("start %d", e.Start)
	}
	header, err := sketch.Check(data)
	if err != nil || header.Count == 0 || header.Count > sketch.MaxCount {
		r.Fail("sketch of %d values: %v", header.Count, err)
	}
	e.Sketch = append([]byte(nil), data...)
	e.Count, e.Precision = header.Count, header.Precision
	return e
}
