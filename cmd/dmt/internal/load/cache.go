package load

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A load reads the rows of a file several times. It parses them only once, because that is slow and the file may change.

const (
	// cacheChunkBytes is the size at which a chunk ends. A pass over the end of a file reads a whole one.
	cacheChunkBytes = 256 << 10

	// cacheMemoryBytes is the size above which the chunks go to a temporary file. Without room there, they stay in memory.
	cacheMemoryBytes = 8 << 20
)

// rowCache holds the rows of all files of a command, in chunks that can be decoded on their own.
type rowCache struct {
	file      *fileops.TempFile // nil before the first use
	fileBytes int64
	isFull    bool // a write has failed

	memoryBytes int
}

type cachedChunk struct {
	rowsBefore, rowCount int

	data      []byte // nil if the chunk is in the file
	offset    int64
	sizeBytes int
}

// store copies the data of a chunk.
func (c *rowCache) store(chunk *cachedChunk, data []byte) {
	if c.memoryBytes >= cacheMemoryBytes && !c.isFull {
		var err error
		if c.file == nil {
			c.file, err = fileops.CreateTempFile("dmt-rows-*")
		}
		if err == nil {
			_, err = c.file.WriteAt(data, c.fileBytes)
		}

		c.isFull = err != nil
		if !c.isFull {
			chunk.offset, chunk.sizeBytes = c.fileBytes, len(data)
			c.fileBytes += int64(len(data))
			return
		}
	}

	chunk.data = slices.Clone(data)
	c.memoryBytes += len(data)
}

func (c *rowCache) close() {
	if c.file != nil {
		_ = c.file.Close() // its content is no longer needed
	}
}

// Flags of a cached row.
const (
	rowIsFloat = 1 << iota
	rowHasCount
	rowIsSketch
)

// cachedRows holds the rows of one file. A row is
//
//	flags . zigzag line . zigzag time          both as differences from the previous row of the chunk
//	uvarint node . uvarint metric . u64 line hash . [uvarint count]
//	zigzag value, or the 8 bytes of a float, or uvarint width . uvarint length . sketch
type cachedRows struct {
	cache  *rowCache
	chunks []cachedChunk

	// These belong to the chunk that is being written.
	open     cachedChunk
	data     []byte
	previous row
}

func (c *cachedRows) add(r *row) {
	var flags byte
	n, isWhole := r.value.Int64()
	switch {
	case r.sketch != nil:
		flags = rowIsSketch
	case !isWhole:
		flags = rowIsFloat
	}
	if r.count != 1 {
		flags |= rowHasCount
	}

	b := append(c.data, flags)
	b = binary.AppendVarint(b, int64(r.line-c.previous.line))
	b = binary.AppendVarint(b, r.unix-c.previous.unix)
	c.previous.line, c.previous.unix = r.line, r.unix

	b = binary.AppendUvarint(b, uint64(r.node))
	b = binary.AppendUvarint(b, uint64(r.metric))
	b = binary.BigEndian.AppendUint64(b, r.lineHash)
	if r.count != 1 {
		b = binary.AppendUvarint(b, r.count)
	}

	switch {
	case r.sketch != nil:
		c.data = binread.AppendBytes(binary.AppendUvarint(b, uint64(r.width)), r.sketch)
	case isWhole:
		c.data = binary.AppendVarint(b, n)
	default:
		c.data = binary.BigEndian.AppendUint64(b, math.Float64bits(r.value.Float64()))
	}

	c.open.rowCount++
	if len(c.data) >= cacheChunkBytes {
		c.endChunk()
	}
}

func (c *cachedRows) endChunk() {
	c.cache.store(&c.open, c.data)
	c.chunks = append(c.chunks, c.open)

	c.open = cachedChunk{rowsBefore: c.open.rowsBefore + c.open.rowCount}
	c.data = c.data[:0]
	c.previous = row{}
}

// finish must follow the last add.
func (c *cachedRows) finish() {
	c.endChunk()
	c.data = nil
}

// each visits the rows with a number above start and up to end, until visit fails. It reuses the row.
func (c *cachedRows) each(ctx context.Context, start, end int, visit func(*row) error) error {
	var buffer []byte
	for _, chunk := range c.chunks {
		if chunk.rowsBefore >= end || chunk.rowsBefore+chunk.rowCount <= start {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		if chunk.data == nil {
			buffer = slices.Grow(buffer[:0], chunk.sizeBytes)[:chunk.sizeBytes]
			if _, err := c.cache.file.ReadAt(buffer, chunk.offset); err != nil {
				return fmt.Errorf("read the temporary copy of the rows: %w", err)
			}
			chunk.data = buffer
		}

		in, r := binread.Reader{Rest: chunk.data}, row{number: chunk.rowsBefore}
		for r.number < min(end, chunk.rowsBefore+chunk.rowCount) {
			err := r.decodeNext(&in)
			if err == nil && r.number > start {
				err = visit(&r)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// decodeNext replaces a row by the one that follows it.
func (r *row) decodeNext(in *binread.Reader) (err error) {
	flags := in.Byte("flags")
	r.number++
	r.line += int(in.Varint("line"))
	r.unix += in.Varint("time")

	r.node = int(in.Uvarint("node"))
	r.metric = int(in.Uvarint("metric"))
	r.lineHash = in.Uint64("hash")
	r.count = 1
	if flags&rowHasCount != 0 {
		r.count = in.Uvarint("count")
	}

	switch {
	case flags&rowIsSketch != 0:
		r.width = int64(in.Uvarint("width"))
		r.sketch = in.Bytes("sketch", len(in.Rest))
	case flags&rowIsFloat != 0:
		r.value, err = sketch.Float(math.Float64frombits(in.Uint64("value")))
	default:
		r.value = sketch.Int(in.Varint("value"))
	}

	if err != nil || in.Err != nil {
		return fmt.Errorf("decode the temporary copy of the rows: %w", errors.Join(err, in.Err))
	}
	return nil
}
