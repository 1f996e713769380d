package client

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/client/spool"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

func TestSpool_DamageIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, Options{})
		for i := range 20 {
			c.Recorder(fmt.Sprint("n", i), RecorderOptions{}).AddInts("m", []int64{1, 2, 3})
		}
		if err := c.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		clienthook.Of(c).Kill()
		path := filepath.Join(l.dir, spool.FileName)
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		raw = bytes.ReplaceAll(raw, []byte("n19"), []byte("x19")) // also corrupts stale copies of the page
		if err := os.WriteFile(path, raw, 0o600); err != nil {
			t.Fatal(err)
		}
		l.w.setFaults(nil)
		var text bytes.Buffer
		reported := 0
		c = l.start(t, Options{Logger: slog.New(slog.NewTextHandler(&text, nil)), OnDrop: func(d Dropped) {
			if d.Reason == ReasonDamaged {
				reported++
			}
		}})
		if err := c.Flush(t.Context()); !isRefusedFor(err, ReasonDamaged) {
			t.Errorf("Flush = %v, want the corruption", err)
		}
		synctest.Wait()
		if n := l.f.valueCount("m"); n != 57 || reported != 1 || !strings.Contains(text.String(), "spool is corrupt") {
			t.Errorf("%d values arrived, %d reports, log:\n%s", n, reported, text.String())
		}
		closeNow(t, c)
	})
}

func TestSpool_FullDiskNeitherBlocksNorDuplicates(t *testing.T) {
	t.Parallel()
	for _, torn := range []bool{false, true} {
		for _, killed := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				l := newSpoolFixture(t)
				l.w.setFaults(func(string, string) fault { return lostRequest })
				c := l.start(t, Options{})
				disk := replaceDisk(c, torn)
				rec := c.Recorder("n1", RecorderOptions{})
				rec.AddIntAt("m", time.Unix(0, 0), 1) // spooled but not sent
				if err := c.Sync(t.Context()); err != nil {
					t.Fatal(err)
				}
				disk.set(c, true)
				l.w.setFaults(nil)
				rec.AddIntAt("m", time.Unix(10, 0), 2)
				if err := c.Sync(t.Context()); !errors.Is(err, errFull) {
					t.Errorf("Sync with a full disk = %v", err)
				}
				if err := rec.Err(); !errors.Is(err, errFull) {
					t.Errorf("Err with a full disk = %v", err)
				}
				time.Sleep(5 * time.Minute)
				rec.AddIntAt("m", time.Unix(20, 0), 3) // a new value bypasses the spool
				synctest.Sleep(time.Minute)
				if l.f.rows[row{"m", "n1", 20}] == nil {
					t.Error("a new value was not sent while the disk was full")
				}
				if killed {
					clienthook.Of(c).Kill()
					c = l.start(t, Options{})
				} else {
					disk.set(c, false)
					time.Sleep(time.Minute)
				}
				err := c.Close(t.Context())
				if err != nil {
					t.Errorf("torn %v, killed %v: Close = %v", torn, killed, err)
				}
				for start := range int64(3) {
					s := l.f.rows[row{"m", "n1", 10 * start}]
					if s != nil && s.Count() > 1 || s == nil && !killed {
						t.Errorf("torn %v, killed %v: bucket %d: %v", torn, killed, start, s)
					}
				}
				if !killed {
					checkSpoolEmpty(t, l.dir)
				}
			})
		}
	}
}

// The disk fails just as a spooled delta is put into a batch. The batch must not be sent.
func TestSpool_StoredDeltaWaitsForCommit(t *testing.T) {
	t.Parallel()
	for _, torn := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l := newSpoolFixture(t)
			l.w.setFaults(func(string, string) fault { return lostRequest })
			c := l.start(t, Options{})
			disk := replaceDisk(c, torn)
			rec := c.Recorder("n1", RecorderOptions{FlushEvery: time.Second})
			rec.AddInt("m", 1)
			if err := c.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			disk.set(c, true)
			l.w.setFaults(nil)
			synctest.Sleep(2*time.Minute + time.Second/2)
			if disk.failed == 0 || l.f.valueCount("m") != 0 {
				t.Errorf("torn %v: %d commits failed, %d values were sent; want some and none", torn, disk.failed, l.f.valueCount("m"))
			}
			clienthook.Of(c).Kill()
			c = l.start(t, Options{})
			if err := c.Flush(t.Context()); err != nil {
				t.Error(err)
			}
			if n := l.f.valueCount("m"); n != 1 {
				t.Errorf("torn %v: %d values arrived, want 1", torn, n)
			}
			closeNow(t, c)
		})
	}
}

