package load

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A load reads the rows of a file up to five times, and parsing is most of each pass. So the first pass keeps the valid
// rows in a temporary file. It is only a cache: without room for it, each pass parses the file again.

// cacheChunkBytes is the size at which a chunk ends. A larger one takes more memory, and a smaller one repeats its
// names more often.
const cacheChunkBytes = 256 << 10

// rowCache holds the rows of all files of a command, in chunks that can be decoded on their own.
type rowCache struct {
	file      *fileops.TempFile // nil before the first chunk
	sizeBytes int64
	isFull    bool // a write has failed
}

type cachedChunk struct {
	offset    int64
	sizeBytes int
	rowCount  int
}

// append stores a chunk, and reports whether there was room for it.
func (c *rowCache) append(data []byte) (offset int64, ok bool) {
	var err error
	if c.file == nil && !c.isFull {
		c.file, err = fileops.CreateTempFile("dmt-rows-*")
	}
	if err == nil && !c.isFull {
		_, err = c.file.WriteAt(data, c.sizeBytes)
	}
	if err != nil {
		c.isFull = true
		c.close() // other programs may need the room
	}

	offset = c.sizeBytes
	c.sizeBytes += int64(len(data))
	return offset, !c.isFull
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
	rowHasCount
	rowHasMetric
)

// cacheWriter encodes the rows of one file. A row is
//
//	flags . zigzag line . zigzag time        both as differences from the previous row of the chunk
//	zigzag value, or the 8 bytes of a float . [uvarint count] . node . [metric]
//
// A name is its uvarint position among the names of the chunk. The text follows its first use.
type cacheWriter struct {
	cache  *rowCache
	chunks []cachedChunk

	data           []byte
	rowCount       int
	line           int
	unix           int64
	positionByName map[string]int
}

func (w *cacheWriter) add(r *datafile.Row) {
	if w.cache.isFull {
		return
	}

	var flags byte
	n, isWhole := r.Value.Int64()
	if !isWhole {
		flags |= rowIsFloat
	}
	if r.Count > 0 {
		flags |= rowHasCount
	}
	if r.Metric != "" {
		flags |= rowHasMetric
	}
	w.data = append(w.data, flags)

	w.data = binary.AppendVarint(w.data, int64(r.Line-w.line))
	w.data = binary.AppendVarint(w.data, r.Unix-w.unix)
	w.line, w.unix = r.Line, r.Unix

	if isWhole {
		w.data = binary.AppendVarint(w.data, n)
	} else {
		w.data = binary.BigEndian.AppendUint64(w.data, math.Float64bits(r.Value.Float64()))
	}
	if r.Count > 0 {
		w.data = binary.AppendUvarint(w.data, r.Count)
	}

	w.appendName(r.Node)
	if r.Metric != "" {
		w.appendName(r.Metric)
	}

	w.rowCount++
	if len(w.data) >= cacheChunkBytes {
		w.endChunk()
	}
}

func (w *cacheWriter) appendName(name string) {
	if position, ok := w.positionByName[name]; ok {
		w.data = binary.AppendUvarint(w.data, uint64(position))
		return
	}

	if w.positionByName == nil {
		w.positionByName = make(map[string]int)
	}
	position := len(w.positionByName)
	w.positionByName[name] = position
	w.data = binread.AppendBytes(binary.AppendUvarint(w.data, uint64(position)), name)
}

func (w *cacheWriter) endChunk() {
	if offset, ok := w.cache.append(w.data); ok {
		w.chunks = append(w.chunks, cachedChunk{offset: offset, sizeBytes: len(w.data), rowCount: w.rowCount})
	}

	clear(w.positionByName)
	*w = cacheWriter{cache: w.cache, chunks: w.chunks, data: w.data[:0], positionByName: w.positionByName}
}

// finish returns the chunks of the file. They are valid unless the cache is full.
func (w *cacheWriter) finish() []cachedChunk {
	if w.rowCount > 0 {
		w.endChunk()
	}
	return w.chunks
}

// cacheReader returns the cached rows of a file.
type cacheReader struct {
	cache  *rowCache
	chunks []cachedChunk // the unread ones

	// The bar shows bytes of the file, which are spread evenly over its rows.
	bar         *cli.Bar
	bytesPerRow float64

	buffer []byte
	chunk  binread.Reader
	names  []string
	line   int
	unix   int64
}

func (c *cacheReader) Read() (r datafile.Row, _ error) {
	if len(c.chunk.Rest) == 0 {
		if err := c.readChunk(); err != nil {
			return r, err
		}
	}

	flags := c.chunk.Byte("flags")
	c.line += int(c.chunk.Varint("line"))
	c.unix += c.chunk.Varint("time")
	r.Line, r.Unix = c.line, c.unix

	var err error
	if flags&rowIsFloat != 0 {
		r.Value, err = sketch.Float(math.Float64frombits(c.chunk.Uint64("value")))
	} else {
		r.Value = sketch.Int(c.chunk.Varint("value"))
	}
	if flags&rowHasCount != 0 {
		r.Count = c.chunk.Uvarint("count")
	}

	r.Node = c.readName()
	if flags&rowHasMetric != 0 {
		r.Metric = c.readName()
	}

	if err != nil || c.chunk.Err != nil {
		return r, fmt.Errorf("decode the temporary copy of the rows: %w", errors.Join(err, c.chunk.Err))
	}
	return r, nil
}

func (c *cacheReader) readName() string {
	position := int(c.chunk.Number("name", uint64(len(c.names))))
	if position == len(c.names) {
		c.names = append(c.names, string(c.chunk.Bytes("name", len(c.chunk.Rest))))
	}
	return c.names[position]
}

func (c *cacheReader) readChunk() error {
	if len(c.chunks) == 0 {
		return io.EOF
	}
	next := c.chunks[0]
	c.chunks = c.chunks[1:]

	c.buffer = slices.Grow(c.buffer[:0], next.sizeBytes)[:next.sizeBytes]
	if _, err := c.cache.file.ReadAt(c.buffer, next.offset); err != nil {
		return fmt.Errorf("read the temporary copy of the rows: %w", err)
	}
	c.chunk = binread.Reader{Rest: c.buffer}
	c.names = c.names[:0]
	c.line, c.unix = 0, 0

	c.bar.Add(int(float64(next.rowCount) * c.bytesPerRow))
	return nil
}

func (c *cacheReader) Close() error { return nil }
