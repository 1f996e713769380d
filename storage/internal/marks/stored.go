package marks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// Changes holds the marks that were set since a flush began. The zero value is empty.
type Changes struct {
	marks       map[Key]change
	edges       map[edgesID][]byte // new shared lists; nil for a removed one
	updateCount int
	sizeBytes   int64
}

type change struct {
	value     []byte // nil for a deleted mark
	edges     []byte // the shared part of value, or nil
	changedMs int64
}

// changeOverheadBytes is the approximate memory use of a change without its value.
const changeOverheadBytes = 96

func (c *Changes) add(key Key, value []byte, clockMs int64, edges []byte) {
	if c.marks == nil {
		c.marks = make(map[Key]change)
	}
	old, exists := c.marks[key]
	c.sizeBytes += int64(len(value) - len(old.value))
	if !exists {
		c.sizeBytes += changeOverheadBytes
	}
	c.marks[key] = change{append([]byte(nil), value...), edges, clockMs}
	c.updateCount++
}

func (c *Changes) setEdges(id edgesID, encoded []byte) {
	if c.edges == nil {
		c.edges = make(map[edgesID][]byte)
	}
	c.edges[id] = encoded
	c.sizeBytes += int64(len(encoded))
}

// Len returns the number of changed marks.
func (c *Changes) Len() int { return len(c.marks) }

// UpdateCount returns how often a mark was set.
func (c *Changes) UpdateCount() int { return c.updateCount }

// SizeBytes estimates the memory use.
func (c *Changes) SizeBytes() int64 { return c.sizeBytes }

// Has reports whether a mark was set or deleted.
func (c *Changes) Has(key Key) bool {
	_, ok := c.marks[key]
	return ok
}

// Value returns the new value of a mark, or nil if the mark is unchanged or deleted.
func (c *Changes) Value(key Key) []byte { return slices.Clip(c.marks[key].value) }

// Write stores the changes, after which the file has markCount marks. It calls onRow before each row.
func (c *Changes) Write(w *rows.Writer, markCount uint32, onRow func(i int)) {
	tables := TablesOf(w.Tx)
	for i, key := range slices.SortedFunc(maps.Keys(c.marks), func(a, b Key) int { return bytes.Compare(a[:], b[:]) }) {
		onRow(i)
		if m := c.marks[key]; m.value != nil {
			w.Put(tables.Of(key), key[:], m.encode())
		} else {
			w.Delete(tables.Of(key), key[:])
		}
	}
	for _, id := range slices.Sorted(maps.Keys(c.edges)) {
		if encoded := c.edges[id]; encoded != nil {
			w.Put(rows.TableMarks, id.key(), slices.Clip(encoded))
		} else {
			w.Delete(rows.TableMarks, id.key())
		}
	}
	// drop the empty table, so that releases without marks can read the file
	if len(c.marks) > 0 && markCount == 0 && !tables.hasLayoutsApart && w.Err == nil {
		w.Err = w.Tx.DeleteBucket([]byte(rows.TableMarks))
	}
}

// Write stores the watermark in a file that has no Table in memory.
func (w Watermark) Write(to *rows.Writer) {
	Stored{w.encode(), w.LastChangeMs}.Write(to, evictionWatermarkKey)
}

// sharedRowPrefix is a varint that is not minimal, and so begins no other row.
const sharedRowPrefix = "\x80\x00"

// encode returns the payload of a mark's row. The clock is that of the last change, in zigzag
// milliseconds. The second form omits a list of edges from the value, at an offset that is a uvarint.
// The list is the payload of the row whose key is the ID.
//
//	+-------+-------+      +-----------+----------+--------+-------+-------------------+
//	| clock | value |      | 0x80 0x00 | ID, 4 BE | offset | clock | rest of the value |
//	+-------+-------+      +-----------+----------+--------+-------+-------------------+
func (c change) encode() []byte {
	b, offset := make([]byte, 0, 24+len(c.value)-len(c.edges)), bytes.Index(c.value, c.edges)
	if c.edges != nil {
		b = binary.BigEndian.AppendUint32(append(b, sharedRowPrefix...), markChecksum(c.edges))
		b = binary.AppendUvarint(b, uint64(offset))
	}
	b = append(binary.AppendVarint(b, c.changedMs), c.value[:offset]...)
	return append(b, c.value[offset+len(c.edges):]...)
}

