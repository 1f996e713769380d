package raftlog

import (
	"sync"

	"github.com/hashicorp/raft"
)

// maxCacheBytes limits the size of the cache, except that entries not yet written to raft.db are
// never evicted. The limit usually covers all entries in flight, plus some for a slightly lagging
// follower.
const maxCacheBytes = 8 << 20

// tailCache holds the newest entries of the log, without gaps. Raft reads each stored
// entry back for every follower and for the state machine. Reading them from the file
// accounts for a sixth of a leader's allocations under many small requests.
type tailCache struct {
	mu                    sync.Mutex // guards the fields below
	entries               []raft.Log
	sizeBytes             int
	journalOnlyEntryCount int // number of entries at the end that are in a journal file but not yet in raft.db
}

// add caches entries that were just written to the journal or to raft.db.
func (c *tailCache) add(entries []*raft.Log, inJournalOnly bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range entries {
		if n := len(c.entries); n > 0 && e.Index != c.entries[n-1].Index+1 {
			c.entries, c.sizeBytes = nil, 0 // a snapshot install left a gap in the log, so drop the older entries
		}
		c.entries = append(c.entries, *e)
		c.sizeBytes += len(e.Data)
	}
	if inJournalOnly {
		c.journalOnlyEntryCount += len(entries)
	}
	for c.sizeBytes > maxCacheBytes && len(c.entries) > c.journalOnlyEntryCount {
		c.sizeBytes -= len(c.entries[0].Data)
		c.entries[0], c.entries = raft.Log{}, c.entries[1:]
	}
}

// journalOnlyEntries returns copies of the entries that are in a journal file but not yet in
// raft.db.
func (c *tailCache) journalOnlyEntries() []*raft.Log {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending := make([]*raft.Log, c.journalOnlyEntryCount)
	for i, e := range c.entries[len(c.entries)-c.journalOnlyEntryCount:] {
		pending[i] = &e
	}
	return pending
}

// journalOnlyRange returns the first and last index of the entries that are not yet in raft.db, or
// zeros if there are no such entries.
func (c *tailCache) journalOnlyRange() (first, last uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.journalOnlyEntryCount == 0 {
		return 0, 0
	}
	return c.entries[len(c.entries)-c.journalOnlyEntryCount].Index, c.entries[len(c.entries)-1].Index
}

// markMovedToBolt records that the entries up to index last were moved from the journal files to
// raft.db.
func (c *tailCache) markMovedToBolt(last uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.journalOnlyEntryCount > 0 && c.entries[len(c.entries)-c.journalOnlyEntryCount].Index <= last {
		c.journalOnlyEntryCount--
	}
}

// deleteRange removes the entries lo to hi, a prefix or a suffix, from the cache. The journal files
// must no longer contain these entries.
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
