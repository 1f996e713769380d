package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/layout1"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// conversion copies a file of layout 1 into an empty file. It verifies every record that it
// encodes anew, and that no fleet row is missing: new checksums must not vouch for old damage.
// Other records keep their checksums.
type conversion struct {
	ctx       context.Context
	from      *boltfile.File
	progress  func()                    // called now and then
	onCorrupt func(*DamagedError) error // the record is left out if it returns nil
	txBytes   int64                     // read for each transaction of the copy

	usedBytes, readBytes int64 // of the old file
	records              uint64
	table                string // at hand

	old       *bbolt.Tx
	state     state
	into      *boltfile.File
	w         *rows.Writer
	committed int64 // readBytes at the last commit
	compact   []byte
}

// conversionTxBytes bounds the memory of a conversion.
const conversionTxBytes = 16 << 20

func newConversion(ctx context.Context, from *boltfile.File) *conversion {
	size, free := from.SizeAndFree()
	return &conversion{
		ctx: ctx, from: from, usedBytes: size - free, txBytes: conversionTxBytes,
		progress: func() {}, onCorrupt: func(d *DamagedError) error { return d },
	}
}

// percent estimates the progress. Pages are not full, so it ends below 100.
func (c *conversion) percent() int64 { return min(99, 100*c.readBytes/max(1, c.usedBytes)) }

func (c *conversion) run(into *boltfile.File) error {
	return c.from.View(func(tx *bbolt.Tx) error {
		c.old, c.into, c.table = tx, into, "pages"
		alive := func() error { c.progress(); return c.ctx.Err() }
		if err := boltfile.CheckPages(tx, c.from.Disk, true, alive); err != nil {
			return cmp.Or(c.ctx.Err(), error(newDamagedError("all", "pages", err)))
		}
		if err := c.begin(); err != nil {
			return err
		}
		// After a commit this does nothing.
		defer func() { _ = c.w.Tx.Rollback() }()
		if err := c.convert(); err != nil {
			return err
		}
		return c.commit()
	})
}

func (c *conversion) begin() error {
	tx, err := c.into.Begin(true)
	if err == nil {
		c.w = newWriter(tx)
	}
	return err
}

func (c *conversion) commit() error {
	if err := c.w.Flush(); err != nil {
		return err
	}
	c.committed = c.readBytes
	if err := c.w.Tx.Commit(); err != nil {
		return err
	}
	// If that fails, the pages stay in memory until the system wants them.
	_, _ = c.from.ReleaseMapped(), c.into.ReleaseMapped()
	return nil
}

// advance counts a value of the old file, and begins a new transaction when one is due.
func (c *conversion) advance(key, value []byte) error {
	const elementBytes = 16 // that bbolt adds
	if c.readBytes += int64(elementBytes + len(key) + len(value)); c.readBytes-c.committed < c.txBytes {
		return c.w.Err
	}
	c.progress()
	if err := cmp.Or(c.ctx.Err(), c.commit()); err != nil {
		return err
	}
	return c.begin()
}

// eachValue calls fn for the values of a table. An error of fn is damage.
func (c *conversion) eachValue(table string, fn func(key, value []byte) error) error {
	t := c.old.Bucket([]byte(table))
	if c.table = table; t == nil {
		return nil
	}
	return t.ForEach(func(key, value []byte) error {
		return cmp.Or(c.reportRecord(key, fn(key, value)), c.advance(key, value))
	})
}

// reportRecord hands over an error about a record of the table at hand, if there is one.
func (c *conversion) reportRecord(key []byte, err error) error {
	if c.records++; err == nil {
		return nil
	}
	return c.onCorrupt(newDamagedError(c.table, "key "+rows.KeyText(key), err))
}

