package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"runtime"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/window"
)

// sameStreamed compares the parts of a streamed response with the result of Query.
func sameStreamed(t failer, db *DB, q window.Query, want window.Answer) {
	t.Helper()
	var got window.Answer
	parts := 0
	err := db.QueryStream(ctx, q, func(part window.Answer) error {
		results := append(got.Results, part.Results...)
		switch parts++; {
		case parts == 1 && len(part.Results) > 0:
			return errors.New("results before the head")
		case parts > 1 && len(part.Results) == 0:
			return errors.New("a part of nothing")
		case parts > 1:
			got.Results, part.Results = nil, nil
			if !reflect.DeepEqual(part, got) {
				return fmt.Errorf("part %d belongs to another response:\n %+v\n %+v", parts, part, got)
			}
		}
		got = part
		got.Results = results
		return nil
	})
	if err == nil && len(want.Results) == 0 {
		want.Results = nil
	}
	if err != nil || parts == 0 || !reflect.DeepEqual(got, want) {
		t.Fatal(fmt.Sprintf("QueryStream(%+v): %v, %d parts\n got %+v\nwant %+v", q, err, parts, got, want))
	}
}

// manyNodesDB returns a DB with one value for each of the given number of nodes.
func manyNodesDB(t testing.TB, o Options, nodes int) *DB {
	t.Helper()
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), o)
	mustApply(t, db, initEntry())
	var ds []Delta
	for n := range nodes {
		ds = append(ds, newDelta("m", fmt.Sprintf("n%d", n), 0, int64(n)))
	}
	mustApply(t, db, batches(2, 0, batch(0, 1, 0, ds...)))
	mustFlush(t, db)
	return db
}

func TestQueryStream_PartsGrow(t *testing.T) {
	db := manyNodesDB(t, manualFlush(t), 5000)
	var sizes []int
	err := db.QueryStream(ctx, checkedQuery(t, window.Query{Metric: "m", ByNode: true}), func(a window.Answer) error {
		if a.BucketsMerged != 5000 || a.AppliedIndex != 2 {
			return fmt.Errorf("%d buckets at %d", a.BucketsMerged, a.AppliedIndex)
		}
		sizes = append(sizes, len(a.Results))
		return nil
	})
	if want := []int{0, 64, 128, 256, 512, 1024, 2048, 968}; err != nil || !reflect.DeepEqual(sizes, want) {
		t.Errorf("parts of %v, %v; want %v", sizes, err, want)
	}
}

// When the consumer stops, the goroutine and the transaction end too.
func TestQueryStream_EndsWithItsReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // fails if a goroutine leaks
		db := manyNodesDB(t, manualFlush(t), 1000)
		q := checkedQuery(t, window.Query{Metric: "m", ByNode: true})
		enough := errors.New("enough")
		f := func(name string, want error, leave func(cancel func()) error) {
			t.Helper()
			cancelled, cancel := context.WithCancel(ctx)
			defer cancel()
			parts := 0
			err := db.QueryStream(cancelled, q, func(window.Answer) error {
				if parts++; parts < 3 {
					return nil
				}
				return leave(cancel)
			})
			if !errors.Is(err, want) || parts != 3 {
				t.Errorf("%s: %v after %d parts, want %v after 3", name, err, parts, want)
			}
			if s := db.Stats(); s.Views != 0 {
				t.Errorf("%s: %d transactions are open", name, s.Views)
			}
		}
		f("an error", enough, func(func()) error { return enough })
		f("a cancelled context", context.Canceled, func(cancel func()) error { cancel(); synctest.Wait(); return nil })
		func() {
			defer func() {
				if r := recover(); r != "the caller's" || db.Stats().Views != 0 {
					t.Errorf("a panic came back as %v, with %d transactions open", r, db.Stats().Views)
				}
			}()
			_ = db.QueryStream(ctx, q, func(window.Answer) error { panic("the caller's") })
		}()
	})
}

func TestQueryStream_SlowReaderReleasesTheView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := manyNodesDB(t, manualFlush(t), 1000)
		q := checkedQuery(t, window.Query{Metric: "m", ByNode: true})
		read := func(wait time.Duration) (results int, err error) {
			err = db.QueryStream(ctx, q, func(a window.Answer) error {
				results += len(a.Results)
				time.Sleep(wait)
				return nil
			})
			return results, err
		}
		if n, err := read(4 * time.Second); n != 1000 || err != nil { // 6 parts
			t.Errorf("a reader in time: %d results, %v", n, err)
		}
		if n, err := read(20 * time.Second); n >= 1000 || !errors.Is(err, ErrSlowReader) {
			t.Errorf("a slow reader: %d results, %v, want ErrSlowReader", n, err)
		}
		// A consumer that hangs for ever does not block Close.
		hang, ended := make(chan struct{}), make(chan error)
		go func() {
			ended <- db.QueryStream(ctx, q, func(window.Answer) error { <-hang; return nil })
		}()
		synctest.Wait()
		if s := db.Stats(); s.Views != 1 {
			t.Errorf("%d transactions are open while a response is read", s.Views)
		}
		mustApply(t, db, batches(3, 0, batch(0, 2, 0, newDelta("m", "n", 0, 1))))
		mustFlush(t, db)
		synctest.Sleep(initialWaitBudget)
		if s := db.Stats(); s.Views != 0 {
			t.Errorf("%d transactions are open for a reader that hangs", s.Views)
		}
		close(hang)
		if err := <-ended; !errors.Is(err, ErrSlowReader) {
			t.Errorf("the one that hung: %v, want ErrSlowReader", err)
		}
	})
}

