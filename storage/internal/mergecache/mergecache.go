// Package mergecache keeps merges of consecutive fleet rows of one tier of one open file.
//
// It has one invariant: a cached merge equals the stored rows in every transaction from its firstTxID on,
// including one that is still being written. Three rules keep it:
//
//   - A writer reports each change before it commits, which removes the merges that contain the row.
//   - A reader cannot add a merge if a later transaction has reported a change.
//   - A reader gets no merge whose firstTxID is later than its own transaction.
//
// The cause of a change does not matter, and a transaction that fails only costs some merges.
package mergecache

import (
	"math"
	"slices"
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxMergesPerMetric limits the spans of a metric. It needs several if deletes have lowered its resolution
	// in places. A larger value keeps unused spans for longer, and a smaller one merges used spans again.
	maxMergesPerMetric = 32

	// overheadBytes estimates the memory of an entry without its sketch and nodes.
	overheadBytes = 320
)

// Merge is the merge of all rows of a metric that start in a span. Its bytes must not be modified.
type Merge struct {
	Span     window.Span
	RowCount int
	Nodes    []byte // an encoded node set
	Sketch   []byte
}

func (m Merge) sizeBytes() int64 { return int64(overheadBytes + cap(m.Nodes) + cap(m.Sketch)) }

type entry struct {
	Merge
	firstTxID int
}

// Cache holds the merges of the most recently used metrics. It is safe for concurrent use. The zero value keeps
// nothing until SetLimit is called.
type Cache struct {
	mu                    sync.Mutex                       // guards the fields below
	entriesByMetric       *simplelru.LRU[uint32, *[]entry] // oldest first; see lru
	lastChangeTxID        int
	sizeBytes, limitBytes int64
	hits                  int64
}

// lru returns entriesByMetric, which it creates on first use.
func (c *Cache) lru() *simplelru.LRU[uint32, *[]entry] {
	if c.entriesByMetric == nil {
		var err error
		if c.entriesByMetric, err = simplelru.NewLRU[uint32, *[]entry](math.MaxInt, nil); err != nil {
			panic(err) // only for a size below 1
		}
	}
	return c.entriesByMetric
}

// Get returns the longest merge that begins with a span, lies within it, and is valid in a read transaction.
// If there is none, the result has no rows, and ends at the start of the span.
func (c *Cache) Get(txID int, metric uint32, span window.Span) Merge {
	c.mu.Lock()
	defer c.mu.Unlock()

	longest := Merge{Span: window.Span{From: span.From, To: span.From}}
	entries, ok := c.lru().Get(metric)
	if !ok {
		return longest
	}

	for _, e := range *entries {
		fits := e.Span.From == span.From && e.Span.To <= span.To
		if fits && e.firstTxID <= txID && e.Span.To > longest.Span.To {
			longest = e.Merge
		}
	}
	if longest.RowCount > 0 {
		c.hits++
	}
	return longest
}

// Put offers a merge of the rows in a read transaction. It replaces the merge of the span that it has extended.
func (c *Cache) Put(txID int, metric uint32, m Merge, extended window.Span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if txID < c.lastChangeTxID || m.sizeBytes() > c.limitBytes {
		return
	}

	// A concurrent query may have merged the same span.
	entries := c.removeEntries(metric, func(s window.Span) bool { return s == extended || s == m.Span })
	if len(entries) == maxMergesPerMetric {
		oldest := entries[0].Span
		entries = c.removeEntries(metric, func(s window.Span) bool { return s == oldest })
	}

	entries = append(entries, entry{m, c.lastChangeTxID})
	c.lru().Add(metric, &entries)
	c.sizeBytes += m.sizeBytes()
	c.evictDownTo(c.limitBytes)
}

// InvalidateRow reports that a write transaction adds, changes or deletes a row.
func (c *Cache) InvalidateRow(txID int, metric uint32, start int64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.lastChangeTxID = txID
	c.removeEntries(metric, func(s window.Span) bool { return s.Contains(start) })
}

// InvalidateBefore reports that a write transaction deletes rows of any metric that start before a time.
func (c *Cache) InvalidateBefore(txID int, before int64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.lastChangeTxID = txID
	for _, metric := range c.lru().Keys() {
		c.removeEntries(metric, func(s window.Span) bool { return s.From < before })
	}
}

// removeEntries removes the entries of a metric whose span matches, and returns the others.
func (c *Cache) removeEntries(metric uint32, matches func(window.Span) bool) []entry {
	entries, ok := c.lru().Peek(metric)
	if !ok {
		return nil
	}

	c.sizeBytes -= sumBytes(*entries)
	*entries = slices.DeleteFunc(*entries, func(e entry) bool { return matches(e.Span) })
	c.sizeBytes += sumBytes(*entries)

	if len(*entries) == 0 {
		c.lru().Remove(metric)
	}
	return *entries
}

func sumBytes(entries []entry) (sum int64) {
	for _, e := range entries {
		sum += e.sizeBytes()
	}
	return sum
}

func (c *Cache) evictDownTo(sizeBytes int64) {
	for c.sizeBytes > sizeBytes {
		_, entries, _ := c.lru().RemoveOldest()
		c.sizeBytes -= sumBytes(*entries)
	}
}

// Clear removes all merges.
func (c *Cache) Clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.evictDownTo(0)
}

// SetLimit bounds SizeBytes, and evicts the least recently used metrics at once. The limit must not be negative.
func (c *Cache) SetLimit(limitBytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limitBytes = limitBytes
	c.evictDownTo(limitBytes)
}

// SizeBytes estimates the memory of all merges.
func (c *Cache) SizeBytes() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sizeBytes
}

// Hits returns how often Get has found a merge.
func (c *Cache) Hits() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hits
}
