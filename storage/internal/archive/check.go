package archive

import (
	"encoding/binary"
	"errors"
	"hash/maphash"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// IndexCheck compares the indexes with the records of the archived metrics, in constant memory. Each side
// adds a hash for each metric to a sum, and the sums must agree. The zero value is ready for use.
type IndexCheck struct {
	entries uint64
	hashes  uint64
	buf     []byte
}

var checkSeed = maphash.MakeSeed()

func (c *IndexCheck) hashMember(family string, m *member) uint64 {
	b := binary.LittleEndian.AppendUint64(c.buf[:0], maphash.Comparable(checkSeed, m.Entry))
	b = binread.AppendBytes(b, family)
	b = binread.AppendBytes(b, m.edges)
	b = binread.AppendBytes(b, m.liveSpans)
	for _, l := range m.labels {
		b = binread.AppendBytes(binread.AppendBytes(b, l.Name), l.Value)
	}

	c.buf = b
	return maphash.Bytes(checkSeed, b)
}

// AddMetric adds the record of an archived metric.
func (c *IndexCheck) AddMetric(m Numbered) {
	added := newMember(m)
	c.entries += c.hashMember(window.Metric(m.Row.Name).Name(), &added)
	c.hashes += maphash.Comparable(checkSeed, HashedName{HashOf(m.Row.Name), m.Number})
}

// Finish reads the indexes, and fails unless they describe exactly the metrics that were added.
// isArchived reports whether a metric was added. step is called for each entry, and may abort the check.
func (c *IndexCheck) Finish(a Archive, isArchived func(metric uint32) bool, step func() error) error {
	families, err := a.Families(window.MaxTime, window.MinTime)
	if err != nil {
		return err
	}
	for i := range families {
		if err := c.subtractFamily(a, &families[i], step); err != nil {
			return err
		}
	}
	if c.entries != 0 {
		return a.Damaged(tableChunks, "all", errIndex)
	}

	err = a.EachHash(KindMetric, func(name HashedName) error {
		if isArchived(name.Number) {
			c.hashes -= maphash.Comparable(checkSeed, name)
		}
		return step()
	})
	if err == nil && c.hashes != 0 {
		return a.Damaged(rows.TableArchivedHashes, "all", errIndex)
	}
	return err
}

var errIndex = errors.New("the index does not match the archived metrics")

func (c *IndexCheck) subtractFamily(a Archive, f *Family, step func() error) error {
	extents, err := a.Chunks(f, window.MaxTime, window.MinTime)
	if err != nil {
		return err
	}

	for _, e := range extents {
		chunk, err := a.Chunk(f, e.ID)
		if err != nil {
			return err
		}

		found := Extent{ID: e.ID}
		for i := range chunk.Entries {
			found.include(&chunk.Entries[i])
		}
		if found != e || e.Span.Intersect(f.Span) != e.Span && !e.Span.Empty() {
			return a.damaged(tableTimes, e.key(int64(f.ID)), errIndex)
		}

		err = chunk.eachMember(func(m *member) error {
			if low := m.LowResolution; !low.Empty() && low.Intersect(f.LowResolution) != low {
				return a.damaged(tableCatalogue, familyKey(f.Name, f.ID), errIndex)
			}

			c.entries -= c.hashMember(f.Name, m)
			return step()
		})
		if err != nil {
			return err
		}
	}
	return nil
}
