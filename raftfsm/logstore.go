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
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
)

// logStore is Raft's log and stable store, in group-0/raft.db. It adds three things to
// raftlog.Store:
//
//   - It tracks the size of each entry.
//   - It stops the process after a failed write.
//   - It supplies the last entry of an installed snapshot, if the log lacks that entry; see GetLog.
type logStore struct {
	*raftlog.Store
	onFatal      func(error)
	appendSignal chan struct{} // signalled after entries were appended

	beforeAppend func() // test hook; see Options.beforeAppend

	// set once Raft has started; from then on, a fatal error also ends the calling goroutine
	raftRunning atomic.Bool

	node *Node // member that owns the log; nil in tests of the log alone

	keepFromIndex atomic.Uint64 // first index that truncation must keep; 0 for no limit

	openedAt         time.Time
	appendStartNanos atomic.Int64 // start of the current append, as the time since openedAt; 0 while no append runs
	appendLatency    appendLatency

	// snapshotInstallCounter is incremented once before and once after a snapshot replaces the
	// state. An odd value means that an install is in progress.
	snapshotInstallCounter atomic.Uint64

	deleteMu sync.Mutex // serialises deleteRange; taken before mu

	mu         sync.Mutex // guards the fields below
	firstIndex uint64     // log index of entrySizes[0]
	entrySizes []int64    // size in bytes of each log entry, in index order
	totalBytes int64      // sum of entrySizes
	// index and term at which the last installed snapshot ends; after a start, at which the state
	// file ends
	snapshotLastEntry raft.Log
}

func openLogStore(dir string, fatal func(error)) (*logStore, error) {
	path := filepath.Join(dir, raftlog.FileName)
	store, err := raftlog.Open(dir, raftlog.Options{})
	if err != nil {
		return nil, fmt.Errorf("raftfsm: open log %s: %w", path, err)
	}
	l := &logStore{Store: store, onFatal: fatal, appendSignal: make(chan struct{}, 1), openedAt: time.Now()}
	if err := l.loadEntrySizes(); err != nil {
		return nil, errors.Join(fmt.Errorf("raftfsm: read log %s: %w", path, err), store.Close())
	}
	return l, nil
}

// loadEntrySizes reads every log entry to record its size. The startup time therefore grows with
// the log, which is one reason to limit the entries that are kept for absent members.
func (l *logStore) loadEntrySizes() error {
	first, last, err := raftlog.Bounds(l)
	if err != nil || last == 0 {
		return err
	}
	for i := first; i <= last; i++ {
		var entry raft.Log
		err := l.Store.GetLog(i, &entry)
		if errors.Is(err, raft.ErrLogNotFound) {
			continue // a snapshot install left a gap in the log
		}
		if err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		l.recordEntrySize(&entry)
	}
	return nil
}

// recordEntrySize records the size of an appended entry. The caller holds mu or has exclusive
// access.
func (l *logStore) recordEntrySize(entry *raft.Log) {
	size := int64(len(entry.Data) + 64) // 64 bytes for index, term, type and framing
	next := l.firstIndex + uint64(len(l.entrySizes))
	switch {
	case len(l.entrySizes) == 0:
		l.firstIndex = entry.Index
	case entry.Index > next:
		for range entry.Index - next {
			l.entrySizes = append(l.entrySizes, 0)
		}
	case entry.Index < next: // the entry overwrites the end of the log
		l.forgetEntrySizes(entry.Index, next-1)
	}
	l.entrySizes = append(l.entrySizes, size)
	l.totalBytes += size
}

func (l *logStore) forgetEntrySizes(lo, hi uint64) {
	end := l.firstIndex + uint64(len(l.entrySizes)) // first index after the log
	lo, hi = max(lo, l.firstIndex), min(hi+1, end)
	if lo >= hi {
		return
	}
	for _, size := range l.entrySizes[lo-l.firstIndex : hi-l.firstIndex] {
		l.totalBytes -= size
	}
	if lo == l.firstIndex {
		l.entrySizes = append([]int64(nil), l.entrySizes[hi-l.firstIndex:]...)
		l.firstIndex = hi
		return
	}
	// Raft deletes a prefix or a suffix, never the middle.
	l.entrySizes = l.entrySizes[:lo-l.firstIndex]
}

// StoreLogs appends entries and returns once they are durable. A failure stops the process: the
// entries may or may not be stored, and the kernel may have dropped dirty pages, so only a restart
// shows the true content of the file.
func (l *logStore) StoreLogs(entries []*raft.Log) error {
	defer l.beginAppend()()
	if l.beforeAppend != nil {
		l.beforeAppend()
	}
	if err := l.Store.StoreLogs(entries); err != nil {
		return l.reportFatal("append to log", err)
	}
	if l.node != nil {
		if err := l.node.memberFile.ForbidShortLog(); err != nil {
			return l.reportFatal("append to log", err)
		}
	}
	l.mu.Lock()
	for _, entry := range entries {
		l.recordEntrySize(entry)
	}
	l.mu.Unlock()
	if l.node != nil {
		l.node.shim.NotifyAppend()
	}
	select {
	case l.appendSignal <- struct{}{}:
	default: // a signal is already pending
	}
	return nil
}

