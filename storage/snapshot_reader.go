package storage

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

const (
	// snapshotStallTimeout is how long a snapshot reader may make no progress before it is aborted.
	// An open reader prevents the reuse of freed pages.
	snapshotStallTimeout = 30 * time.Second

	snapshotBufferBytes = 1 << 20
)

// Stream writes the state file to w from one read transaction, without making a copy on disk. The
// head is not included.
func (db *DB) Stream(ctx context.Context, w io.Writer) (n int64, err error) {
	r, _, _, err := db.OpenStream(ctx)
	if err != nil {
		return 0, err
	}
	n, err = io.CopyBuffer(w, readerWithoutWriteTo{r}, make([]byte, snapshotBufferBytes))
	return n, errors.Join(err, r.Close())
}

// readerWithoutWriteTo hides WriteTo, so that io.CopyBuffer uses the given buffer.
type readerWithoutWriteTo struct{ io.Reader }

// OpenStream returns a reader for a snapshot of the state file, with its FlushedState and its size
// in bytes. The caller must close the reader. Read returns ErrClosed after the DB is closed, ctx's
// error after ctx is done, and ErrSlow after 30 s without progress or when BoundStreams aborts it.
func (db *DB) OpenStream(ctx context.Context) (io.ReadCloser, FlushedState, int64, error) {
	file, err := db.acquireFile()
	if err != nil {
		return nil, FlushedState{}, 0, err
	}
	s := &snapshotReader{file: file, log: db.log, openReaders: &db.snapshotReaders}
	f, err := s.begin(ctx)
	// A concurrent Close either finds the reader registered, or has already stopped the DB.
	if err = cmp.Or(err, db.stoppedError()); err != nil {
		return nil, FlushedState{}, 0, errors.Join(err, s.Close())
	}
	return s, f, s.sizeBytes, nil
}

// snapshotReader reads the pages of one transaction. It holds no lock between reads, so it can be
// aborted at any time.
type snapshotReader struct {
	file             *boltfile.File
	log              *slog.Logger
	openReaders      *readerSet[*snapshotReader]
	stopContextWatch func() bool
	stallTimer       *time.Timer

	mu                sync.Mutex // guards the fields below
	tx                *bbolt.Tx
	released          bool // true once tx and file have been released
	metaPages         []byte
	sizeBytes         int64
	offset            int64
	lastCheckedOffset int64 // value of offset at the last call of checkProgress
	err               error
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
	}
	s.file.Release()
}

func (s *snapshotReader) checkProgress() {
	s.mu.Lock()
	stuck, ended := s.offset == s.lastCheckedOffset, s.released
	s.lastCheckedOffset = s.offset
	s.mu.Unlock()
	switch {
	case ended:
	case stuck:
		s.log.Warn("snapshot stream aborted: no progress", "at", s.lastCheckedOffset, "size", s.sizeBytes)
		s.abort(ErrSlow)
	default:
		s.stallTimer.Reset(snapshotStallTimeout)
	}
}

// BoundStreams aborts the snapshot readers that pin more than most bytes of disk space, either as
// freed pages or as a replaced file.
func (db *DB) BoundStreams(most int64) {
	file, err := db.acquireFile()
	if err != nil {
		return
	}
	defer file.Release()
	for _, s := range db.snapshotReaders.list() {
		s.abortIfHolding(most, file)
	}
}

// abortIfHolding aborts the reader if it pins more than most bytes. current is the DB's file.
func (s *snapshotReader) abortIfHolding(most int64, current *boltfile.File) {
	s.mu.Lock()
	held, ended := s.sizeBytes, s.released
	s.mu.Unlock()
	if s.file == current {
		held = int64(current.Stats().PendingPageN) * int64(current.Info().PageSize)
	}
	if held > most && !ended {
		s.log.Warn("snapshot stream aborted: it pins too much disk space", "held_bytes", held, "most", most)
		s.abort(ErrSlow)
	}
}
