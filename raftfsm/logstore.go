package raftfsm

import (
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

// logStore is Raft's log and its vote, in group-0/raft.db. It adds three things
// to raftlog.Store: it knows how many bytes each entry has, it ends the process
// when a write fails, and it answers for the last entry of an installed snapshot.
type logStore struct {
	*raftlog.Store
	fatal func(error)
	grown chan struct{} // one token when entries were appended

	writing func() // of Options

	raftRuns atomic.Bool // its goroutines may end, see halt

	member *Node       // whose log it is; nil in tests of the log alone
	mayEnd atomic.Bool // member.json says that the log may end before the state

	keepFrom atomic.Uint64 // first index that truncation must keep; 0 for none

	opened    time.Time
	appending atomic.Int64 // when the append under way began, since opened; 0 for none
	pace      pace

	swaps atomic.Uint64 // of the state for a snapshot, begun and ended; odd while one is under way

	deleteMu sync.Mutex // serialises deleteRange; taken before mu

	mu    sync.Mutex // guards the four below
	first uint64     // index of sizes[0]
	sizes []int64    // bytes per entry; the log has no gaps within
	bytes int64      // their sum
	base  raft.Log   // index and term up to which the state file reaches
}

func openLog(dir string, fatal func(error)) (*logStore, error) {
	path := filepath.Join(dir, raftlog.FileName)
	store, err := raftlog.Open(dir, raftlog.Options{})
	if err != nil {
		return nil, fmt.Errorf("raftfsm: open log %s: %w", path, err)
	}
	l := &logStore{Store: store, fatal: fatal, grown: make(chan struct{}, 1), opened: time.Now()}
	if err := l.measure(); err != nil {
		return nil, errors.Join(fmt.Errorf("raftfsm: read log %s: %w", path, err), store.Close())
	}
	return l, nil
}

// measure adds up the entries that are in the file. It reads them all, so the limit
// on a held log also bounds the time of a start.
func (l *logStore) measure() error {
	first, last, err := logBounds(l)
	if err != nil || last == 0 {
		return err
	}
	for i := first; i <= last; i++ {
		var entry raft.Log
		err := l.Store.GetLog(i, &entry)
		if errors.Is(err, raft.ErrLogNotFound) {
			continue // a gap: an install went past the end of the log
		}
		if err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		l.added(&entry)
	}
	return nil
}

// added and removed keep the sizes. The caller holds mu, or nobody else runs yet.
func (l *logStore) added(entry *raft.Log) {
	size := int64(len(entry.Data) + 64) // index, term, type and framing
	next := l.first + uint64(len(l.sizes))
	switch {
	case len(l.sizes) == 0:
		l.first = entry.Index
	case entry.Index > next:
		for range entry.Index - next {
			l.sizes = append(l.sizes, 0)
		}
	case entry.Index < next: // the suffix was overwritten
		l.removed(entry.Index, next-1)
	}
	l.sizes = append(l.sizes, size)
	l.bytes += size
}

func (l *logStore) removed(lo, hi uint64) {
	end := l.first + uint64(len(l.sizes)) // exclusive
	lo, hi = max(lo, l.first), min(hi+1, end)
	if lo >= hi {
		return
	}
	for _, size := range l.sizes[lo-l.first : hi-l.first] {
		l.bytes -= size
	}
	if lo == l.first {
		l.sizes = append([]int64(nil), l.sizes[hi-l.first:]...)
		l.first = hi
		return
	}
	// Raft cuts a prefix or a suffix, never the middle.
	l.sizes = l.sizes[:lo-l.first]
}

// StoreLogs appends entries and returns once they are on disk. A log that
// failed once may hold the entry or not, and may have lost what the kernel
// dropped with the failed write: only a restart reads what is really there.
func (l *logStore) StoreLogs(entries []*raft.Log) error {
	defer l.began()()
	if l.writing != nil {
		l.writing()
	}
	if err := l.Store.StoreLogs(entries); err != nil {
		return l.failed("append to log", err)
	}
	if l.member != nil && l.mayEnd.Load() {
		if err := l.member.logGoesOn(); err != nil {
			return l.failed("append to log", err)
		}
		l.mayEnd.Store(false)
	}
	l.mu.Lock()
	for _, entry := range entries {
		l.added(entry)
	}
	l.mu.Unlock()
	if l.member != nil {
		l.member.inbox.retryNotice()
	}
	select {
	case l.grown <- struct{}{}:
	default: // one token is enough
	}
	return nil
}

// StoreLog is StoreLogs of one.
func (l *logStore) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// DeleteRange removes the entries lo to hi: a prefix that the state holds, or a suffix
// for which the leader has other entries.
func (l *logStore) DeleteRange(lo, hi uint64) error {
	if !l.isTruncation(lo, hi) {
		return l.deleteRange(lo, hi)
	}
	if keep := l.keepFrom.Load(); keep > 0 {
		hi = min(hi, keep-1)
	}
	for lo <= hi {
		end := min(hi, l.stepEnd(lo))
		if err := l.deleteRange(lo, end); err != nil {
			return err
		}
		lo = end + 1
	}
	return nil
}

// isTruncation reports whether lo to hi is a prefix that the state file holds.
func (l *logStore) isTruncation(lo, hi uint64) bool {
	if l.member == nil {
		return false
	}
	state, _ := l.member.db.FlushedState()
	return lo <= l.firstMeasured() && hi <= state.Index
}

// A long prefix is deleted in steps of this size, because appends wait for each one. An
// ordinary truncation takes one step.
const (
	deleteStepEntries = 16 << 10
	deleteStepBytes   = 128 << 20
)

// stepEnd returns the last index of the step that begins at lo.
func (l *logStore) stepEnd(lo uint64) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var bytes int64
	for i, size := range l.sizesFrom(lo) {
		if bytes += size; bytes >= deleteStepBytes || i+1 >= deleteStepEntries {
			return max(lo, l.first) + uint64(i)
		}
	}
	return math.MaxUint64
}

