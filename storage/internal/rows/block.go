package rows

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/binread"
)

// Block is one value of a table that holds the records of single nodes: node rows or
// series. They are small and many: one by one each took 32 bytes of a page for its
// key, and a call of bbolt. So neighbours that differ in nothing but the node lie in
// one value:
//
//	0
//	+-----------------+----------------------------+-----------------+---------+-----
//	| uvarint records | per record: uvarint gap to | CRC-32C, u32 LE | value   | …
//	|                 | the node before, uvarint   |                 |         |
//	|                 | size of its value          |                 |         |
//	+-----------------+----------------------------+-----------------+---------+-----
//
// Its key is that of a record, with the greatest node that the block may hold: a
// record lies in the first block whose key is not before its own. That of the last
// block of a bucket or metric is lastNode. A gap is how many nodes lie between two
// records; the first is counted from node 0.
//
// The checksum covers table, key and all before it; values carry their own.
type Block struct {
	key     []byte // in the memory of the file
	records []nodeRecord
}

// nodeRecord is one of a block.
type nodeRecord struct {
	node  uint32
	value []byte
}

const (
	// blockSize is about how many bytes of records a block holds. More means fewer
	// keys, but also more that is rewritten for a late value, and more that is left
	// free at the end of a page.
	blockSize = 1 << 10

	lastNode = math.MaxUint32
	nodeSize = 4 // of the number in which all keys of records end
)

// InBlocks reports whether a table holds blocks.
func InBlocks(table string) bool {
	return table == TableSeries || strings.HasPrefix(table, PrefixNodes)
}

func nodeOf(key []byte) uint32 { return binary.BigEndian.Uint32(key[len(key)-nodeSize:]) }

// withNode sets dst to a key with another node.
func withNode(dst, key []byte, node uint32) []byte {
	return binary.BigEndian.AppendUint32(append(dst[:0], key[:len(key)-nodeSize]...), node)
}

// Neighbours reports whether two keys differ in nothing but the node.
func Neighbours(a, b []byte) bool {
	return len(a) == len(b) && bytes.Equal(a[:len(a)-nodeSize], b[:len(b)-nodeSize])
}

// appendBlock appends the block of some records, which ascend, under a key.
func appendBlock(b []byte, table string, key []byte, records []nodeRecord) []byte {
	at := len(b)
	b = binary.AppendUvarint(b, uint64(len(records)))
	next := uint32(0)
	for _, r := range records {
		b = binary.AppendUvarint(b, uint64(r.node-next))
		b = binary.AppendUvarint(b, uint64(len(r.value)))
		next = r.node + 1
	}
	b = binary.LittleEndian.AppendUint32(b, checksum(table, key, b[at:]))
	for _, r := range records {
		b = append(b, r.value...)
	}
	return b
}

var errBlock = errors.New("a block that does not hold what it says")

// Parse reads a block, but for the checksums of its values.
func (b *Block) Parse(table string, key, value []byte) error {
	b.key, b.records = key, b.records[:0]
	if len(key) < nodeSize {
		return fmt.Errorf("a key of %d bytes", len(key))
	}
	r := binread.Reader{Rest: value}
	n := r.Number("records", uint64(len(value)))
	next, total := uint64(0), uint64(0)
	for range n {
		next += r.Number("gap", math.MaxUint32)
		size := r.Number("size", uint64(len(value)))
		if r.Err != nil {
			break
		}
		b.records = append(b.records, nodeRecord{uint32(next), value[:size]}) // the right part of it follows
		next, total = next+1, total+size
	}
	front := value[:len(value)-len(r.Rest)]
	sum := r.Next("checksum", sealSize)
	switch {
	case r.Err != nil:
		return r.Err
	case binary.LittleEndian.Uint32(sum) != checksum(table, key, front):
		return errChecksum
	case n == 0 || next > uint64(nodeOf(key))+1 || total != uint64(len(r.Rest)):
		return errBlock
	}
	for i := range b.records {
		v := &b.records[i].value
		*v = r.Next("value", len(*v))
	}
	return nil
}

// Each calls fn for every record. The keys are valid until it returns.
func (b *Block) Each(fn func(key, value []byte) error) error {
	var key []byte
	for _, r := range b.records {
		key = withNode(key, b.key, r.node)
		if err := fn(key, r.value); err != nil {
			return err
		}
	}
	return nil
}

// find returns where the record of a node is among some that ascend, or would be.
func find(records []nodeRecord, node uint32) (at int, ok bool) {
	return slices.BinarySearchFunc(records, node, func(r nodeRecord, n uint32) int { return cmp.Compare(r.node, n) })
}

// Cursor goes through the records of a table of blocks. It ends at a damaged
// block, of which Err tells.
type Cursor struct {
	table  string
	blocks *bbolt.Cursor
	block  Block // at hand
	at     int   // the record at hand
	key    []byte
	Err    error
}

// NewCursor returns a cursor that is at no record yet.
func NewCursor(table string, t *bbolt.Bucket) *Cursor {
	return &Cursor{table: table, blocks: t.Cursor()}
}

// Seek goes to the record of a key, or else to the next. The key that it returns
// is valid until the next call.
func (c *Cursor) Seek(key []byte) (found, value []byte) {
	if !c.holds(key) && !c.load(c.find(key)) {
		return nil, nil
	}
	c.at = 0
	if Neighbours(c.block.key, key) {
		c.at, _ = find(c.block.records, nodeOf(key))
	}
	return c.record()
}

// holds reports whether a key lies between the records of the block at hand.
func (c *Cursor) holds(key []byte) bool {
	r, node := c.block.records, nodeOf(key)
	return len(r) > 0 && Neighbours(c.block.key, key) && r[0].node <= node && node <= r[len(r)-1].node
}

// find finds the block that a key belongs into. Often it is the next one.
func (c *Cursor) find(key []byte) (found, value []byte) {
	if r := c.block.records; len(r) > 0 && Neighbours(c.block.key, key) && r[len(r)-1].node < nodeOf(key) {
		if found, value = c.blocks.Next(); found != nil && bytes.Compare(key, found) <= 0 {
			return found, value
		}
	}
	return c.blocks.Seek(key)
}

// Next goes to the next record.
func (c *Cursor) Next() (key, value []byte) {
	c.at++
	return c.record()
}

// Get returns the value of a key, nil where it has none.
func (c *Cursor) Get(key []byte) []byte {
	found, value := c.Seek(key)
	if !bytes.Equal(found, key) {
		return nil
	}
	return value
}

// Missing says why a record is not there that has to be.
func (c *Cursor) Missing() error { return cmp.Or(c.Err, ErrMissing) }

// load takes the block that blocks is at.
func (c *Cursor) load(key, value []byte) bool {
	c.at, c.block.records = 0, c.block.records[:0]
	if key == nil || c.Err != nil {
		return false
	}
	if c.Err = c.block.Parse(c.table, key, value); c.Err != nil {
		c.block.records = c.block.records[:0]
	}
	return c.Err == nil
}

// record returns the record at hand, which may be in the next block.
func (c *Cursor) record() (key, value []byte) {
	for c.at >= len(c.block.records) {
		if !c.load(c.blocks.Next()) {
			return nil, nil
		}
	}
	r := c.block.records[c.at]
	c.key = withNode(c.key, c.block.key, r.node)
	return c.key, r.value
}
