package raftlog

import (
	"sync"

	"github.com/hashicorp/raft"
)

// recentBytes bounds what recentLogs keeps beside what is in the journal only:
// usually all entries that are under way, and some for a follower that is a little
// behind.
const recentBytes = 8 << 20

// recentLogs are the last entries of the log, without gaps. Raft reads each entry
// once it is stored, for every follower and for the state: from the file, that was
// a sixth of the memory that a leader allocated under many small requests.
type recentLogs struct {
	mu      sync.Mutex // guards what follows
	entries []raft.Log
	bytes   int
	held    int // how many of the last ones are in the journal and not in raft.db
}

// stored adds entries that are on disk now, in the journal or in raft.db.
func (r *recentLogs) stored(entries []*raft.Log, journal bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range entries {
		if n := len(r.entries); n > 0 && e.Index != r.entries[n-1].Index+1 {
			r.entries, r.bytes = nil, 0 // a snapshot leapt ahead
		}
		r.entries = append(r.entries, *e)
		r.bytes += len(e.Data)
	}
	if journal {
		r.held += len(entries)
	}
	for r.bytes > recentBytes && len(r.entries) > r.held {
		r.bytes -= len(r.entries[0].Data)
		r.entries[0], r.entries = raft.Log{}, r.entries[1:]
	}
}

// journaled returns copies of the entries that are in a journal only.
func (r *recentLogs) journaled() []*raft.Log {
	r.mu.Lock()
	defer r.mu.Unlock()
	held := make([]*raft.Log, r.held)
	for i, e := range r.entries[len(r.entries)-r.held:] {
		held[i] = &e
	}
	return held
}

// journaledSpan returns the first and the last index of these, 0 without any.
func (r *recentLogs) journaledSpan() (first, last uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.held == 0 {
		return 0, 0
	}
	return r.entries[len(r.entries)-r.held].Index, r.entries[len(r.entries)-1].Index
}

// moved says that no journal holds entries up to last any more.
func (r *recentLogs) moved(last uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.held > 0 && r.entries[len(r.entries)-r.held].Index <= last {
		r.held--
	}
}

// cut removes the entries lo to hi, a prefix or a suffix, none of which is in a
// journal.
func (r *recentLogs) cut(lo, hi uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	kept := r.entries[:0:0]
	r.bytes = 0
	for _, e := range r.entries {
		if e.Index < lo || e.Index > hi {
			kept = append(kept, e)
			r.bytes += len(e.Data)
		}
	}
	r.entries = kept
}

// get copies an entry, if it is here. Nobody changes the data of one.
func (r *recentLogs) get(index uint64, entry *raft.Log) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.entries) == 0 || index < r.entries[0].Index || index > r.entries[len(r.entries)-1].Index {
		return false
	}
	*entry = r.entries[index-r.entries[0].Index]
	return true
}