// deleteRange checks and deletes one range. Truncation and the install of a snapshot call it
// concurrently, and mayCut would take a log that the other has just emptied for divergence.
func (l *logStore) deleteRange(lo, hi uint64) error {
	l.deleteMu.Lock()
	defer l.deleteMu.Unlock()
	if entries, _ := l.size(); entries == 0 {
		return nil
	}
	if l.member != nil {
		if err := l.member.mayCut(lo, hi); err != nil {
			return err
		}
	}
	if err := l.Store.DeleteRange(lo, hi); err != nil {
		return l.failed("cut log", err)
	}
	l.mu.Lock()
	l.removed(lo, hi)
	l.mu.Unlock()
	return nil
}

// Set stores the vote.
func (l *logStore) Set(key, value []byte) error {
	if err := l.Store.Set(key, value); err != nil {
		return l.halt("store "+string(key), err)
	}
	return nil
}

// bootstrapTerm is stored only by raft.BootstrapCluster; elections begin at term 2.
const bootstrapTerm = 1

// SetUint64 does not write an unchanged value; Raft reads a missing key as 0.
// raft.NewRaft stores the term that it has just read, and would panic on a full disk.
func (l *logStore) SetUint64(key []byte, value uint64) error {
	if stored, err := storedUint64(l.Store, key); err == nil && stored == value {
		return nil
	}
	switch err := l.Store.SetUint64(key, value); {
	case err == nil:
		return nil
	case value == bootstrapTerm:
		// Raft returns this error through a future, which halt would leave unanswered.
		return l.failed("store "+string(key), err)
	default:
		return l.halt("store "+string(key), err)
	}
}

// storedUint64 reads a number from Raft's stable store, 0 if it was never set.
func storedUint64(log raftlog.Reader, key []byte) (uint64, error) {
	value, err := log.GetUint64(key)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return 0, nil
	}
	return value, err
}

