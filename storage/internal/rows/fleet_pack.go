package rows

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// Packed says which fleet rows of a tier are packed: all before Start, and in the span that
// begins there those of metrics below Metric. It is a sealed record of table meta, under the name
// of the packed table:
//
//	zigzag start . uvarint metric
type Packed struct {
	Start  int64
	Metric uint32
}

var errFleetRow = errors.New("malformed fleet row")

func (f *Fleet) readPacked(r *Reader) (Packed, error) {
	key := []byte(f.chunks.name)
	meta := r.Tx.Bucket([]byte(TableMeta))
	if meta == nil {
		return Packed{}, ErrNoTable
	}
	payload, err := Unseal(TableMeta, key, meta.Get(key))
	in := binread.Reader{Rest: payload, Err: err}
	p := Packed{Start: in.Varint("start"), Metric: uint32(in.Number("metric", math.MaxUint32))}
	if err := in.Done(); err != nil {
		return Packed{}, fmt.Errorf("its record in table meta: %w", err)
	}
	return p, nil
}

func (f *Fleet) setPacked(p Packed) {
	f.packed, f.err = p, nil
	f.chunks.writer.Put(TableMeta, []byte(f.chunks.name), binary.AppendUvarint(binary.AppendVarint(nil, p.Start), uint64(p.Metric)))
}

// Pack moves the rows of all spans that end by closed to their chunks. Spans without rows count as
// packed if they end by abandoned, or lie before others with rows.
//
// It stops after the metric with which it has moved limit rows, and reports whether it is done. An
// error is of reading the recent rows; the tables are consistent after it. Cursors must not be used
// across a call.
func (f *Fleet) Pack(abandoned, closed int64, limit int) (moved int, done bool, err error) {
	if f.err != nil {
		return 0, false, f.err
	}
	p, length := f.packed, f.chunks.length
	defer func() {
		if p != f.packed {
			f.setPacked(p)
		}
	}()
	// A span that was begun is finished even if the clock was put back.
	for end := length.Floor(closed); p.Start < end || p.Metric > 0; {
		if p.Metric == 0 {
			first, err := f.recent.First(Key{Start: p.Start}, end)
			if err != nil {
				return moved, false, err
			}
			if first.Value == nil {
				p.Start = max(p.Start, min(end, length.Floor(abandoned)))
				break
			}
			p.Start = length.Floor(first.Start)
		}
		if moved >= limit {
			return moved, false, nil
		}
		n, finished, err := f.packSpan(&p, limit-moved)
		if moved += n; err != nil || !finished {
			return moved, false, err
		}
		p = Packed{Start: p.Start + int64(length)}
		f.recent.Drop(math.MinInt64, p.Start, math.MaxInt)
	}
	return moved, true, nil
}

// packSpan moves rows of the span that p names, metric by metric, and advances p.Metric.
func (f *Fleet) packSpan(p *Packed, limit int) (moved int, done bool, err error) {
	var heads, chunk [ChunkBuckets]Record // by bucket: its next row, and that of the metric at hand
	advance := func(i int, metric uint32) (err error) {
		start := p.Start + int64(i)*f.width
		heads[i], err = f.recent.First(Key{Start: start, Metric: metric}, start+1)
		return err
	}
	for i := range heads {
		if err := advance(i, p.Metric); err != nil {
			return 0, false, err
		}
	}
	for {
		metric, some := uint32(math.MaxUint32), false
		for i := range heads {
			if heads[i].Value != nil {
				metric, some = min(metric, heads[i].Metric), true
			}
		}
		if !some || moved >= limit {
			return moved, !some, nil
		}
		for i := range heads { // all reading comes first, so that damage leaves no half chunk
			if chunk[i].Value = nil; heads[i].Value != nil && heads[i].Metric == metric {
				chunk[i] = heads[i]
				if err := advance(i, metric+1); err != nil {
					return moved, false, err
				}
			}
		}
		for i := range chunk {
			if chunk[i].Value != nil {
				f.chunks.Put(Key{Start: p.Start, Metric: metric, Node: uint32(i)}, chunk[i].Value)
				moved++
			}
		}
		p.Metric = metric + 1
	}
}

// Check is Table.Check for both tables. It leaves out recent rows that have been packed already,
// and reports a record that is no fleet row in its place as damaged.
func (f *Fleet) Check(visit func(metric uint32, row FleetRowAt) error, damaged func(table string, key []byte, err error) error) error {
	if f.err != nil {
		return damaged(f.chunks.name, nil, f.err)
	}
	for _, t := range []*fleetTable{&f.chunks, &f.recent} {
		err := t.Check(func(r Record) error {
			start := r.Start + int64(r.Node)*f.width
			place, key := f.locate(r.Metric, start)
			row, err := ParseFleetRow(r.Value)
			switch {
			case place != t && t == &f.recent && start >= f.packed.Start:
				return nil
			case place != t || key != r.Key:
				return damaged(t.name, r.Key.Append(nil), errors.New("a row in the wrong place"))
			case err != nil:
				return damaged(t.name, r.Key.Append(nil), err)
			}
			return visit(r.Metric, FleetRowAt{start, row})
		}, func(key []byte, err error) error { return damaged(t.name, key, err) })
		if err != nil {
			return err
		}
	}
	return nil
}

// CreateTier creates the empty tables of a tier.
func (w *Writer) CreateTier(width window.Width) {
	for _, name := range TierTables(width) {
		w.CreateBlocks(name)
	}
	f := w.Fleet(width)
	f.setPacked(Packed{Start: f.chunks.length.Floor(window.MinTime)})
}
