package client

import (
	"iter"
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// loadSketchWeight is the number of values as which an input sketch counts towards a chunk.
const loadSketchWeight = 20

// loadChunk holds the unsent input of a Load. Its sketches are built one at a time, when they are sent.
//
// A chunk is full at clienthook.LoadChunkValues. It still takes further values of the same bucket, up to Load.maxChunkValues, so
// that a file of many nodes has one sketch for each node and bucket. None of this may change: a resumed load would repeat or skip values.
type loadChunk struct {
	entries    []loadEntry // in the order of their first inputs
	indexByRow map[loadRowKey]int32

	// These have an element for each input.
	inputs   inputChain
	values   []sketch.Number
	isSketch []bool

	size      int   // a value counts as 1, and a sketch as loadSketchWeight
	lastStart int64 // of the bucket of the last input
}

type loadRowKey struct {
	metric, node string
	start, width int64
}

// loadEntry has the inputs of one series and bucket.
type loadEntry struct {
	loadRowKey
	count     uint64
	lastInput int32
	sketches  *sketch.Sketch // the merged ones, or nil
}

// inputChain links the inputs of each entry, from the last to the first.
type inputChain struct {
	firstPosition uint64 // in the input of the load
	previous      []int32
}

const noInput = -1

// appendPositions appends the positions of the inputs up to last, in ascending order.
func (c *inputChain) appendPositions(positions []uint64, last int32) []uint64 {
	before := len(positions)
	for i := last; i != noInput; i = c.previous[i] {
		positions = append(positions, c.firstPosition+uint64(i))
	}
	slices.Reverse(positions[before:])
	return positions
}

// findEntry returns the entry of a row, which it adds if it is new and valid.
func (c *loadChunk) findEntry(row loadRowKey) (*loadEntry, error) {
	if i, ok := c.indexByRow[row]; ok {
		return &c.entries[i], nil
	}

	m, err := window.ParseMetric(row.metric)
	if err == nil {
		err = window.CheckNode(row.node)
	}
	if err != nil {
		return nil, newRefusedError(err, "")
	}

	if c.indexByRow == nil {
		c.indexByRow = make(map[loadRowKey]int32)
	}
	c.indexByRow[row] = int32(len(c.entries))
	row.metric = string(m)
	c.entries = append(c.entries, loadEntry{loadRowKey: row, lastInput: noInput})
	return &c.entries[len(c.entries)-1], nil
}

func (c *loadChunk) addValue(e *loadEntry, v sketch.Number) {
	c.link(e, v, false)
	e.count++
	c.size++
}

func (c *loadChunk) addSketch(e *loadEntry, s *sketch.Sketch) {
	c.link(e, sketch.Number{}, true)
	e.count += s.Count()
	c.size += loadSketchWeight

	// Merge keeps the lower of two precisions, so it gets a shallow copy that has the highest.
	fine := *s
	fine.Refine(sketch.MaxPrecision)
	if e.sketches == nil {
		e.sketches = new(sketch.Sketch)
	}
	e.sketches.Merge(&fine)
}

func (c *loadChunk) link(e *loadEntry, v sketch.Number, isSketch bool) {
	c.inputs.previous = append(c.inputs.previous, e.lastInput)
	e.lastInput = int32(len(c.values))
	c.values = append(c.values, v)
	c.isSketch = append(c.isSketch, isSketch)
	c.lastStart = e.start
}

// batches encodes the entries. The batches lack the fields that identify them.
func (c *loadChunk) batches(precision int) iter.Seq[*loadBatch] {
	return func(yield func(*loadBatch) bool) {
		var scratch sketch.Sketch
		for rest := c.entries; len(rest) > 0; {
			b := c.encodeBatch(rest[:min(len(rest), maxBatchEntries)], precision, &scratch)
			rest = rest[len(b.valueCounts):]
			if !yield(b) {
				return
			}
		}
	}
}

// encodeBatch returns a batch with as many of the first entries as fit.
func (c *loadChunk) encodeBatch(entries []loadEntry, precision int, scratch *sketch.Sketch) *loadBatch {
	b := &loadBatch{inputs: c.inputs, done: make(chan struct{})}
	b.message = &dmtv1.Batch{Entries: make([]*dmtv1.Entry, 0, len(entries))}
	b.valueCounts = make([]uint64, 0, len(entries))
	b.lastInputs = make([]int32, 0, len(entries))
	messages := make([]dmtv1.Entry, len(entries))

	batchBytes := 0
	var encoded []byte
	for i := range entries {
		e := &entries[i]
		c.buildSketch(e, scratch)
		scratch.Coarsen(precision)
		encoded, _ = scratch.AppendBinary(encoded[:0]) // AppendBinary never fails

		batchBytes += len(encoded) + len(e.metric) + len(e.node) + 16
		if i > 0 && batchBytes > maxBatchBytes {
			break
		}

		messages[i] = dmtv1.Entry{Metric: e.metric, Node: e.node, Start: e.start, WidthS: uint32(e.width), Sketch: slices.Clone(encoded)}
		b.message.Entries = append(b.message.Entries, &messages[i])
		b.valueCounts = append(b.valueCounts, e.count)
		b.lastInputs = append(b.lastInputs, e.lastInput)
	}
	return b
}

// buildSketch makes s hold all values of an entry, at the highest precision.
func (c *loadChunk) buildSketch(e *loadEntry, s *sketch.Sketch) {
	s.Reset()
	s.Refine(sketch.MaxPrecision)
	if e.sketches != nil {
		s.Merge(e.sketches)
	}

	for i := e.lastInput; i != noInput; i = c.inputs.previous[i] {
		if c.isSketch[i] {
			continue
		}
		if n, isWhole := c.values[i].Int64(); isWhole {
			s.AddInt(n)
		} else {
			_ = s.Add(c.values[i].Float64()) // a Number is finite
		}
	}
}

// beginNext empties the chunk. The batches in flight still use its chain.
func (c *loadChunk) beginNext() {
	clear(c.indexByRow)
	clear(c.entries)
	*c = loadChunk{
		entries: c.entries[:0], indexByRow: c.indexByRow, values: c.values[:0], isSketch: c.isSketch[:0],
		inputs: inputChain{firstPosition: c.inputs.firstPosition + uint64(len(c.values))},
	}
}
