package storage

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

const (
	// streamStallTimeout is how long a stream may stand still before it is cut: it keeps pages of
	// the file from being used again.
	streamStallTimeout = 30 * time.Second

	streamBuffer = 1 << 20
)

// Stream writes the flushed file to w, from one read transaction and without a
// copy of the database. What the head holds is not part of it.
func (db *DB) Stream(ctx context.Context, w io.Writer) (n int64, err error) {
	r, _, _, err := db.OpenStream(ctx)
	if err != nil {
		return 0, err
	}
	n, err = io.CopyBuffer(w, onlyReader{r}, make([]byte, streamBuffer))
	return n, errors.Join(err, r.Close())
}

// onlyReader keeps io.Copy to the buffer that it was given.
type onlyReader struct{ io.Reader }

// OpenStream returns the flushed file as a stream of size bytes, and what it
// holds. The stream has to be closed. Close of the DB, the end of ctx, a reader that
// takes nothing for 30 s and BoundStreams cut it: Read then returns ErrClosed, the
// error of ctx, or ErrSlow.
func (db *DB) OpenStream(ctx context.Context) (io.ReadCloser, FlushedState, int64, error) {
	s := &snapshotReader{db: db}
	db.mu.Lock()
	err := db.checkUsable()
	if err == nil {
		s.file = db.file
		s.file.Acquire() // the current generation is not retired
		db.streams[s] = struct{}{}
	}
	db.mu.Unlock()
	if err != nil {
		return nil, FlushedState{}, 0, err
	}
	var f FlushedState
	s.mu.Lock()
	err = fileops.Guard(func() error {
		if s.err != nil {
			return s.err // cut already
		}
		var err error
		if s.tx, err = s.file.Begin(false); err != nil {
			return err
		}
		s.size = s.tx.Size()
		s.metaPages, err = boltfile.MetaPages(s.tx, 2*s.file.Info().PageSize)
		if err == nil {
			f, err = readFlushedState(s.tx)
		}
		return err
	})
	s.watchdog = time.AfterFunc(streamStallTimeout, s.checkProgress)
	s.stopContextWatch = context.AfterFunc(ctx, func() { s.abort(ctx.Err()) })
	s.mu.Unlock()
	if err != nil {
		s.abort(err)
		return nil, FlushedState{}, 0, errors.Join(err, s.Close())
	}
	return s, f, s.size, nil
}

// snapshotReader reads the pages of one transaction. No lock is held while its reader
// does something else, so that it can be cut at any time.
type snapshotReader struct {
	db               *DB
	stopContextWatch func() bool
	watchdog         *time.Timer

	mu                sync.Mutex // guards what follows
	file              *boltfile.File
	tx                *bbolt.Tx
	ended             bool // tx and gen are given back
	metaPages         []byte
	size              int64
	offset            int64
	lastCheckedOffset int64 // at when the watchdog last looked
	err               error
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
		p = p[:min(int64(len(p)), s.size-s.offset)]
		n, err = s.file.Disk.ReadAt(p, s.offset)
	}
	s.offset += int64(n)
	switch {
	case errors.Is(err, io.EOF):
		err = io.ErrUnexpectedEOF // the file is shorter than its pages
	case err == nil && s.offset == s.size:
		s.err = io.EOF
		s.release()
	}
	return n, err
}

// Close gives back what the stream holds.
func (s *snapshotReader) Close() error {
	s.abort(ErrClosed)
	s.stopContextWatch()
	s.watchdog.Stop()
	s.db.mu.Lock()
	delete(s.db.streams, s)
	s.db.mu.Unlock()
	return nil
}

// abort ends the stream: its reader gets err.
func (s *snapshotReader) abort(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		s.err = err
	}
	s.release()
}

func (s *snapshotReader) release() {
	if s.ended {
		return
	}
	s.ended = true
	if s.tx != nil {
		// A read transaction that ends twice is the only error there is.
		_ = s.tx.Rollback()
	}
	s.file.Release()
}

func (s *snapshotReader) checkProgress() {
	s.mu.Lock()
	stuck, ended := s.offset == s.lastCheckedOffset, s.ended
	s.lastCheckedOffset = s.offset
	s.mu.Unlock()
	switch {
	case ended:
	case stuck:
		s.db.log.Warn("stream cut: it does not move", "at", s.lastCheckedOffset, "size", s.size)
		s.abort(ErrSlow)
	default:
		s.watchdog.Reset(streamStallTimeout)
	}
}

// BoundStreams cuts the streams that keep more than most bytes of the disk from being
// used again: pages that only streams still read, or a file that was replaced.
func (db *DB) BoundStreams(most int64) {
	pages := db.fileBytes(func(g *boltfile.File) int64 {
		return int64(g.Stats().PendingPageN) * int64(g.Info().PageSize)
	})
	db.mu.RLock()
	file, streams := db.file, slices.Collect(maps.Keys(db.streams))
	db.mu.RUnlock()
	for _, s := range streams {
		s.mu.Lock()
		held, ended := pages, s.ended
		if s.file != file {
			held = s.size
		}
		s.mu.Unlock()
		if held > most && !ended {
			db.log.Warn("stream cut: it keeps too much of the disk", "held_bytes", held, "most", most)
			s.abort(ErrSlow)
		}
	}
}
