package marks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// Changes holds the marks that were set since a flush began. The zero value is empty.
type Changes struct {
	rows        map[Key][]byte // payloads of the changed marks; nil for a deleted mark
	updateCount int
	sizeBytes   int64
}

// changeOverheadBytes is the approximate memory use of a change without its value.
const changeOverheadBytes = 64

func (c *Changes) add(key Key, value []byte, clockMs int64) {
	if c.rows == nil {
		c.rows = make(map[Key][]byte)
	}
	var row []byte
	if len(value) > 0 {
		row = appendMark(make([]byte, 0, binary.MaxVarintLen64+len(value)), clockMs, value)
	}
	c.rows[key] = row
	c.updateCount++
	c.sizeBytes += int64(len(value)) + changeOverheadBytes
}

// Len returns the number of changed marks.
func (c *Changes) Len() int { return len(c.rows) }

// UpdateCount returns how often a mark was set.
func (c *Changes) UpdateCount() int { return c.updateCount }

// SizeBytes estimates the memory use.
func (c *Changes) SizeBytes() int64 { return c.sizeBytes }

// Value returns the new value of a mark, or nil if the mark is unchanged or deleted.
func (c *Changes) Value(key Key) []byte {
	row := c.rows[key]
	_, n := binary.Varint(row)
	return slices.Clip(row[n:])
}

// Write stores the changes, after which the file has markCount marks. It calls onRow before each row.
func (c *Changes) Write(w *rows.Writer, markCount uint32, onRow func(i int)) {
	for i, key := range slices.SortedFunc(maps.Keys(c.rows), func(a, b Key) int { return bytes.Compare(a[:], b[:]) }) {
		onRow(i)
		if row := c.rows[key]; row != nil {
			w.Put(rows.TableMarks, key[:], row)
		} else {
			w.Delete(rows.TableMarks, key[:])
		}
	}
	// drop the empty table, so that releases without marks can read the file
	if len(c.rows) > 0 && markCount == 0 && w.Err == nil {
		w.Err = w.Tx.DeleteBucket([]byte(rows.TableMarks))
	}
}

// Write stores the watermark in a file that has no Table in memory.
func (w Watermark) Write(to *rows.Writer) {
	to.Put(rows.TableMarks, evictionWatermarkKey[:], appendMark(nil, w.LastChangeMs, w.encode()))
}

// appendMark appends the payload of a row:
//
//	zigzag log clock of the last change (ms) . value
func appendMark(b []byte, changedMs int64, value []byte) []byte {
	return append(binary.AppendVarint(b, changedMs), value...)
}

func parseMark(b []byte) (changedMs int64, value []byte, err error) {
	r := binread.Reader{Rest: b}
	changedMs = r.Varint("changed")
	if r.Err == nil && (len(r.Rest) == 0 || len(r.Rest) > MaxValueBytes) {
		r.Fail("mark has an invalid length of %d bytes", len(r.Rest))
	}
	return changedMs, r.Rest, r.Err
}

// Load loads the marks of a file, and checks that there are n of them. damaged builds the error for
// a corrupt record.
func Load(tx *bbolt.Tx, n uint32, damaged func(key string, err error) error) (*Table, error) {
	list := NewTable()
	if t := tx.Bucket([]byte(rows.TableMarks)); t != nil {
		if err := t.ForEach(func(key, value []byte) error {
			payload, err := rows.VerifyChecksum(rows.TableMarks, key, value)
			if err == nil && len(key) != len(Key{}) {
				err = fmt.Errorf("key has an invalid length of %d bytes", len(key))
			}
			var changedMs int64
			if err == nil {
				changedMs, payload, err = parseMark(payload)
			}
			if err != nil {
				return damaged("key "+rows.KeyText(key), err)
			}
			list.set(Key(key), payload, changedMs)
			return nil
		}); err != nil {
			return nil, err
		}
	}
	if list.Len() != int(n) {
		return nil, damaged("all", fmt.Errorf("table has %d records, want %d", list.Len(), n))
	}
	return list, nil
}

// Read asks for the stored value of a mark.
type Read struct {
	Key      Key
	Checksum uint32 // from Table.Find
	Into     *[]byte
}

// ReadValues reads values from the file. A value with another checksum counts as corrupt, although a
// later flush may have replaced it.
func ReadValues(tx *bbolt.Tx, reads []Read, damaged func(key string, err error) error) error {
	table := tx.Bucket([]byte(rows.TableMarks))
	if table == nil {
		return damaged("all", rows.ErrNoTable)
	}
	cursor := table.Cursor()
	for i := range reads {
		m := &reads[i]
		key, row := cursor.Seek(m.Key[:])
		if !bytes.Equal(key, m.Key[:]) {
			row = nil
		}
		value, err := rows.VerifyChecksum(rows.TableMarks, m.Key[:], row)
		if err == nil {
			_, value, err = parseMark(value)
		}
		if err == nil && markChecksum(value) != m.Checksum {
			err = errors.New("stored value differs from the value that was written")
		}
		if err != nil {
			return damaged("key "+rows.KeyText(m.Key[:]), err)
		}
		*m.Into = bytes.Clone(value)
	}
	return nil
}