// StoreLog appends a single entry; see StoreLogs.
func (l *logStore) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// DeleteRange removes the entries lo to hi: either a prefix that is already in the state file, or a
// suffix that conflicts with the leader's log.
func (l *logStore) DeleteRange(lo, hi uint64) error {
	if !l.isLogPrefixInStateFile(lo, hi) {
		return l.deleteRange(lo, hi)
	}
	if keep := l.keepFromIndex.Load(); keep > 0 {
		hi = min(hi, keep-1)
	}
	for lo <= hi {
		end := min(hi, l.lastIndexOfDeleteChunk(lo))
		if err := l.deleteRange(lo, end); err != nil {
			return err
		}
		lo = end + 1
	}
	return nil
}

// isLogPrefixInStateFile reports whether lo to hi is a prefix of the log that is already in the
// state file.
func (l *logStore) isLogPrefixInStateFile(lo, hi uint64) bool {
	if l.node == nil {
		return false
	}
	state, _ := l.node.db.FlushedState()
	return lo <= l.cachedFirstIndex() && hi <= state.Index
}

// These limits split the deletion of many log entries into chunks, because appends must wait for
// each chunk. An ordinary truncation fits in one chunk.
const (
	deleteChunkEntries = 16 << 10
	deleteChunkBytes   = 128 << 20
)

// lastIndexOfDeleteChunk returns the end of the chunk of entries that starts at index lo. A long
// prefix of the log is deleted in such chunks, so that appends never wait long.
func (l *logStore) lastIndexOfDeleteChunk(lo uint64) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var bytes int64
	for i, size := range l.entrySizesFrom(lo) {
		if bytes += size; bytes >= deleteChunkBytes || i+1 >= deleteChunkEntries {
			return max(lo, l.firstIndex) + uint64(i)
		}
	}
	return math.MaxUint64
}

// deleteRange validates and deletes the entries lo to hi while holding deleteMu. Truncations and
// snapshot installs call it concurrently. Without the lock, checkDeleteRange could see a log that
// the other caller has just emptied, and wrongly report that the logs have diverged.
func (l *logStore) deleteRange(lo, hi uint64) error {
	l.deleteMu.Lock()
	defer l.deleteMu.Unlock()
	if entries, _ := l.size(); entries == 0 {
		return nil
	}
	if l.node != nil {
		if err := l.node.checkDeleteRange(lo, hi); err != nil {
			return err
		}
	}
	if err := l.Store.DeleteRange(lo, hi); err != nil {
		return l.reportFatal("truncate log", err)
	}
	l.mu.Lock()
	l.forgetEntrySizes(lo, hi)
	l.mu.Unlock()
	return nil
}

// Set implements raft.StableStore. Raft uses it to store the vote.
func (l *logStore) Set(key, value []byte) error {
	if err := l.Store.Set(key, value); err != nil {
		return l.reportFatalAndGoexit("store "+string(key), err)
	}
	return nil
}

// bootstrapTerm is the term that raft.BootstrapCluster stores. No other code stores it, because
// elections begin at term 2.
const bootstrapTerm = 1

// SetUint64 stores a number in Raft's stable store, unless the value is unchanged; a missing key
// counts as 0. Skipping the write lets a member start on a full disk: raft.NewRaft stores the term
// that it has just read, and would panic if that failed.
func (l *logStore) SetUint64(key []byte, value uint64) error {
	if stored, err := raftlog.StoredUint64(l.Store, key); err == nil && stored == value {
		return nil
	}
	switch err := l.Store.SetUint64(key, value); {
	case err == nil:
		return nil
	case value == bootstrapTerm:
		// During bootstrap, Raft passes this error to a waiting caller through a future. Return the
		// error, because ending the goroutine would block that caller for ever.
		return l.reportFatal("store "+string(key), err)
	default:
		return l.reportFatalAndGoexit("store "+string(key), err)
	}
}

// reportFatalAndGoexit passes err to Options.OnFatal, which stops the process, and then ends the
// calling goroutine. It is for errors on which Raft would panic and print a stack trace instead of
// the cause.
func (l *logStore) reportFatalAndGoexit(op string, err error) error {
	err = l.reportFatal(op, err)
	if l.raftRunning.Load() {
		runtime.Goexit()
	}
	return err
}

