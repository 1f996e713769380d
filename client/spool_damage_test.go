package client

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/client/spool"
	"github.com/distributed-median-tracker/dmt/internal/api"
)

func TestSpool_DamageIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLives(t)
		l.w.make(func(string, string) trouble { return lost })
		c := l.start(t, Options{})
		for i := range 20 {
			c.Recorder(fmt.Sprint("n", i), RecorderOptions{}).AddInts("m", []int64{1, 2, 3})
		}
		if err := c.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		kill(c)
		path := filepath.Join(l.dir, spool.FileName)
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		raw = bytes.ReplaceAll(raw, []byte("n19"), []byte("x19")) // where the page lay before, too
		if err := os.WriteFile(path, raw, 0o600); err != nil {
			t.Fatal(err)
		}
		l.w.make(nil)
		var text bytes.Buffer
		told := 0
		c = l.start(t, Options{Logger: slog.New(slog.NewTextHandler(&text, nil)), OnDrop: func(d Dropped) {
			if d.Reason == ReasonDamaged {
				told++
			}
		}})
		if err := c.Flush(t.Context()); !refusedFor(err, ReasonDamaged) {
			t.Errorf("Flush = %v, want the damage", err)
		}
		synctest.Wait()
		if n := l.f.sum("m"); n != 57 || told != 1 || !strings.Contains(text.String(), "spool is corrupt") {
			t.Errorf("%d values arrived, told %d times, log:\n%s", n, told, text.String())
		}
		closeNow(t, c)
	})
}

func TestSpool_FullDiskStopsNeitherCountingNorTruth(t *testing.T) {
	t.Parallel()
	for _, torn := range []bool{false, true} {
		for _, killed := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				l := newLives(t)
				l.w.make(func(string, string) trouble { return lost })
				c := l.start(t, Options{})
				disk := replaceDisk(c, torn)
				rec := c.Recorder("n1", RecorderOptions{})
				rec.AddIntAt("m", time.Unix(0, 0), 1) // on disk, not sent
				if err := c.Sync(t.Context()); err != nil {
					t.Fatal(err)
				}
				disk.set(c, true)
				l.w.make(nil)
				rec.AddIntAt("m", time.Unix(10, 0), 2)
				if err := c.Sync(t.Context()); !errors.Is(err, errFull) {
					t.Errorf("Sync with a full disk = %v", err)
				}
				if err := rec.Err(); !errors.Is(err, errFull) {
					t.Errorf("Err with a full disk = %v", err)
				}
				time.Sleep(5 * time.Minute)
				rec.AddIntAt("m", time.Unix(20, 0), 3) // new: passes
				time.Sleep(time.Minute)
				synctest.Wait()
				if l.f.rows[row{"m", "n1", 20}] == nil {
					t.Error("what is new waits for the disk")
				}
				if killed {
					kill(c)
					c = l.start(t, Options{})
				} else {
					disk.set(c, false)
					time.Sleep(time.Minute)
				}
				err := c.Close(t.Context())
				// A batch that was made smaller under its number is told of, and
				// counted in its smaller form.
				if err != nil && !(killed && torn && refusedFor(err, api.ReasonConflict)) {
					t.Errorf("torn %v, killed %v: Close = %v", torn, killed, err)
				}
				for start := range int64(3) {
					s := l.f.rows[row{"m", "n1", 10 * start}]
					if s != nil && s.Count() > 1 || s == nil && !killed {
						t.Errorf("torn %v, killed %v: bucket %d: %v", torn, killed, start, s)
					}
				}
				if !killed {
					empty(t, l.dir)
				}
			})
		}
	}
}

// TestSpool_WhatTheFileHoldsIsNotSentUnrecorded: the disk fails at the moment
// at which a sketch that is in the file already becomes part of a batch.
func TestSpool_WhatTheFileHoldsIsNotSentUnrecorded(t *testing.T) {
	t.Parallel()
	for _, torn := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l := newLives(t)
			l.w.make(func(string, string) trouble { return lost })
			c := l.start(t, Options{})
			disk := replaceDisk(c, torn)
			rec := c.Recorder("n1", RecorderOptions{FlushEvery: time.Second})
			rec.AddInt("m", 1)
			if err := c.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			disk.set(c, true)
			l.w.make(nil)
			time.Sleep(2*time.Minute + time.Second/2)
			synctest.Wait()
			if disk.failed == 0 || l.f.sum("m") != 0 {
				t.Errorf("torn %v: %d commits failed, %d values were sent; want some and none", torn, disk.failed, l.f.sum("m"))
			}
			kill(c)
			c = l.start(t, Options{})
			if err := c.Flush(t.Context()); err != nil && !(torn && refusedFor(err, api.ReasonConflict)) {
				t.Error(err)
			}
			if n := l.f.sum("m"); n > 1 || n == 0 && !torn {
				t.Errorf("torn %v: %d values arrived, want 1", torn, n)
			}
			closeNow(t, c)
		})
	}
}

// faulty is a store whose disk is full at times.
type faulty struct {
	record.Store
	full   bool
	torn   bool // what fails has reached the file all the same
	failed int
}

var errFull = errors.New("no space left on device")

func (s *faulty) Commit(put []record.Record, remove [][]byte) error {
	if s.full {
		s.failed++
		if s.torn {
			if err := s.Store.Commit(put, remove); err != nil {
				return err
			}
		}
		return errFull
	}
	return s.Store.Commit(put, remove)
}

func (s *faulty) Rewrite(all []record.Record) (bool, error) {
	if s.full {
		s.failed++
		return false, errFull
	}
	return s.Store.Rewrite(all)
}

// replaceDisk puts a faulty disk under a client's spool.
func replaceDisk(c *Client, torn bool) *faulty {
	c.sender.spool.commitMu.Lock()
	defer c.sender.spool.commitMu.Unlock()
	disk := &faulty{Store: c.sender.spool.store, torn: torn}
	c.sender.spool.store = disk
	return disk
}

func (s *faulty) set(c *Client, full bool) {
	c.sender.spool.commitMu.Lock()
	defer c.sender.spool.commitMu.Unlock()
	s.full = full
}

// stalled is a store whose commits wait until resume is closed.
type stalled struct {
	record.Store
	resume chan struct{}
}

func (s stalled) Commit(put []record.Record, remove [][]byte) error {
	<-s.resume
	return s.Store.Commit(put, remove)
}

func TestSpool_KilledWhileABatchWaitsForTheDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLives(t)
		c := l.start(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("m", 1)
		flush(t, rec)
		time.Sleep(time.Minute)
		resume := make(chan struct{})
		c.sender.spool.commitMu.Lock()
		c.sender.spool.store = stalled{c.sender.spool.store, resume}
		c.sender.spool.commitMu.Unlock()

		rec.AddInt("m", 2)
		time.Sleep(time.Minute)
		time.AfterFunc(time.Second, func() { close(resume) })
		kill(c)
		if n := l.f.sum("m"); n != 1 {
			t.Errorf("%d values arrived before the commit, want 1", n)
		}
		closeWell(t, l.start(t, Options{}))
		if n := l.f.sum("m"); n != 2 {
			t.Errorf("%d values arrived after the restart, want 2", n)
		}
	})
}
