package rows

import (
	"go.etcd.io/bbolt"
	"iter"

	"github.com/distributed-median-tracker/dmt/window"
)

// Reader opens and caches the block-encoded tables of one transaction. It must not be copied after
// its first use.
type Reader struct {
	Tx *bbolt.Tx

	writer *Writer // nil in a read-only transaction
	tables map[string]*Table
	tiers  []*tierTables
}

// tierTables caches the open tables of one tier.
type tierTables struct {
	width window.Width
	nodes *Table
	fleet *Fleet
}

// Blocks returns a table of blocks. If it is missing, its methods return ErrNoTable.
func (r *Reader) Blocks(name string) *Table {
	t := r.tables[name]
	if t == nil {
		t = &Table{
			name: name, policy: blockPolicyOf(name), bucket: r.Tx.Bucket([]byte(name)), writer: r.writer,
			expandedRows: Slab{isSmall: true},
		}
		if t.bucket != nil && t.writer != nil {
			t.bucket.FillPercent = fillPercentOf(name)
		}
		if r.tables == nil {
			r.tables = make(map[string]*Table)
		}
		r.tables[name] = t
	}
	return t
}

func (r *Reader) tablesOfTier(w window.Width) *tierTables {
	for _, t := range r.tiers {
		if t.width == w {
			return t
		}
	}
	r.tiers = append(r.tiers, &tierTables{width: w})
	return r.tiers[len(r.tiers)-1]
}

// Nodes returns the node rows of a tier. Their values are compact sketches. See FleetRow.NodeRow.
func (r *Reader) Nodes(w window.Width) *Table {
	t := r.tablesOfTier(w)
	if t.nodes == nil {
		t.nodes = r.Blocks(NodeTable(w))
	}
	return t.nodes
}

// Fleet returns the fleet rows of a tier.
func (r *Reader) Fleet(w window.Width) *Fleet {
	t := r.tablesOfTier(w)
	if t.fleet == nil {
		f := &Fleet{bucketSeconds: int64(w), recentRowsTable: fleetTable{r.Blocks(RecentTable(w)), w}, packedRowsTable: fleetTable{r.Blocks(FleetTable(w)), ChunkBuckets * w}}
		f.OldestRecent = window.MaxTime
		f.packingProgress, f.err = f.readPackingProgress(r)
		t.fleet = f
	}
	return t.fleet
}

// Series returns the table of series counters. nodes is the number of nodes in the catalogue.
func (r *Reader) Series(nodes uint32) Series { return Series{r.Blocks(TableSeries), nodes} }

// CachedBlockBytes bounds the memory of the decoded blocks that the tables hold.
func (r *Reader) CachedBlockBytes() (n int) {
	for _, t := range r.tables {
		n += (len(t.cachedBlocks) + t.retainedBlockCount) * (blockOverheadBytes + t.largestBlockBytes)
	}
	return n
}

// SharedBlocks passes decoded blocks from one read transaction to the next. The zero value is empty.
type SharedBlocks struct {
	previous *Reader
	pages    mappedPages
}

// mappedPages identifies the memory that blocks alias. Transactions that agree in it see the same bytes
// at the same addresses.
type mappedPages struct {
	db      *bbolt.DB
	txID    int
	address uintptr
}

// PassTo gives a new reader the blocks of the previous one, which must have finished. It drops them if the
// file has changed.
func (s *SharedBlocks) PassTo(r *Reader) {
	pages := mappedPages{r.Tx.DB(), r.Tx.ID(), r.Tx.DB().Info().Data}
	if pages == s.pages {
		for name, old := range s.previous.tables {
			t := r.Blocks(name)
			t.cachedBlocks, t.retainedBlocks, t.retainedBlockCount = old.cachedBlocks, old.retainedBlocks, old.retainedBlockCount
			t.largestBlockBytes = old.largestBlockBytes
		}
	}
	s.previous, s.pages = r, pages
}

// All yields the keys and stored values of a table, which may be nil.
func All(table *bbolt.Bucket) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		if table == nil {
			return
		}

		c := table.Cursor()
		for key, value := c.First(); key != nil && yield(key, value); {
			key, value = c.Next()
		}
	}
}
