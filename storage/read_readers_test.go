package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// streamTo writes a snapshot to a new file in the DB's directory.
func streamTo(t failer, db *DB) string {
	t.Helper()
	path := filepath.Join(filepath.Dir(db.path), "incoming.db")
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := writeSnapshot(db, f); err != nil {
		t.Fatal(fmt.Errorf("write a snapshot: %w", err))
	}
	return path
}

func TestStream_SlowReaderDoesNotBlockWriters(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(0, 1, 0, newDelta("m", "a", 0, 1))))
	mustFlush(t, db)
	r, f, size, err := db.OpenStream(ctx)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if f.Index != 2 || f.Cluster.ID != "test" {
		t.Errorf("OpenStream = %+v, want the state at index 2", f)
	}
	first := make([]byte, 100)
	if _, err := io.ReadFull(r, first); err != nil {
		t.Fatal(err)
	}
	// While the reader hangs, all other operations continue and the file grows.
	for i := range uint64(50) {
		var ds []Delta
		for n := range 200 {
			ds = append(ds, newDelta("m", fmt.Sprint(n), int64(i)*10, int64(n), 5))
		}
		mustApply(t, db, batches(3+i, 0, batch(0, 2+i, 0, ds...)))
		mustFlush(t, db)
	}
	rest, err := io.ReadAll(r)
	if err != nil || int64(len(first)+len(rest)) != size {
		t.Fatalf("the stream has %d bytes (%v), want %d", len(first)+len(rest), err, size)
	}
	path := filepath.Join(t.TempDir(), "streamed.db")
	if err := os.WriteFile(path, append(first, rest...), 0o600); err != nil {
		t.Fatal(err)
	}
	if f, err := VerifyFile(path); err != nil || f.Index != 2 {
		t.Errorf("VerifyFile of the stream = %+v, %v, want index 2", f, err)
	}
}

func TestClose_DoesNotWaitForReaders(t *testing.T) { synctest.Test(t, closeWithOpenReaders) }

func closeWithOpenReaders(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(0, 1, 0, newDelta("m", "a", 0, 1))))
	mustFlush(t, db)
	r, _, _, err := db.OpenStream(ctx)
	if err != nil {
		t.Fatal(err)
	}
	var once sync.Once
	entered, leave, left := make(chan struct{}), make(chan struct{}), make(chan error)
	go func() {
		_, err := db.Walk(ctx, func(Row) error {
			once.Do(func() { close(entered) })
			<-leave
			return nil
		})
		left <- err
	}()
	<-entered
	began := time.Now()
	if err := db.Close(); err != nil {
		t.Errorf("Close = %v", err)
	}
	if took := time.Since(began); took > closeTimeout {
		t.Errorf("Close took %v", took)
	}
	if _, err := r.Read(make([]byte, 10)); !errors.Is(err, ErrClosed) {
		t.Errorf("Read after Close = %v, want ErrClosed", err)
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
	close(leave)
	if err := <-left; !errors.Is(err, ErrClosed) {
		t.Errorf("Walk = %v, want ErrClosed", err)
	}
	<-db.file.Closed // the last reader closed the file
	if err := db.Close(); err != nil {
		t.Errorf("second Close = %v", err)
	}
}