func (l *logStore) reportFatal(op string, err error) error {
	err = fmt.Errorf("raftfsm: %s: %w", op, err)
	if !errors.Is(err, bolterrors.ErrDatabaseNotOpen) { // this error is expected after the store was closed
		l.onFatal(err)
	}
	return err
}

// GetLog reads an entry.
//
// After a snapshot install, the log may lack the snapshot's last entry. GetLog then returns a no-op
// entry with the same index and term, which is all that Raft compares. Otherwise a member that has
// uncommitted entries from an old leader would be sent the same snapshot for ever
// (hashicorp/raft#697).
func (l *logStore) GetLog(index uint64, entry *raft.Log) error {
	err := l.Store.GetLog(index, entry)
	if err == nil {
		return nil
	}
	if !errors.Is(err, raft.ErrLogNotFound) {
		return l.reportFatalAndGoexit(fmt.Sprintf("read entry %d", index), err)
	}
	l.mu.Lock()
	base := l.snapshotLastEntry
	l.mu.Unlock()
	if index == 0 || index != base.Index {
		return err
	}
	*entry = raft.Log{Index: base.Index, Term: base.Term, Type: raft.LogNoop}
	return nil
}

// reconcileLogWithSnapshot deletes log entries that may conflict with a snapshot. The snapshot ends
// at the given index and term. If the log has no entry with that index and term, all entries up to
// that index are deleted, because they may never have been committed.
func (l *logStore) reconcileLogWithSnapshot(index, term uint64) error {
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
	l.setSnapshotLastEntry(index, term)
	return nil
}

func (l *logStore) setSnapshotLastEntry(index, term uint64) {
	l.mu.Lock()
	l.snapshotLastEntry = raft.Log{Index: index, Term: term}
	l.mu.Unlock()
}

// size returns the number of entries and bytes in the log.
func (l *logStore) size() (entries uint64, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return uint64(len(l.entrySizes)), l.totalBytes
}

// cachedFirstIndex returns the first index of the log without reading the file.
func (l *logStore) cachedFirstIndex() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.firstIndex
}

// sizeFrom returns the number of entries and bytes from index to the end of the log.
func (l *logStore) sizeFrom(index uint64) (entries uint64, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	sizes := l.entrySizesFrom(index)
	bytes = l.totalBytes
	// subtract the entries before index, which are usually the minority
	for _, size := range l.entrySizes[:len(l.entrySizes)-len(sizes)] {
		bytes -= size
	}
	return uint64(len(sizes)), bytes
}

// BackpressureIndex returns the index that the state machine must apply before the member accepts
// more entries. The goal is a backlog of at most limit bytes of committed but unapplied entries. It
// returns 0 if the backlog is already that small.
func (l *logStore) BackpressureIndex(applied, commit uint64, limit int64) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	end := l.firstIndex + uint64(len(l.entrySizes))
	for index := min(commit+1, end); index > max(applied+1, l.firstIndex); {
		index--
		if limit -= l.entrySizes[index-l.firstIndex]; limit < 0 {
			return index
		}
	}
	return 0
}

// entrySizesFrom returns the sizes of the entries from index on. The caller holds mu.
func (l *logStore) entrySizesFrom(index uint64) []int64 {
	return l.entrySizes[min(max(index, l.firstIndex)-l.firstIndex, uint64(len(l.entrySizes))):]
}

// trailingEntryCount returns how many entries from the end of the log fit in limit bytes, but at
// most n.
func (l *logStore) trailingEntryCount(n uint64, limit int64) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var count uint64
	var sum int64
	for i := len(l.entrySizes) - 1; i >= 0 && count < n; i-- {
		if sum += l.entrySizes[i]; sum > limit {
			break
		}
		count++
	}
	return count
}

// Fingerprint returns the index, term and checksum of an entry, or zero if the log lacks it.
func (l *logStore) Fingerprint(index uint64) transport.Fingerprint {
	var entry raft.Log
	if l.Store.GetLog(index, &entry) != nil {
		return transport.Fingerprint{}
	}
	return transport.Fingerprint(fingerprintOf(&entry))
}

// checkDeleteRange checks that the log entries lo to hi may be deleted. A committed entry may be
// deleted only as part of a prefix that the state file contains. Any other attempt to delete a
// committed entry means that the leader has lost it.
func (n *Node) checkDeleteRange(lo, hi uint64) error {
	first, last, err := raftlog.Bounds(n.logStore)
	if err != nil {
		return err
	}
	state, _ := n.db.FlushedState()
	switch {
	case lo <= n.logStore.Committed() && (lo > first || hi > state.Index):
		return n.rejectCommittedOverwrite(lo)
	case lo <= first && hi >= last:
		return n.memberFile.AllowShortLog(state.Index, state)
	}
	return nil
}