// faultyStore is a store that can simulate a disk so full that it cannot even rename or truncate a file.
type faultyStore struct {
	record.Store
	full   bool
	torn   bool // failed commits still reach the file
	failed int

	allowsRenames bool // and truncations, as an ordinary full disk does
}

var errFull = errors.New("no space left on device")

func (s *faultyStore) Commit(put iter.Seq[record.Record], remove [][]byte) (bool, error) {
	if s.full {
		s.failed++
		if s.torn {
			if _, err := s.Store.Commit(put, remove); err != nil {
				return true, err
			}
		}
		return s.torn, errFull
	}
	return s.Store.Commit(put, remove)
}

func (s *faultyStore) Rewrite(all iter.Seq[record.Record]) (bool, error) {
	if s.full {
		s.failed++
		return false, errFull
	}
	return s.Store.Rewrite(all)
}

func (s *faultyStore) Mark(m *record.Mark) error {
	if s.full && !s.allowsRenames {
		return errFull
	}
	return s.Store.Mark(m)
}

func (s *faultyStore) Clear() error {
	if s.full && !s.allowsRenames {
		return errFull
	}
	return s.Store.Clear()
}

// replaceDisk wraps a client's spool store in a faultyStore.
func replaceDisk(c *Client, torn bool) *faultyStore {
	c.sender.spool.commitMu.Lock()
	defer c.sender.spool.commitMu.Unlock()
	disk := &faultyStore{Store: c.sender.spool.store, torn: torn}
	c.sender.spool.store = disk
	return disk
}

func (s *faultyStore) set(c *Client, full bool) {
	c.sender.spool.commitMu.Lock()
	defer c.sender.spool.commitMu.Unlock()
	s.full = full
}

// stalledStore is a store whose commits block until resume is closed.
type stalledStore struct {
	record.Store
	resume chan struct{}
}

func (s stalledStore) Commit(put iter.Seq[record.Record], remove [][]byte) (bool, error) {
	<-s.resume
	return s.Store.Commit(put, remove)
}

func TestSpool_KilledWhileABatchWaitsForTheDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("m", 1)
		flush(t, rec)
		time.Sleep(time.Minute)
		resume := make(chan struct{})
		c.sender.spool.commitMu.Lock()
		c.sender.spool.store = stalledStore{c.sender.spool.store, resume}
		c.sender.spool.commitMu.Unlock()

		rec.AddInt("m", 2)
		time.Sleep(time.Minute)
		time.AfterFunc(time.Second, func() { close(resume) })
		clienthook.Of(c).Kill()
		if n := l.f.valueCount("m"); n != 1 {
			t.Errorf("%d values arrived before the commit, want 1", n)
		}
		mustClose(t, l.start(t, Options{}))
		if n := l.f.valueCount("m"); n != 2 {
			t.Errorf("%d values arrived after the restart, want 2", n)
		}
	})
}

// drainSpy is a valueSource without values. It records the bucket under which it was drained.
type drainSpy struct {
	valueSource
	starts []int64
}

func (d *drainSpy) drain(start int64, _ sketchConsumer) { d.starts = append(d.starts, start) }

// If the bucket ends while Sync waits for its turn, the values that Sync takes belong to the new
// bucket.
func TestSync_UsesTheBucketThatIsOpenAtTheDrain(t *testing.T) {
	c := newSpoolFixture(t).start(t, Options{})
	defer clienthook.Of(c).Kill()
	s, spy := c.sender, &drainSpy{}
	s.mu.Lock() // registerSource would start the ticker, which rotates buckets itself
	s.sources[&sourceState{sender: s, source: spy}] = struct{}{}
	s.openBucketStart = 100
	s.mu.Unlock()

	s.drainMu.Lock()
	done := make(chan error)
	go func() { done <- c.Sync(t.Context()) }()
	// synctest.Wait does not wait for a goroutine that is blocked on a mutex, so look at the stacks.
	blocked := regexp.MustCompile(`\[sync\.Mutex\.Lock.*\n(.+\n)*.*syncSpool`)
	for stacks := make([]byte, 16<<20); !blocked.Match(stacks[:runtime.Stack(stacks, true)]); {
		time.Sleep(time.Millisecond)
	}
	s.mu.Lock()
	s.openBucketStart = 110
	s.mu.Unlock()
	s.drainMu.Unlock()

	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if want := []int64{presentKey(110)}; !slices.Equal(spy.starts, want) {
		t.Errorf("Sync drained into the buckets %v, want %v", spy.starts, want)
	}
}
