package storage

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// stopSignal tells readers and waiters that the DB has been closed or has failed.
type stopSignal struct {
	stopOnce  sync.Once
	stopped   chan struct{}
	stopCause error // set before stopped is closed
}

// stop gives the signal. It returns false, and keeps the earlier cause, if it was given before.
func (s *stopSignal) stop(cause error) (first bool) {
	s.stopOnce.Do(func() {
		s.stopCause, first = cause, true
		close(s.stopped)
	})
	return first
}

// stoppedError returns the cause of the stop, or nil before it.
func (s *stopSignal) stoppedError() error {
	select {
	case <-s.stopped:
		return s.stopCause
	default:
		return nil
	}
}

// checkAborted returns an error if ctx is done or the DB has stopped.
func (s *stopSignal) checkAborted(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	default:
		return s.stoppedError()
	}
}

// readerSet tracks open readers of the file. The zero value is empty.
type readerSet[R comparable] struct {
	mu       sync.Mutex
	openedAt map[R]time.Time
}

func (o *readerSet[R]) add(reader R) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.openedAt == nil {
		o.openedAt = make(map[R]time.Time)
	}
	o.openedAt[reader] = time.Now()
}

func (o *readerSet[R]) remove(reader R) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.openedAt, reader)
}

func (o *readerSet[R]) stats() (n int, oldest time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, since := range o.openedAt {
		oldest = max(oldest, time.Since(since))
	}
	return len(o.openedAt), oldest
}

// list returns the readers, oldest first.
func (o *readerSet[R]) list() []R {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.SortedFunc(maps.Keys(o.openedAt), func(a, b R) int { return o.openedAt[a].Compare(o.openedAt[b]) })
}

const (
	// snapshotStallTimeout is how long a snapshot reader may make no progress before it is aborted.
	// An open reader prevents the reuse of freed pages.
	snapshotStallTimeout = 30 * time.Second
)

// snapshotReader reads the pages of one transaction. It holds no lock between reads, so it can be
// aborted at any time.
type snapshotReader struct {
	file             *boltfile.File
	log              *slog.Logger
	openReaders      *readerSet[*snapshotReader]
	stopContextWatch func() bool
	stallTimer       *time.Timer

	mu        sync.Mutex // guards the fields below
	tx        *bbolt.Tx
	pin       *boltfile.Pin
	released  bool // true once tx and file have been released
	metaPages []byte
	sizeBytes int64
	offset    int64
	wasRead   bool // since the last call of checkProgress
	err       error
}

// begin registers the reader and opens its transaction. The caller must call Close even after an error.
func (s *snapshotReader) begin(ctx context.Context) (f FlushedState, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.openReaders.add(s)
	err = fileops.Guard(func() error {
		if s.tx, err = s.file.Begin(false); err != nil {
			return err
		}
		s.pin = s.file.Pin(s.tx)
		s.sizeBytes = s.tx.Size()
		s.metaPages, err = boltfile.MetaPages(s.tx, 2*s.file.Info().PageSize)
		if err == nil {
			f, err = readFlushedState(s.tx)
		}
		return err
	})
	s.stallTimer = time.AfterFunc(snapshotStallTimeout, s.checkProgress)
	s.stopContextWatch = context.AfterFunc(ctx, func() { s.abort(ctx.Err()) })
	return f, err
}

// Read reads the next bytes of the file.
func (s *snapshotReader) Read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return 0, s.err
	}
	s.wasRead = true

	n, err := 0, error(nil)
	if s.offset < int64(len(s.metaPages)) {
		n = copy(p, s.metaPages[s.offset:])
	} else {
		p = p[:min(int64(len(p)), s.sizeBytes-s.offset)]
		n, err = s.file.Disk.ReadAt(p, s.offset)
	}
	s.offset += int64(n)
	switch {
	case errors.Is(err, io.EOF):
		err = io.ErrUnexpectedEOF // the file is truncated
	case err == nil && s.offset == s.sizeBytes:
		s.err = io.EOF
		s.release()
	}
	return n, err
}

// Close releases the transaction and the file.
func (s *snapshotReader) Close() error {
	s.abort(ErrClosed)
	s.stopContextWatch()
	s.stallTimer.Stop()
	s.openReaders.remove(s)
	return nil
}

// abort releases the snapshot and makes later reads return err.
func (s *snapshotReader) abort(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		s.err = err
	}
	s.release()
}

func (s *snapshotReader) release() {
	if s.released {
		return
	}
	s.released = true
	if s.tx != nil {
		// Rollback fails only if the transaction has already ended.
		_ = s.tx.Rollback()
		s.pin.Release()
	}
	s.file.Release()
}

func (s *snapshotReader) checkProgress() {
	s.mu.Lock()
	stuck, ended := !s.wasRead, s.released
	offset := s.offset
	s.wasRead = false
	s.mu.Unlock()
	switch {
	case ended:
	case stuck:
		s.log.Warn("snapshot stream aborted: no progress", "at", offset, "size", s.sizeBytes)
		s.abort(ErrSlow)
	default:
		s.stallTimer.Reset(snapshotStallTimeout)
	}
}

// abortIfHolding aborts the reader if it pins more than most bytes.
func (s *snapshotReader) abortIfHolding(most int64) {
	s.mu.Lock()
	pin := s.pin
	s.mu.Unlock()

	if held, isOver := pinsMoreThan(pin, most); isOver {
		s.log.Warn("snapshot stream aborted: it pins too much disk space", "held_bytes", held, "most", most)
		s.abort(ErrSlow)
	}
}

// exportReader is the read transaction of an export or a streamed query.
type exportReader struct {
	pin   *boltfile.Pin
	abort func()

	// sparedUntil lets ordinary queries finish on a full disk, where no page may be pinned.
	sparedUntil time.Time
}

// abortIfHolding aborts the export if it pins more than most bytes.
func (e *exportReader) abortIfHolding(most int64, log *slog.Logger) {
	if held, isOver := pinsMoreThan(e.pin, most); isOver && !time.Now().Before(e.sparedUntil) {
		log.Warn("export aborted: it pins too much disk space", "held_bytes", held, "most", most)
		e.pin.Release()
		e.abort()
	}
}

// pinsMoreThan judges only the oldest reader of a file, which pins the pages of all others too. A backup
// is thus not aborted in place of an export, which has another limit. pin may be nil.
func pinsMoreThan(pin *boltfile.Pin, most int64) (held int64, isOver bool) {
	if pin == nil || !pin.IsOldest() {
		return 0, false
	}
	held = pin.Bytes()
	return held, held > most
}

// pinnedExportError is the ErrSlowReader of an export that pins too much disk space.
type pinnedExportError struct{}

func (pinnedExportError) Error() string {
	return "storage: export aborted: the old pages that it needs take half of the member's free disk above its reserve; " +
		"export shorter windows, use another member, or add disk space"
}

func (pinnedExportError) Unwrap() error { return ErrSlowReader }
