package storage

import (
	"encoding/binary"
	"errors"
	"os"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/layout1"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// toLayout1 rewrites a closed file in layout 1, so that any test state can be migrated. Files
// written by the actual releases are in client/testdata/released.
func toLayout1(t failer, path string) {
	t.Helper()
	from, err := boltfile.Open(path, os.OpenFile)
	if err != nil {
		t.Fatal(err)
	}
	var size int64
	into, err := boltfile.Rewrite(path, path+".old", os.OpenFile, func(into *boltfile.File) error {
		return from.View(func(tx *bbolt.Tx) error {
			return into.Update(func(old *bbolt.Tx) error { return writeLayout1(tx, newRowWriter(old)) })
		})
	})
	if err == nil {
		size, _ = into.SizeAndFree()
		err = errors.Join(into.Close(), os.Truncate(path, size))
	}
	if err := errors.Join(err, from.Close()); err != nil {
		t.Fatal(err)
	}
}

func writeLayout1(tx *bbolt.Tx, w *rows.Writer) error {
	var l loadedFile
	if err := l.read(tx); err != nil {
		return err
	}
	err := tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		table := string(name)
		if rows.InBlocks(table) || table == rows.TableProducers {
			return nil
		}
		w.Table(table)
		return t.ForEach(func(key, value []byte) error { w.PutSealed(table, key, value); return nil })
	})
	format := []byte{FormatVersion}
	if l.cluster.Format > 0 {
		format = append(format, byte(l.cluster.Format))
	}
	w.Put(rows.TableMeta, []byte(metaKeyFormat), format)
	w.Put(rows.TableProducers, layout1.ProducersKey, l.storedProducers.CloneTable().Append(nil, l.state.expiryClockMs))
	w.Table(rows.TableSeries)
	in := &rows.Reader{Tx: tx}
	err = errors.Join(err, writeOldBlocks(in, w, rows.TableSeries, func(r rows.Record) (key, value []byte, err error) {
		key = rows.NumberKey(rows.NumberKey(nil, uint32(r.Start)), r.Node)
		return key, rows.AppendChecksum(rows.TableSeries, key, slices.Clone(r.Value)), nil
	}))
	for _, t := range l.cluster.Tiers {
		w.Delete(rows.TableMeta, []byte(rows.FleetTable(t.Width)))
		err = errors.Join(err, writeOldFleet(in, w, t.Width), writeOldBlocks(in, w, rows.NodeTable(t.Width), func(r rows.Record) (key, value []byte, err error) {
			value, err = sketch.AppendExpanded(nil, r.Value)
			return r.Append(nil), value, err
		}))
	}
	return errors.Join(err, w.Err)
}

// writeOldBlocks writes blocks of up to three records.
func writeOldBlocks(in *rows.Reader, w *rows.Writer, table string, encode func(rows.Record) (key, value []byte, err error)) error {
	var records []rows.Record
	err := in.Blocks(table).Check(func(r rows.Record) error { records = append(records, r); return nil }, func(_ []byte, err error) error { return err })
	for len(records) > 0 {
		var key, list, values []byte
		n, next := 0, uint32(0)
		for ; n < min(3, len(records)) && records[n].Start == records[0].Start && records[n].Metric == records[0].Metric; n++ {
			k, value, bad := encode(records[n])
			list = binary.AppendUvarint(binary.AppendUvarint(list, uint64(records[n].Node-next)), uint64(len(value)))
			key, values, next, err = k, append(values, value...), records[n].Node+1, errors.Join(err, bad)
		}
		w.PutSealed(table, key, append(rows.AppendChecksum(table, key, append([]byte{byte(n)}, list...)), values...))
		records = records[n:]
	}
	return err
}

func writeOldFleet(in *rows.Reader, w *rows.Writer, width window.Width) error {
	table, last := rows.FleetTable(width), make(map[uint32]int64)
	return in.Fleet(width).Check(func(metric uint32, row rows.FleetRowAt) error {
		encoded, err := sketch.AppendExpanded(nil, row.Sketch)
		if err != nil {
			return err
		}
		var gap int64
		if before, ok := last[metric]; ok {
			gap = (row.Start - before) / int64(width)
		}
		last[metric] = row.Start
		key, front := layout1.FleetKey(metric, row.Start), binread.AppendBytes(binary.AppendUvarint(nil, uint64(gap)), row.Set)
		sealed := rows.AppendChecksum(table, key, slices.Concat(front, encoded[len(encoded)-4:]))
		w.PutSealed(table, key, slices.Concat(front, sealed[len(sealed)-4:], encoded))
		return nil
	}, func(_ string, _ []byte, err error) error { return err })
}
