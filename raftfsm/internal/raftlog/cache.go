package raftlog

import (
	"sync"

	"github.com/hashicorp/raft"
)

// cacheBytes limits the cache, except that journaled entries are never evicted. It
// usually covers all entries in flight, plus some for a slightly lagging follower.
const cacheBytes = 8 << 20

// tailCache holds the newest entries of the log, without gaps. Raft reads each stored
// entry back for every follower and for the state machine. Reading them from the file
// accounts for a sixth of a leader's allocations under many small requests.
type tailCache struct {
	mu               sync.Mutex // guards the fields below
	entries          []raft.Log
	sizeBytes        int
	journalOnlyCount int // number of trailing entries that are journaled but not yet in raft.db
}

// add caches entries that were just written to the journal or to raft.db.
func (c *tailCache) add(entries []*raft.Log, journal bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range entries {
		if n := len(c.entries); n > 0 && e.Index != c.entries[n-1].Index+1 {
			c.entries, c.sizeBytes = nil, 0 // a snapshot skipped ahead
		}
		c.entries = append(c.entries, *e)
		c.sizeBytes += len(e.Data)
	}
	if journal {
		c.journalOnlyCount += len(entries)
	}
	for c.sizeBytes > cacheBytes && len(c.entries) > c.journalOnlyCount {
		c.sizeBytes -= len(c.entries[0].Data)
		c.entries[0], c.entries = raft.Log{}, c.entries[1:]
	}
}

// journalOnlyEntries returns copies of the entries that are in a journal only.
func (c *tailCache) journalOnlyEntries() []*raft.Log {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending := make([]*raft.Log, c.journalOnlyCount)
	for i, e := range c.entries[len(c.entries)-c.journalOnlyCount:] {
		pending[i] = &e
	}
	return pending
}

// journalOnlyRange returns the first and last journaled index, or zeros if the journals are empty.
func (c *tailCache) journalOnlyRange() (first, last uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.journalOnlyCount == 0 {
		return 0, 0
	}
	return c.entries[len(c.entries)-c.journalOnlyCount].Index, c.entries[len(c.entries)-1].Index
}

// markCheckpointed records that the entries up to last have left the journals.
func (c *tailCache) markCheckpointed(last uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.journalOnlyCount > 0 && c.entries[len(c.entries)-c.journalOnlyCount].Index <= last {
		c.journalOnlyCount--
	}
}

// deleteRange removes the entries lo to hi, a prefix or a suffix. None of them may be
// journaled.
func (c *tailCache) deleteRange(lo, hi uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := c.entries[:0:0]
	c.sizeBytes = 0
	for _, e := range c.entries {
		if e.Index < lo || e.Index > hi {
			kept = append(kept, e)
			c.sizeBytes += len(e.Data)
		}
	}
	c.entries = kept
}

// get copies a cached entry and reports whether it was found. The data is shared and
// must not be modified.
func (c *tailCache) get(index uint64, entry *raft.Log) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.entries) == 0 || index < c.entries[0].Index || index > c.entries[len(c.entries)-1].Index {
		return false
	}
	*entry = c.entries[index-c.entries[0].Index]
	return true
}