func TestStream_AbortsWhenStalledOrCancelled(t *testing.T) {
	db := newDB(t)
	mustFlush(t, db)
	synctest.Test(t, func(t *testing.T) {
		r, _, _, err := db.OpenStream(context.Background())
		if err != nil {
			t.Fatal(err)
		}
		synctest.Sleep(snapshotStallTimeout + time.Second) // sleeps in fake time
		if _, err := r.Read(make([]byte, 10)); !errors.Is(err, ErrSlow) {
			t.Errorf("Read = %v, want ErrSlow", err)
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		if r, _, _, err = db.OpenStream(ctx); err != nil {
			t.Fatal(err)
		}
		cancel()
		synctest.Wait()
		if _, err := r.Read(make([]byte, 10)); !errors.Is(err, context.Canceled) {
			t.Errorf("Read = %v, want context.Canceled", err)
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
	if db.file.Readers() != 0 || len(db.snapshotReaders.list()) != 0 {
		t.Errorf("%d references and %d streams are left", db.file.Readers(), len(db.snapshotReaders.list()))
	}
}

// A snapshot reader that makes progress has no time limit, until it pins too much disk space.
func TestStream_IsBoundedByDiskSpaceNotTime(t *testing.T) {
	db := newDB(t)
	mustFlush(t, db)
	synctest.Test(t, func(t *testing.T) {
		r, _, _, err := db.OpenStream(context.Background())
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		for range 10 {
			time.Sleep(snapshotStallTimeout - time.Second)
			if _, err := r.Read(make([]byte, 10)); err != nil {
				t.Fatalf("Read = %v", err)
			}
		}
		for i := range uint64(3) {
			mustApply(t, db, batches(i+2, 0, batch(0, i+1, 0, newDelta("m", "a", 0, 1))))
			mustFlush(t, db)
		}
		db.BoundStreams(1 << 20)
		if _, err := r.Read(make([]byte, 10)); err != nil {
			t.Errorf("Read of a stream that keeps a few pages = %v", err)
		}
		db.BoundStreams(boltfile.PageSize)
		if _, err := r.Read(make([]byte, 10)); !errors.Is(err, ErrSlow) {
			t.Errorf("Read of a stream that keeps too much = %v, want ErrSlow", err)
		}
	})
}

func TestReplace_ReadersKeepTheOldFile(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(0, 1, 0, newDelta("m", "a", 0, 1))))
	mustFlush(t, db)
	path := streamTo(t, db)
	mustApply(t, db, batches(3, 0, batch(0, 2, 0, newDelta("m", "a", 0, 2, 3))))
	mustFlush(t, db)
	old := db.file
	r, _, size, err := db.OpenStream(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Replace(path); err != nil {
		t.Fatalf("Replace: %v", err)
	}
	if n := countOf(t, db); n != 1 {
		t.Errorf("%d values after the swap, want the 1 of the stream", n)
	}
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file was not taken over: %v", err)
	}
	b, err := io.ReadAll(r)
	if err != nil || int64(len(b)) != size {
		t.Errorf("the stream of the old file: %d bytes, %v, want %d", len(b), err, size)
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
	<-old.Closed
	// Entries applied from now on persist in the new file.
	mustApply(t, db, batches(3, 0, batch(0, 2, 0, newDelta("m", "a", 0, 2, 3))))
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	again := mustOpen(t, db.path, manualFlush(t))
	defer again.Close()
	if n := countOf(t, again); n != 3 {
		t.Errorf("%d values after a restart, want 3", n)
	}
}

func TestReplace_RejectsForeignAndDamagedFiles(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(0, 1, 0, newDelta("m", "a", 0, 1))))
	mustFlush(t, db)
	dir := filepath.Dir(db.path)
	foreign := filepath.Join(dir, "foreign.db")
	other := mustOpen(t, foreign, manualFlush(t))
	e := initEntry()
	e.Cluster.ID = "foreign"
	mustApply(t, other, e)
	if err := other.Close(); err != nil {
		t.Fatal(err)
	}
	if err := db.Replace(foreign); !errors.Is(err, ErrCluster) {
		t.Errorf("Replace with a foreign file = %v, want ErrCluster", err)
	}
	damaged := streamTo(t, db)
	edit(t, damaged, "nodes/10s", rows.Key{Start: 0, Metric: 0, Node: 0}.Append(nil), func(b []byte) []byte { b[3] ^= 1; return b })
	var de *DamagedError
	if err := db.Replace(damaged); !errors.As(err, &de) {
		t.Errorf("Replace with a corrupt file = %v, want a DamagedError", err)
	}
	if err := db.Replace(filepath.Join(dir, "absent.db")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Replace with no file = %v", err)
	}
	for _, path := range []string{foreign, damaged} {
		if _, err := os.Stat(path); err != nil {
			t.Errorf("a rejected file was removed: %v", err)
		}
	}
	if a := mustQuery(t, db, window.Query{Metric: "m"}); a.Count() != 1 {
		t.Errorf("%d values, want 1 as before", a.Count())
	}
}

// A snapshot reader that fails to open is not left registered.
func TestOpenStream_FailureUnregistersTheReader(t *testing.T) {
	path := damageFixture(t)
	db := mustOpen(t, path, manualFlush(t))
	edit := func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte(rows.TableMeta)).Put([]byte(metaKeyState), []byte("damaged"))
	}
	if err := db.file.Update(edit); err != nil {
		t.Fatal(err)
	}
	var damaged *DamagedError
	if _, _, _, err := db.OpenStream(ctx); !errors.As(err, &damaged) {
		t.Errorf("OpenStream = %v, want a DamagedError", err)
	}
	if len(db.snapshotReaders.list()) != 0 {
		t.Errorf("%d streams are left", len(db.snapshotReaders.list()))
	}
}

