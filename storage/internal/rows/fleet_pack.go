package rows

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// PackingProgress records which fleet rows of a tier have moved from the recent table to the packed
// table. All rows before Start have moved. In the next ChunkBuckets buckets, the rows of the metric
// numbers below Metric have moved too. It is stored in the meta table, under the name of the packed
// table:
//
//	zigzag start . uvarint metric
type PackingProgress struct {
	Start  int64
	Metric uint32
}

var errMalformedFleetRow = errors.New("malformed fleet row")

func (f *Fleet) readPackingProgress(r *Reader) (PackingProgress, error) {
	key := []byte(f.packedRowsTable.name)
	meta := r.Tx.Bucket([]byte(TableMeta))
	if meta == nil {
		return PackingProgress{}, ErrNoTable
	}
	payload, err := VerifyChecksum(TableMeta, key, meta.Get(key))
	in := binread.Reader{Rest: payload, Err: err}
	p := PackingProgress{Start: in.Varint("start"), Metric: uint32(in.Number("metric", math.MaxUint32))}
	if err := in.Done(); err != nil {
		return PackingProgress{}, fmt.Errorf("read the progress of packing fleet rows: %w", err)
	}
	return p, nil
}

func (f *Fleet) setPackingProgress(p PackingProgress) {
	f.packingProgress, f.err = p, nil
	f.packedRowsTable.writer.Put(TableMeta, []byte(f.packedRowsTable.name), binary.AppendUvarint(binary.AppendVarint(nil, p.Start), uint64(p.Metric)))
}

// Pack moves fleet rows from the recent table to the packed table. It works in aligned spans of
// ChunkBuckets buckets, and packs every span that has ended by the time closed.
//
// An empty span may still receive rows, so Pack leaves it unpacked at first. It marks the span as
// packed once a later span is packed, or once the span has ended by the time abandoned.
//
// When the count of moved rows reaches limit, Pack finishes the current metric and stops. It
// reports whether all spans are done. It fails only on a read error, and the tables then stay
// consistent. Cursors must not be used across a call.
func (f *Fleet) Pack(abandoned, closed int64, limit int) (moved int, done bool, err error) {
	if f.err != nil {
		return 0, false, f.err
	}
	p, length := f.packingProgress, f.packedRowsTable.secondsPerKeyStart
	defer func() {
		if p != f.packingProgress {
			f.setPackingProgress(p)
		}
	}()
	// p.Metric > 0 means that a span is partly packed. Finish that span even if the clock went
	// back.
	for end := length.Floor(closed); p.Start < end || p.Metric > 0; {
		if p.Metric == 0 {
			first, err := f.recentRowsTable.First(Key{Start: p.Start}, end)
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
		n, finished, err := f.moveSpanToPackedTable(&p, limit-moved)
		moved += n
		if err != nil || !finished {
			return moved, false, err
		}
		p = PackingProgress{Start: p.Start + int64(length)}
		f.recentRowsTable.Drop(math.MinInt64, p.Start, math.MaxInt)
	}
	return moved, true, nil
}

// moveSpanToPackedTable packs the ChunkBuckets buckets that begin at p.Start. It moves their fleet
// rows one metric at a time, and records its progress in p.Metric.
func (f *Fleet) moveSpanToPackedTable(p *PackingProgress, limit int) (moved int, done bool, err error) {
	// Both arrays have one element per bucket. heads[i] is the next unread row of bucket i.
	// chunk[i] is that bucket's row of the metric being moved.
	var heads, chunk [ChunkBuckets]Record
	advance := func(i int, metric uint32) (err error) {
		start := p.Start + int64(i)*f.bucketSeconds
		heads[i], err = f.recentRowsTable.First(Key{Start: start, Metric: metric}, start+1)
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
		// read all of a metric's rows before writing any, so that corruption cannot leave them
		// partly packed
		for i := range heads {
			chunk[i].Value = nil
			if heads[i].Value != nil && heads[i].Metric == metric {
				chunk[i] = heads[i]
				if err := advance(i, metric+1); err != nil {
					return moved, false, err
				}
			}
		}
		for i := range chunk {
			if chunk[i].Value != nil {
				f.packedRowsTable.Put(Key{Start: p.Start, Metric: metric, Node: uint32(i)}, chunk[i].Value)
				moved++
			}
		}
		p.Metric = metric + 1
	}
}

// Check reads all fleet rows of the tier, and calls visit for each valid row. It calls the function
// damaged for each unreadable block, malformed row or misplaced row. It skips rows in the recent
// table that already have a packed copy. The tables must not be modified meanwhile.
func (f *Fleet) Check(visit func(metric uint32, row FleetRowAt) error, damaged func(table string, key []byte, err error) error) error {
	if f.err != nil {
		return damaged(f.packedRowsTable.name, nil, f.err)
	}
	for _, t := range []*fleetTable{&f.packedRowsTable, &f.recentRowsTable} {
		err := t.Check(func(r Record) error {
			start := r.Start + int64(r.Node)*f.bucketSeconds
			place, key := f.tableAndKeyOf(r.Metric, start)
			row, err := ParseFleetRow(r.Value)
			switch {
			case place != t && t == &f.recentRowsTable && start >= f.packingProgress.Start:
				return nil
			case place != t || key != r.Key:
				return damaged(t.name, r.Key.Append(nil), errors.New("fleet row is in the wrong table or under the wrong key"))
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
	f.setPackingProgress(PackingProgress{Start: f.packedRowsTable.secondsPerKeyStart.Floor(window.MinTime)})
}