// parseRow decodes the row of a mark, and copies its value. edgesOf returns a shared list, or nil.
func parseRow(table string, key, row []byte, edgesOf func(edgesID) []byte) (c change, err error) {
	payload, err := rows.VerifyChecksum(table, key, row)
	if err != nil {
		return c, err
	}
	if len(key) != len(Key{}) {
		return c, fmt.Errorf("key has an invalid length of %d bytes", len(key))
	}
	r, offset := binread.Reader{Rest: payload}, 0
	if rest, ok := bytes.CutPrefix(payload, []byte(sharedRowPrefix)); ok && len(rest) >= edgesKeySize {
		id := binary.BigEndian.Uint32(rest)
		if c.edges = edgesOf(edgesID(id)); id == 0 || markChecksum(c.edges) != id {
			return c, fmt.Errorf("bucket edges %08x: %w", id, rows.ErrMissing)
		}
		r.Rest = rest[edgesKeySize:]
		offset = int(r.Number("offset", MaxValueBytes))
	}
	c.changedMs = r.Varint("changed")
	start := r.Next("value", offset)
	if c.value = slices.Concat(start, c.edges, r.Rest); r.Err == nil && (len(c.value) == 0 || len(c.value) > MaxValueBytes) {
		r.Fail("mark has an invalid length of %d bytes", len(c.value))
	}
	return c, r.Err
}

// readEdges returns the valid shared lists among the rows of the table.
func readEdges(table iter.Seq2[[]byte, []byte]) func(edgesID) []byte {
	lists := make(map[edgesID][]byte)
	for key, row := range table {
		if len(key) != edgesKeySize {
			continue
		}
		if encoded, err := rows.VerifyChecksum(rows.TableMarks, key, row); err == nil {
			lists[edgesID(binary.BigEndian.Uint32(key))] = bytes.Clone(encoded)
		}
	}
	return func(id edgesID) []byte { return lists[id] }
}

// Remains describes the readable marks of a damaged file.
type Remains struct {
	Count   uint32
	Layouts map[Key][]byte // the layout records, as payloads that need no other row

	edgesOf func(edgesID) []byte
}

// Add reads the rows of a table. The tables must come in the order of Tables.All.
func (r *Remains) Add(name string, table iter.Seq2[[]byte, []byte]) {
	if name == rows.TableMarks {
		r.edgesOf = readEdges(table)
		r.Layouts = make(map[Key][]byte)
	}

	for key, row := range table {
		if m, err := parseRow(name, key, row, r.edgesOf); err == nil {
			r.Count++
			if layout.IsKey(Key(key)) {
				r.Layouts[Key(key)] = change{value: m.value, changedMs: m.changedMs}.encode()
			}
		}
	}
}

// DamagedFunc builds the error for a corrupt record.
type DamagedFunc func(table, key string, err error) error

// Load loads the marks of a file, and checks that there are n of them.
func Load(tx *bbolt.Tx, n uint32, damaged DamagedFunc) (*Table, error) {
	list := NewTable()
	err := eachMark(tx, n, damaged, func(key Key, m change) {
		id := edgesID(markChecksum(m.edges))
		if id != 0 {
			list.edges[id] = edgeList{m.edges, list.edges[id].markCount + 1}
		}
		list.set(key, m.value, m.changedMs, id)
	})
	if err != nil {
		return nil, err
	}
	return list, nil
}

// Check returns the error of Load without building a Table.
func Check(tx *bbolt.Tx, n uint32, damaged DamagedFunc) error {
	return eachMark(tx, n, damaged, func(Key, change) {})
}

