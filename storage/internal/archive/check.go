package archive

import (
	"errors"
	"hash/maphash"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// IndexCheck compares the indexes with the records of the archived metrics, in constant memory. Each side
// adds a hash for each metric to a sum, and the sums must agree. The zero value is ready for use.
type IndexCheck struct {
	entries uint64
	hashes  uint64
}

var checkSeed = maphash.MakeSeed()

func (m *member) hash(family string) uint64 {
	var h maphash.Hash
	h.SetSeed(checkSeed)
	maphash.WriteComparable(&h, m.Entry)
	maphash.WriteComparable(&h, [3]string{family, m.edges, m.liveSpans})
	for _, l := range m.labels {
		maphash.WriteComparable(&h, l)
	}
	return h.Sum64()
}

// AddMetric adds the record of an archived metric.
func (c *IndexCheck) AddMetric(m Numbered) {
	added := newMember(m)
	c.entries += added.hash(window.Metric(m.Row.Name).Name())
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
		members, err := chunk.members()
		if err != nil {
			return err
		}
		if extentOf(e.ID, members) != e || e.Span.Intersect(f.Span) != e.Span && !e.Span.Empty() {
			return a.damaged(tableTimes, e.key(int64(f.ID)), errIndex)
		}

		for i := range members {
			if low := members[i].LowResolution; !low.Empty() && low.Intersect(f.LowResolution) != low {
				return a.damaged(tableCatalogue, familyKey(f.Name, f.ID), errIndex)
			}

			c.entries -= members[i].hash(f.Name)
			if err := step(); err != nil {
				return err
			}
		}
	}
	return nil
}
