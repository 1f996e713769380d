package load

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A load reads the rows of a file several times. It keeps them, because parsing is slow and the file may change. Without room
// for them, each pass parses the file again, and checks that it gives the same chunks.

const (
	// cacheChunkBytes is the size at which a chunk ends. A pass over the end of a file reads a whole one.
	cacheChunkBytes = 256 << 10

	// cacheMemoryBytes is the size above which the chunks go to a temporary file. With less, small files need one too.
	cacheMemoryBytes = 1 << 20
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

	data      []byte // nil unless the chunk is in memory
	offset    int64  // in the file
	sizeBytes int
	sum       uint64
}

// store copies the data of a chunk.
func (c *rowCache) store(chunk *cachedChunk, data []byte) {
	if c.memoryBytes < cacheMemoryBytes {
		chunk.data = slices.Clone(data)
		c.memoryBytes += len(data)
		return
	}

	chunk.offset, chunk.sizeBytes = c.fileBytes, len(data)
	chunk.sum = xxhash.Sum64(data)
	if c.isFull {
		return
	}

	var err error
	if c.file == nil {
		c.file, err = fileops.CreateTempFile("dmt-rows-*")
	}
	if err == nil {
		_, err = c.file.WriteAt(data, c.fileBytes)
	}
	c.fileBytes += int64(len(data))

	if err != nil {
		c.isFull = true
		c.close() // other programs may need the room
	}
}

func (c *rowCache) close() {
	if c.file != nil {
		_ = c.file.Close() // its content is no longer needed
		c.file = nil
	}
}

// Flags of a cached row.
const (
	rowIsFloat = 1 << iota
	rowIsSketch

	flagBits = iota
)

// cachedRows holds the rows of one file. Line and time are differences from the previous row of the chunk. A row is
//
//	u64 line hash . then as varints: line << 2 | flags . time . node . metric . count . value
//
// The value is an integer, the bytes of a float in reverse order, or a width, a length and a sketch.
type cachedRows struct {
	cache  *rowCache
	chunks []cachedChunk
	parse  iter.Seq2[*row, error] // returns the rows again, for a full cache

	// These belong to the chunk that is being written.
	open cachedChunk
	rowEncoder
}

type rowEncoder struct {
	data     []byte
	previous row
}

func (c *rowEncoder) encode(r *row) {
	head := int64(r.line-c.previous.line) << flagBits
	value, isWhole := r.value.Int64()
	switch {
	case r.sketch != nil:
		head, value = head|rowIsSketch, r.width
	case !isWhole:
		head, value = head|rowIsFloat, int64(bits.ReverseBytes64(math.Float64bits(r.value.Float64())))
	}

	c.data = binary.LittleEndian.AppendUint64(c.data, r.lineHash)
	for _, n := range [...]int64{head, r.unix - c.previous.unix, int64(r.node), int64(r.metric), int64(r.count), value} {
		c.data = binary.AppendVarint(c.data, n)
	}
	if r.sketch != nil {
		c.data = binread.AppendBytes(c.data, r.sketch)
	}
	c.previous.line, c.previous.unix = r.line, r.unix
}

func (c *cachedRows) add(r *row) {
	c.encode(r)
	c.open.rowCount++
	if len(c.data) >= cacheChunkBytes {
		c.endChunk()
	}
}

func (c *cachedRows) endChunk() {
	c.cache.store(&c.open, c.data)
	c.chunks = append(c.chunks, c.open)

	c.open = cachedChunk{rowsBefore: c.open.rowsBefore + c.open.rowCount}
	c.rowEncoder = rowEncoder{data: c.data[:0]}
}

// finish must follow the last add.
func (c *cachedRows) finish() {
	c.endChunk()
	c.data = nil
}

// parseChunks returns a function that encodes a chunk from the file again. It must be called in the order of the chunks.
func (c *cachedRows) parseChunks(ctx context.Context) (encode func(cachedChunk) ([]byte, error), stop func()) {
	next, stop := iter.Pull2(c.parse)
	number := 0

	return func(chunk cachedChunk) ([]byte, error) {
		var again rowEncoder
		for ; number < chunk.rowsBefore+chunk.rowCount; number++ {
			r, err, ok := next()
			if err = cmp.Or(err, ctx.Err()); err != nil {
				return nil, err
			}
			if ok && number >= chunk.rowsBefore {
				again.encode(r)
			}
		}

		if xxhash.Sum64(again.data) != chunk.sum {
			return nil, errors.New("the file has changed during the load, and TMPDIR has no room for a copy: repeat the command with the file as it was")
		}
		return again.data, nil
	}, stop
}

// each visits the rows with a number above start and up to end, until visit fails. It reuses the row.
func (c *cachedRows) each(ctx context.Context, start, end int, visit func(*row) error) error {
	var buffer []byte
	read := func(chunk cachedChunk) ([]byte, error) {
		buffer = slices.Grow(buffer[:0], chunk.sizeBytes)[:chunk.sizeBytes]
		_, err := c.cache.file.ReadAt(buffer, chunk.offset)
		return buffer, err
	}
	if c.cache.isFull {
		var stop func()
		read, stop = c.parseChunks(ctx)
		defer stop()
	}

	for _, chunk := range c.chunks {
		if chunk.rowsBefore >= end || chunk.rowsBefore+chunk.rowCount <= start {
			continue
		}

		err := ctx.Err()
		if err == nil && chunk.data == nil {
			chunk.data, err = read(chunk)
		}
		if err != nil {
			return fmt.Errorf("read the rows again: %w", err)
		}

		data, r := chunk.data, row{number: chunk.rowsBefore}
		for r.number < min(end, chunk.rowsBefore+chunk.rowCount) {
			data, err = r.decodeNext(data)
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

var errDamagedCache = errors.New("decode the temporary copy of the rows: it is damaged")

// decodeNext replaces a row by the one that follows it, and returns the rest of the data. A binread.Reader would take a
// tenth of the time of a load.
func (r *row) decodeNext(data []byte) (_ []byte, err error) {
	if len(data) < 8 {
		return nil, errDamagedCache
	}
	r.lineHash, data = binary.LittleEndian.Uint64(data), data[8:]

	var numbers [6]int64
	for i := range numbers {
		n, size := binary.Uvarint(data)
		if size <= 0 {
			return nil, errDamagedCache
		}
		numbers[i], data = int64(n>>1)^-int64(n&1), data[size:]
	}

	head, value := numbers[0], numbers[5]
	r.number++
	r.line += int(head >> flagBits)
	r.unix += numbers[1]
	r.node, r.metric, r.count = int(numbers[2]), int(numbers[3]), uint64(numbers[4])

	switch {
	case head&rowIsSketch != 0:
		in := binread.Reader{Rest: data}
		r.width, r.sketch = value, in.Bytes("sketch", len(data))
		data, err = in.Rest, in.Err
	case head&rowIsFloat != 0:
		r.value, err = sketch.Float(math.Float64frombits(bits.ReverseBytes64(uint64(value))))
	default:
		r.value = sketch.Int(value)
	}

	if err != nil {
		return nil, errDamagedCache
	}
	return data, nil
}