// halt is failed for errors at which Raft would panic and print a stack trace instead of
// the reason. It ends the calling goroutine, and the process then stops by itself.
func (l *logStore) halt(doing string, err error) error {
	err = l.failed(doing, err)
	if l.raftRuns.Load() {
		runtime.Goexit()
	}
	return err
}

func (l *logStore) failed(doing string, err error) error {
	err = fmt.Errorf("raftfsm: %s: %w", doing, err)
	if !errors.Is(err, bolterrors.ErrDatabaseNotOpen) { // closed by us
		l.fatal(err)
	}
	return err
}

// GetLog reads an entry. The entry at which the state file ends may be gone
// from the log, or be one that was never committed (an installed snapshot
// replaced it): its index and term are known, which is all that Raft compares.
// Without this a member with uncommitted entries of an old leader would have
// the same snapshot installed again and again (hashicorp/raft#697).
func (l *logStore) GetLog(index uint64, entry *raft.Log) error {
	err := l.Store.GetLog(index, entry)
	if err == nil {
		return nil
	}
	if !errors.Is(err, raft.ErrLogNotFound) {
		return l.halt(fmt.Sprintf("read entry %d", index), err)
	}
	l.mu.Lock()
	base := l.base
	l.mu.Unlock()
	if index == 0 || index != base.Index {
		return err
	}
	*entry = raft.Log{Index: base.Index, Term: base.Term, Type: raft.LogNoop}
	return nil
}

// installed tells the log that the state now reaches index, and drops entries
// up to there if they are not the ones that were committed.
func (l *logStore) installed(index, term uint64) error {
	var entry raft.Log
	err := l.Store.GetLog(index, &entry)
	if err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	first, ferr := l.FirstIndex()
	if ferr != nil {
		return ferr
	}
	if (err != nil || entry.Term != term) && first != 0 && first <= index {
		if err := l.deleteRange(first, index); err != nil {
			return err
		}
	}
	l.setBase(index, term)
	return nil
}

func (l *logStore) setBase(index, term uint64) {
	l.mu.Lock()
	l.base = raft.Log{Index: index, Term: term}
	l.mu.Unlock()
}

// size returns the entries and bytes that the log holds.
func (l *logStore) size() (entries uint64, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return uint64(len(l.sizes)), l.bytes
}

// firstMeasured returns the first index of the log without reading the file.
func (l *logStore) firstMeasured() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.first
}

// sizeFrom is size for the entries from index on.
func (l *logStore) sizeFrom(index uint64) (entries uint64, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	sizes := l.sizesFrom(index)
	bytes = l.bytes
	for _, size := range l.sizes[:len(l.sizes)-len(sizes)] { // few, while the log is held
		bytes -= size
	}
	return uint64(len(sizes)), bytes
}

// backlogStart returns the index that must be applied for at most limit bytes to remain up
// to commit, or 0 if no more than that remains after applied.
func (l *logStore) backlogStart(applied, commit uint64, limit int64) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	end := l.first + uint64(len(l.sizes))
	for index := min(commit+1, end); index > max(applied+1, l.first); {
		index--
		if limit -= l.sizes[index-l.first]; limit < 0 {
			return index
		}
	}
	return 0
}

// sizesFrom returns the sizes of the entries from index on. The caller holds mu.
func (l *logStore) sizesFrom(index uint64) []int64 {
	return l.sizes[min(max(index, l.first)-l.first, uint64(len(l.sizes))):]
}

// trailing returns how many of the last entries, at most n, fit in limit bytes.
func (l *logStore) trailing(n uint64, limit int64) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var count uint64
	var sum int64
	for i := len(l.sizes) - 1; i >= 0 && count < n; i-- {
		if sum += l.sizes[i]; sum > limit {
			break
		}
		count++
	}
	return count
}
