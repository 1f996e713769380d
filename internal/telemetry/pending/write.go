package pending

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// A record is a version byte and a Snappy block, which holds a sequence of items. Numbers without a
// size are uvarints, fixed sizes are big-endian, and a text follows its length.
//
//	item       zigzag(number - previous number) << 3 | kind, and then by kind:
//	0 series   key 16 | sender 8 | group 4 | replica 8 | ownsSeries 1 | metric | node
//	1 history  firstSampleAt | mayBeOlder 1 | lastConflictAt
//	2 scrape   at | n << 2 | hasDisagreement << 1 | hasStart | [start] | [maxDifference 8] | n samples
//	3 trim     keepFrom
//	4 finish
//	5 sibling  key 16 | at
//
//	time       0 for none, or 1 + zigzag(milliseconds - those of the previous time)
//	sample     edge index << 3 | isCount << 2 | form | [edge 8] | value by form:
//	           0: zigzag(count - previous count of the item), 1: float 8, 2: none, for a stale marker
//
// The previous number and time start at 0 in each record. So do the indexes of edges: an edge
// follows the first use of its index.
const version = 1

type itemKind uint64

const (
	seriesItem itemKind = iota
	historyItem
	scrapeItem
	trimItem
	finishItem
	siblingItem

	kindBits = 3
)

// Flags of a scrape.
const (
	hasStartFlag = 1 << iota
	hasDisagreementFlag

	scrapeFlagBits = iota
)

// The low bits of a sample.
const (
	countForm = iota
	floatForm
	staleForm

	formMask       = 3
	isCountFlag    = 4
	sampleFlagBits = 3
)

// maxExactCount is the largest count in countForm. A float64 holds every integer up to it.
const maxExactCount = 1 << 53

const (
	// recordBytes is the size of the items from which a record takes no more. Larger records delay
	// other writes, and smaller ones cost more rounds of Raft.
	recordBytes = 256 << 10

	// maxRecordBytes leaves room for a last item, of which the largest scrape takes under 100 KiB.
	maxRecordBytes = 2 * recordBytes
)

// Number identifies a series within one base and its tail. It is positive.
type Number int64

// Writer encodes one base and its tail. The zero value is ready for use.
type Writer struct {
	numSeries Number
	records   [][]byte // complete, but not yet taken

	// These fields describe the current record.
	items          []byte
	previousNumber Number
	previousMs     int64
	edgeIndexes    map[uint64]uint64 // by the bits of the edge
}

// AddSeries defines a series, and returns the number by which later items refer to it.
func (w *Writer) AddSeries(s *Series) Number {
	w.numSeries++
	w.beginItem(seriesItem, w.numSeries)

	w.items = append(w.items, s.Stream.Key[:]...)
	w.items = binary.BigEndian.AppendUint64(w.items, s.Stream.Sender.ID)
	w.items = binary.BigEndian.AppendUint32(w.items, s.Stream.Group)
	w.items = binary.BigEndian.AppendUint64(w.items, s.Replica)
	w.appendBool(s.Stream.OwnsSeries)
	w.items = binread.AppendBytes(w.items, string(s.Metric))
	w.items = binread.AppendBytes(w.items, s.Node)
	return w.numSeries
}

// SetHistory replaces the History of a series, which is zero at first.
func (w *Writer) SetHistory(n Number, h History) {
	w.beginItem(historyItem, n)
	w.appendTime(h.FirstSampleAt)
	w.appendBool(h.MayBeOlder)
	w.appendTime(h.LastConflictAt)
}

