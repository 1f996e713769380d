// Package archive defines the tables that hold the idle part of the catalogue: past label sets, their
// label index and bucket edges, and the index of past nodes. Package storage decides what is archived
// and when; see "The archive" in its DESIGN.md.
//
// All tables are stored in blocks, so a missing record is detected. The three fields of their keys are:
//
//	table              Start            Metric            Node        value
//	archive/metrics    0                metric            0           Metric
//	archive/hashes     Kind             hash, high half   low half    the numbers with that hash
//	archive/chunks     family           greatest metric   0           Chunk
//	archive/times      family, or -1    end               chunk/group span, and that of the gaps
//	archive/catalogue  section          see the sections below
package archive

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	tableChunks    = rows.PrefixArchive + "chunks"
	tableTimes     = rows.PrefixArchive + "times"
	tableCatalogue = rows.PrefixArchive + "catalogue"
)

// Tables returns the names of all tables.
func Tables() []string {
	return []string{rows.TableArchivedMetrics, rows.TableArchivedHashes, tableChunks, tableTimes, tableCatalogue}
}

// The sections of tableCatalogue, with the other two fields of their keys.
const (
	sectionFamilies       = iota // hash of the name, Family.ID
	sectionNodeGroups            // node / 64, 0
	sectionLiveness              // resident metric, 0
	sectionTotals                // total, 0
	sectionResidentGroups        // 0, 0
	sectionEscapedNames          // 0, 0; see DeleteEscapedNames
)

// Archive reads the tables in one transaction. If the reader belongs to a rows.Writer, it can write them
// too, and reports write errors in Writer.Err.
type Archive struct {
	Rows *rows.Reader
	// Damaged builds the error for a corrupt record.
	Damaged func(table, key string, err error) error
}

func (a Archive) damaged(table string, k rows.Key, err error) error {
	return a.Damaged(table, "key "+rows.KeyText(k.Append(nil)), err)
}

// read decodes a record, and reports whether it exists.
func (a Archive) read(table string, k rows.Key, decode func(*binread.Reader)) (found bool, err error) {
	value, err := a.Rows.Blocks(table).Get(k)
	if value != nil {
		err = decodeAll(value, decode)
	}
	if err != nil {
		return false, a.damaged(table, k, err)
	}
	return value != nil, nil
}

// each calls visit for the records from a key on that have the same Start, until visit returns false.
// visit must consume the whole value, unless it returns false.
func (a Archive) each(table string, from rows.Key, visit func(rows.Key, *binread.Reader) bool) error {
	for record, err := range a.Rows.Blocks(table).Records(from, from.Start+1) {
		r := binread.Reader{Rest: record.Value}
		if err == nil && !visit(record.Key, &r) && r.Err == nil {
			return nil
		}

		if err == nil {
			err = r.Done()
		}
		if err != nil {
			return a.damaged(table, record.Key, err)
		}
	}
	return nil
}

func decodeAll(value []byte, decode func(*binread.Reader)) error {
	r := binread.Reader{Rest: value}
	decode(&r)
	return r.Done()
}

// Range is the half-open interval of numbers from From to To. The zero value is empty.
type Range struct{ From, To uint32 }

// RangeOf returns the range of one number.
func RangeOf(n uint32) Range { return Range{n, n + 1} }

// Empty reports whether r has no numbers.
func (r Range) Empty() bool { return r.From >= r.To }

// Union returns the smallest range that includes r and o.
func (r Range) Union(o Range) Range {
	switch {
	case r.Empty():
		return o
	case o.Empty():
		return r
	}
	return Range{min(r.From, o.From), max(r.To, o.To)}
}

// Intersects reports whether a set has a number in r.
func (r Range) Intersects(set *rows.NodeSet) bool {
	return !r.Empty() && set.Floor(int64(r.To)-1) >= int64(r.From)
}

// appendRange appends: uvarint From . uvarint (To - From).
func appendRange(b []byte, r Range) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.From)), uint64(r.To-r.From))
}

func readRange(r *binread.Reader, field string) Range {
	from := r.Number(field, math.MaxUint32)
	return Range{uint32(from), uint32(from + r.Number(field, math.MaxUint32-from))}
}

// appendSpan appends 0 for an empty span, and otherwise: uvarint length . zigzag (From - base).
func appendSpan(b []byte, s window.Span, base int64) []byte {
	if s.Empty() {
		return append(b, 0)
	}
	return binary.AppendVarint(binary.AppendUvarint(b, uint64(s.Seconds())), s.From-base)
}

func readSpan(r *binread.Reader, field string, base int64) window.Span {
	// A span may exceed the valid times by a bucket or a gap.
	length := int64(r.Number(field, 2*rows.MaxSeconds))
	if length == 0 {
		return window.Span{}
	}

	from := base + r.Varint(field)
	if from < 2*window.MinTime || from > 2*window.MaxTime {
		r.Fail("%s: out of range", field)
	}
	return window.Span{From: from, To: from + length}
}

func readNumber(r *binread.Reader, field string) uint32 {
	return uint32(r.Number(field, math.MaxUint32))
}

// maxNameBytes limits the text of a metric or its shadow.
const maxNameBytes = len(rows.ShadowMark) + window.MaxMetricBytes

// appendStrings appends: uvarint count . per string: uvarint length . bytes.
func appendStrings(b []byte, list []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = binread.AppendBytes(b, s)
	}
	return b
}

func readStrings(r *binread.Reader, field string) (list []string) {
	for n := r.Number(field, uint64(len(r.Rest))); n > 0 && r.Err == nil; n-- {
		list = append(list, string(r.Bytes(field, len(r.Rest))))
	}
	return list
}