func eachMark(tx *bbolt.Tx, n uint32, damaged DamagedFunc, fn func(Key, change)) error {
	tables := TablesOf(tx)
	edgesOf := readEdges(rows.All(tx.Bucket([]byte(rows.TableMarks))))

	var count uint32
	for _, table := range tables.All() {
		var previous []byte
		for key, row := range rows.All(tx.Bucket([]byte(table))) {
			if table == rows.TableMarks && len(key) == edgesKeySize && edgesOf(edgesID(binary.BigEndian.Uint32(key))) != nil {
				continue
			}

			m, err := parseRow(table, key, row, edgesOf)
			switch {
			case err != nil:
			case bytes.Compare(key, previous) <= 0:
				err = rows.ErrOrder
			case tables.Of(Key(key)) != table:
				err = errors.New("record is in the wrong table")
			}
			if err != nil {
				return damaged(table, "key "+rows.KeyText(key), err)
			}

			fn(Key(key), m)
			count++
			previous = key
		}
	}

	if count != n {
		return damaged(rows.TableMarks, "all", fmt.Errorf("file has %d records, want %d", count, n))
	}
	return nil
}

// Version identifies one value of a mark.
type Version struct {
	checksum uint32
	edges    []byte
}

// Read asks for the stored value of a mark.
type Read struct {
	Key     Key
	Version Version // from Table.Find
	Into    *[]byte
}

// ReadValues reads values from the file. A value with another checksum counts as corrupt, although a
// later flush may have replaced it.
func ReadValues(tx *bbolt.Tx, reads []Read, damaged DamagedFunc) error {
	tables := TablesOf(tx)
	cursors := make(map[string]*bbolt.Cursor, 2)
	for i := range reads {
		m := &reads[i]
		name := tables.Of(m.Key)
		cursor := cursors[name]
		if cursor == nil {
			table := tx.Bucket([]byte(name))
			if table == nil {
				return damaged(name, "all", rows.ErrNoTable)
			}
			cursor = table.Cursor()
			cursors[name] = cursor
		}

		key, row := cursor.Seek(m.Key[:])
		if !bytes.Equal(key, m.Key[:]) {
			row = nil
		}
		stored, err := parseRow(name, m.Key[:], row, func(edgesID) []byte { return m.Version.edges })
		if err == nil && markChecksum(stored.value) != m.Version.checksum {
			err = errors.New("stored value differs from the value that was written")
		}
		if err != nil {
			return damaged(name, "key "+rows.KeyText(m.Key[:]), err)
		}
		*m.Into = stored.value
	}
	return nil
}

// Stored is a mark as the file holds it. Its value is nil if the mark does not exist.
type Stored struct {
	Value     []byte
	ChangedMs int64
}

// Write stores the mark in a file that has no Table in memory.
func (s Stored) Write(to *rows.Writer, key Key) {
	to.Put(TablesOf(to.Tx).Of(key), key[:], change{value: s.Value, changedMs: s.ChangedMs}.encode())
}

// ReadStored reads a mark from the file without the help of a Table.
func ReadStored(tx *bbolt.Tx, key Key, damaged DamagedFunc) (Stored, error) {
	get := func(table string, key []byte) []byte {
		if t := tx.Bucket([]byte(table)); t != nil {
			return t.Get(key)
		}
		return nil
	}

	table := TablesOf(tx).Of(key)
	row := get(table, key[:])
	if row == nil {
		return Stored{}, nil
	}

	m, err := parseRow(table, key[:], row, func(id edgesID) []byte {
		// A corrupt list is nil, which parseRow reports.
		encoded, _ := rows.VerifyChecksum(rows.TableMarks, id.key(), get(rows.TableMarks, id.key()))
		return encoded
	})
	if err != nil {
		return Stored{}, damaged(table, "key "+rows.KeyText(key[:]), err)
	}
	return Stored{m.value, m.changedMs}, nil
}