// AddScrape merges sc into the series' scrape of that time. Its samples replace those with the same
// edge, and its other fields replace the earlier ones.
func (w *Writer) AddScrape(n Number, sc *Scrape) {
	w.beginItem(scrapeItem, n)
	w.appendTime(sc.At)

	header := uint64(len(sc.Samples)) << scrapeFlagBits
	if sc.Start != 0 {
		header |= hasStartFlag
	}
	if sc.HasDisagreement {
		header |= hasDisagreementFlag
	}
	w.items = binary.AppendUvarint(w.items, header)
	if sc.Start != 0 {
		w.appendTime(sc.Start)
	}
	if sc.HasDisagreement {
		w.appendFloat(sc.MaxDifference)
	}

	var previousCount int64
	for _, v := range sc.Samples {
		switch {
		case v.IsStale:
			w.appendEdge(v, staleForm)
		case v.Value >= 0 && v.Value <= maxExactCount && v.Value == math.Trunc(v.Value):
			w.appendEdge(v, countForm)
			w.items = binary.AppendVarint(w.items, int64(v.Value)-previousCount)
			previousCount = int64(v.Value)
		default:
			w.appendEdge(v, floatForm)
			w.appendFloat(v.Value)
		}
	}
}

// DropScrapes removes the scrapes of a series that are older than keepFrom, or all if that is 0.
func (w *Writer) DropScrapes(n Number, keepFrom int64) {
	if keepFrom == 0 {
		w.beginItem(finishItem, n)
		return
	}
	w.beginItem(trimItem, n)
	w.appendTime(keepFrom)
}

// SetSibling sets an element of the Histogram.Siblings of a series.
func (w *Writer) SetSibling(n Number, key stream.Key, at int64) {
	w.beginItem(siblingItem, n)
	w.items = append(w.items, key[:]...)
	w.appendTime(at)
}

// TakeRecords returns the items since its previous call. No record is empty.
func (w *Writer) TakeRecords() [][]byte {
	w.endRecord()
	records := w.records
	w.records = nil
	return records
}

// Size returns the size of a record's items. Unlike the compressed size, it bounds the memory of a List.
func Size(record []byte) int {
	n, _ := snappy.DecodedLen(record[min(1, len(record)):]) // an invalid record has no items
	return n
}

func (w *Writer) endRecord() {
	if len(w.items) > 0 {
		w.records = append(w.records, append([]byte{version}, s2.EncodeSnappy(nil, w.items)...))
		w.items = w.items[:0]
	}
}

func (w *Writer) beginItem(kind itemKind, n Number) {
	if len(w.items) >= recordBytes {
		w.endRecord()
	}
	if len(w.items) == 0 {
		w.previousNumber = 0
		w.previousMs = 0
		w.edgeIndexes = make(map[uint64]uint64)
	}

	w.items = binary.AppendUvarint(w.items, zigzag(int64(n-w.previousNumber))<<kindBits|uint64(kind))
	w.previousNumber = n
}

func (w *Writer) appendEdge(v Sample, flags uint64) {
	if v.IsCount {
		flags |= isCountFlag
	}

	bits := math.Float64bits(v.Edge)
	index, isKnown := w.edgeIndexes[bits]
	if !isKnown {
		index = uint64(len(w.edgeIndexes))
		w.edgeIndexes[bits] = index
	}

	w.items = binary.AppendUvarint(w.items, index<<sampleFlagBits|flags)
	if !isKnown {
		w.appendFloat(v.Edge)
	}
}

func (w *Writer) appendTime(at int64) {
	ms := at / int64(time.Millisecond)
	if ms == 0 {
		w.items = append(w.items, 0)
		return
	}
	w.items = binary.AppendUvarint(w.items, 1+zigzag(ms-w.previousMs))
	w.previousMs = ms
}

func (w *Writer) appendFloat(v float64) {
	w.items = binary.BigEndian.AppendUint64(w.items, math.Float64bits(v))
}

func (w *Writer) appendBool(v bool) {
	if v {
		w.items = append(w.items, 1)
	} else {
		w.items = append(w.items, 0)
	}
}

func zigzag(v int64) uint64   { return uint64(v<<1) ^ uint64(v>>63) }
func unzigzag(v uint64) int64 { return int64(v>>1) ^ -int64(v&1) }
