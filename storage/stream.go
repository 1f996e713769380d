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
	// stuckTime is how long a stream may stand still before it is cut: it keeps pages of
	// the file from being used again.
	stuckTime = 30 * time.Second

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
	s := &stream{db: db}
	db.mu.Lock()
	err := db.usable()
	if err == nil {
		s.gen = db.gen
		s.gen.Acquire() // the current generation is not retired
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
		if s.tx, err = s.gen.Begin(false); err != nil {
			return err
		}
		s.size = s.tx.Size()
		s.front, err = boltfile.MetaPages(s.tx, 2*s.gen.Info().PageSize)
		if err == nil {
			f, err = flushed(s.tx)
		}
		return err
	})
	s.watchdog = time.AfterFunc(stuckTime, s.watch)
	s.uncancel = context.AfterFunc(ctx, func() { s.cut(ctx.Err()) })
	s.mu.Unlock()
	if err != nil {
		s.cut(err)
		return nil, FlushedState{}, 0, errors.Join(err, s.Close())
	}
	return s, f, s.size, nil
}

// stream reads the pages of one transaction. No lock is held while its reader
// does something else, so that it can be cut at any time.
type stream struct {
	db       *DB
	uncancel func() bool
	watchdog *time.Timer

	mu    sync.Mutex // guards what follows
	gen   *boltfile.File
	tx    *bbolt.Tx
	ended bool // tx and gen are given back
	front []byte
	size  int64
	at    int64
	moved int64 // at when the watchdog last looked
	err   error
}

// Read reads the next bytes of the file.
func (s *stream) Read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return 0, s.err
	}
	n, err := 0, error(nil)
	if s.at < int64(len(s.front)) {
		n = copy(p, s.front[s.at:])
	} else {
		p = p[:min(int64(len(p)), s.size-s.at)]
		n, err = s.gen.Disk.ReadAt(p, s.at)
	}
	s.at += int64(n)
	switch {
	case errors.Is(err, io.EOF):
		err = io.ErrUnexpectedEOF // the file is shorter than its pages
	case err == nil && s.at == s.size:
		s.err = io.EOF
		s.end()
	}
	return n, err
}

// Close gives back what the stream holds.
func (s *stream) Close() error {
	s.cut(ErrClosed)
	s.uncancel()
	s.watchdog.Stop()
	s.db.mu.Lock()
	delete(s.db.streams, s)
	s.db.mu.Unlock()
	return nil
}

// cut ends the stream: its reader gets err.
func (s *stream) cut(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		s.err = err
	}
	s.end()
}

func (s *stream) end() {
	if s.ended {
		return
	}
	s.ended = true
	if s.tx != nil {
		// A read transaction that ends twice is the only error there is.
		_ = s.tx.Rollback()
	}
	s.gen.Release()
}

func (s *stream) watch() {
	s.mu.Lock()
	stuck, ended := s.at == s.moved, s.ended
	s.moved = s.at
	s.mu.Unlock()
	switch {
	case ended:
	case stuck:
		s.db.log.Warn("stream cut: it does not move", "at", s.moved, "size", s.size)
		s.cut(ErrSlow)
	default:
		s.watchdog.Reset(stuckTime)
	}
}

// BoundStreams cuts the streams that keep more than most bytes of the disk from being
// used again: pages that only streams still read, or a file that was replaced.
func (db *DB) BoundStreams(most int64) {
	pages := db.fileBytes(func(g *boltfile.File) int64 {
		return int64(g.Stats().PendingPageN) * int64(g.Info().PageSize)
	})
	db.mu.RLock()
	gen, streams := db.gen, slices.Collect(maps.Keys(db.streams))
	db.mu.RUnlock()
	for _, s := range streams {
		s.mu.Lock()
		held, ended := pages, s.ended
		if s.gen != gen {
			held = s.size
		}
		s.mu.Unlock()
		if held > most && !ended {
			db.log.Warn("stream cut: it keeps too much of the disk", "held_bytes", held, "most", most)
			s.cut(ErrSlow)
		}
	}
}