// startStalledExport starts an export whose consumer waits until the returned function is called.
func startStalledExport(t *testing.T, db *DB) (finish func() error) {
	resume, ended := make(chan struct{}), make(chan error)
	q := checkedQuery(t, window.Query{Metric: "wide"})
	go func() {
		_, err := db.Sketches(ctx, q, federation.Grid{}, func([]Row) error { <-resume; return nil })
		ended <- err
	}()
	synctest.Wait()
	return func() error { close(resume); return <-ended }
}

func TestBoundExports_AbortsOnlyTheReaderThatPinsThePages(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
		mustApply(t, db, initEntry())
		var sequence uint64
		flush := func(deltas ...Delta) {
			sequence++
			mustApply(t, db, batches(sequence+1, 0, batch(0, sequence, 0, deltas...)))
			mustFlush(t, db)
		}
		pinMore := func() (pendingBytes int64) {
			for range 10 {
				flush(newDelta("m", "a", 0, 1))
			}
			return db.FreeBytes() - db.ReusableBytes()
		}
		wantReaders := func(when string, exports int, stream io.Reader, streamErr error) {
			t.Helper()
			synctest.Wait()
			if _, err := stream.Read(make([]byte, 1)); db.Stats().Views != exports || !errors.Is(err, streamErr) {
				t.Fatalf("%s, %d exports run and Read = %v, want %d and %v", when, db.Stats().Views, err, exports, streamErr)
			}
		}

		// An export of these sketches has several parts.
		var values []int64
		for i := range int64(1000) {
			values = append(values, i*i*i)
		}
		var wide []Delta
		for i := range 2*exportPartBytes/len(newDelta("wide", "n", 0, values...).Sketch) + 100 {
			wide = append(wide, newDelta("wide", fmt.Sprint("n", i), 0, values...))
		}
		flush(wide...)

		finishOld := startStalledExport(t, db)
		pinMore()
		time.Sleep(time.Second)
		backup, _, _, err := db.OpenStream(ctx)
		if err != nil {
			t.Fatal(err)
		}
		defer backup.Close()
		finishNew := startStalledExport(t, db)
		pinned := pinMore()

		db.BoundStreams(0)
		db.BoundExports(pinned)
		wantReaders("at the limit of the old export", 2, backup, nil)

		db.BoundExports(pinned - 1)
		wantReaders("beyond that limit", 1, backup, nil)
		if err := finishOld(); !errors.Is(err, ErrSlowReader) || !strings.Contains(err.Error(), "free disk") {
			t.Errorf("Sketches = %v, want an ErrSlowReader that names the disk", err)
		}

		// The pages of the old export are still pending, until the next flush.
		db.BoundStreams(pinned * 3 / 4)
		wantReaders("after the old export", 1, backup, nil)

		db.BoundStreams(pinMore() - 1)
		wantReaders("beyond the limit of the backup", 1, backup, ErrSlow)
		if err := finishNew(); err != nil {
			t.Errorf("Sketches within its limit = %v", err)
		}
	})
}