func TestQueryStream_CloseDoesNotWaitForTheReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := manyNodesDB(t, manualFlush(t), 1000)
		err := db.QueryStream(ctx, checkedQuery(t, window.Query{Metric: "m", ByNode: true}), func(window.Answer) error {
			began := time.Now()
			if err := db.Close(); err != nil {
				t.Errorf("Close: %v", err)
			}
			if took := time.Since(began); took >= closeTimeout {
				t.Errorf("Close took %v", took)
			}
			return nil
		})
		if !errors.Is(err, ErrClosed) {
			t.Errorf("the reader got %v, want ErrClosed", err)
		}
	})
}

// An oversized query is rejected before any part is sent.
func TestQueryStream_IsBounded(t *testing.T) {
	db := manyNodesDB(t, manualFlush(t), 10_000)
	quantiles := make([]float64, window.MaxQuantiles)
	f := func(q window.Query, field string) {
		t.Helper()
		q.Metric, q.ByNode = "m", true
		var in *window.InputError
		err := db.QueryStream(ctx, checkedQuery(t, q), func(window.Answer) error { return errors.New("something came") })
		if !errors.As(err, &in) || in.Field != field || in.Reason != window.ReasonTooMany {
			t.Errorf("%s: %v", field, err)
		}
	}
	f(window.Query{Quantiles: quantiles}, "nodes")
	var ds []Delta
	for i := range int64(600) {
		ds = append(ds, newDelta("m", "n1", i*10, 1))
	}
	mustApply(t, db, batches(3, 0, batch(0, 2, 0, ds...)))
	f(window.Query{Quantiles: quantiles, Nodes: []string{"n1"}, Step: 10 * time.Second}, "step")
}

func TestSketches_FastConsumerEarnsALongerPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nodes, rowsBeforePause = 60_000, 3000
		db := manyNodesDB(t, manualFlush(t), nodes)

		rows, partsAfterPause := 0, 0
		_, err := db.Sketches(ctx, checkedQuery(t, window.Query{Metric: "m"}), federation.Grid{}, func(part []Row) error {
			if rows >= rowsBeforePause {
				partsAfterPause++
			} else if rows+len(part) >= rowsBeforePause {
				time.Sleep(initialWaitBudget + 2*time.Second)
			}
			rows += len(part)
			return nil
		})
		if err != nil || partsAfterPause == 0 {
			t.Errorf("Sketches = %v, with %d parts after the pause, want success and some parts", err, partsAfterPause)
		}
	})
}

func TestUntimedConsumers_AreBoundByTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := manualFlush(t)
		o.UntimedConsumers = true
		db := manyNodesDB(t, o, 1000)
		q := checkedQuery(t, window.Query{Metric: "m", ByNode: true})

		hang, ended := make(chan struct{}), make(chan error)
		go func() { ended <- db.QueryStream(ctx, q, func(window.Answer) error { <-hang; return nil }) }()
		go func() {
			ended <- db.QueryPartials(ctx, WindowsQuery{Query: q}, federation.Options{Precision: 5}, func(federation.Part) error { <-hang; return nil })
		}()
		wantViews := func(when string, want int) {
			t.Helper()
			synctest.Wait()
			if got := db.Stats().Views; got != want {
				t.Errorf("%s, %d views are open, want %d", when, got, want)
			}
		}
		wantViews("at first", 2)

		db.BoundExports(-1)
		wantViews("on a full disk, while the queries are young", 2)
		time.Sleep(10 * slowStreamGrace)
		wantViews("after a long pause", 2)
		db.BoundExports(-1)
		db.BoundExports(-1) // the readers are equally old, so their order is random
		wantViews("on a full disk", 0)

		close(hang)
		for range 2 {
			if err := <-ended; !errors.Is(err, ErrSlowReader) {
				t.Errorf("query = %v, want ErrSlowReader", err)
			}
		}
	})
}

func TestPartStream_YieldsToAWriteThatMayMapTheFileAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := manualFlush(t)
		o.UntimedConsumers = true
		db := manyNodesDB(t, o, 1)

		f := func(file *boltfile.File, want error) {
			t.Helper()
			ctx, cancel := context.WithTimeout(ctx, 2*slowStreamGrace)
			defer cancel()
			tx, err := file.Begin(true)
			if err != nil {
				t.Fatal(err)
			}

			// A real wait for bbolt's lock would stop the fake clock.
			tx.OnCommit(func() {
				s := &partStream[int]{db: db, ctx: ctx, file: file}
				if err := s.send(0, 0); !errors.Is(err, want) {
					t.Errorf("send during a commit = %v, want %v", err, want)
				}
			})
			if err := file.Commit(tx); err != nil || file.RemapWait() != 0 {
				t.Errorf("Commit = %v, and then RemapWait = %v", err, file.RemapWait())
			}
		}
		f(&boltfile.File{DB: db.file.DB}, ErrSlowReader) // without reserved addresses
		if runtime.GOOS != "windows" && strconv.IntSize == 64 {
			f(db.file, context.DeadlineExceeded)
		}
	})
}