func (c *conversion) convert() (err error) {
	if c.state, err = readState(c.old); err != nil {
		return err
	}
	cluster, err := readCluster(c.old)
	if err != nil {
		return err
	}
	for _, table := range []string{rows.TableMetrics, rows.TableSeries} {
		if c.old.Bucket([]byte(table)) == nil {
			return newDamagedError(table, "all", rows.ErrNoTable)
		}
	}
	if len(c.state.rolledUp) != len(cluster.Tiers) {
		return newDamagedError(rows.TableMeta, metaState, errors.New("not the tiers of the cluster"))
	}
	converted := []string{rows.TableSeries, rows.TableProducers}
	for _, t := range cluster.Tiers {
		converted = append(converted, rows.TierTables(t.Width)...)
	}
	if err := c.copyOthers(converted); err != nil {
		return err
	}
	c.w.Put(rows.TableMeta, []byte(metaFormat), appendFormat(nil, cluster.Format))
	if err := c.convertProducers(); err != nil {
		return err
	}
	if err := c.convertSeries(); err != nil {
		return err
	}
	for tier, t := range cluster.Tiers {
		c.w.CreateTier(t.Width)
		if err := c.convertFleet(tier, t.Width); err != nil {
			return err
		}
		if err := c.convertNodes(t.Width); err != nil {
			return err
		}
	}
	return nil
}

// copyOthers copies the tables that are the same in both layouts.
func (c *conversion) copyOthers(converted []string) error {
	return c.old.ForEach(func(name []byte, t *bbolt.Bucket) error {
		table := string(name)
		switch {
		case t == nil:
			return newDamagedError(table, "all", rows.ErrNoTable)
		case slices.Contains(converted, table):
			return nil
		}
		c.w.Table(table)
		return c.eachValue(table, func(key, value []byte) error {
			c.w.PutSealed(table, key, value) // the old file does not grow, so its mapping stays
			return nil
		})
	})
}

func (c *conversion) convertProducers() error {
	b, err := readChecksummed(c.old, rows.TableProducers, layout1.ProducersKey)
	if err != nil {
		return err
	}
	t := newStoredProducers()
	if t.producers, err = parseProducers(b); err != nil {
		return newDamagedError(rows.TableProducers, string(layout1.ProducersKey), err)
	}
	byAge := func(a, b ProducerID) int {
		return cmp.Or(cmp.Compare(t.producers[a].lastMs, t.producers[b].lastMs), bytes.Compare(a[:], b[:]))
	}
	for _, id := range slices.SortedFunc(maps.Keys(t.producers), byAge) { // so that the live ones share rows
		t.markDirty(id)
	}
	t.write(c.w)
	return c.advance(nil, b)
}

// eachInBlocks calls fn for the records of a table of blocks, which must ascend.
func (c *conversion) eachInBlocks(table string, fn func(key, value []byte) error) error {
	var before []byte
	return c.eachValue(table, func(key, value []byte) error {
		return layout1.EachRecord(table, key, value, func(key, value []byte) error {
			if bytes.Compare(before, key) >= 0 {
				return rows.ErrOrder
			}
			before = append(before[:0], key...)
			return fn(key, value)
		})
	})
}

func (c *conversion) convertSeries() error {
	c.w.CreateBlocks(rows.TableSeries)
	return c.eachInBlocks(rows.TableSeries, func(key, value []byte) error {
		s, err := layout1.ParseSeries(key, value)
		if err == nil {
			c.w.Series(c.state.nodes).Put(s.SeriesKey, s.Counters)
		}
		return err
	})
}

// convertNodes does not look for missing rows. Fleet rows name them in either layout.
func (c *conversion) convertNodes(w window.Width) error {
	return c.eachInBlocks(rows.NodeTable(w), func(key, value []byte) error {
		k, err := rows.ParseKey(key)
		if err == nil {
			value, err = c.compactSketch(value)
		}
		if err == nil {
			c.w.Nodes(w).Put(k, value)
		}
		return err
	})
}

// compactSketch verifies a standard encoding, and returns its compact form until the next call.
func (c *conversion) compactSketch(encoded []byte) (_ []byte, err error) {
	// AppendCompact alone would take a damaged first byte for that of a compact form.
	if _, err := sketch.ReadHeader(encoded); err != nil {
		return nil, err
	}
	c.compact, err = sketch.AppendCompact(c.compact[:0], encoded)
	return c.compact, err
}
