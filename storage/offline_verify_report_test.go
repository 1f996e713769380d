package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestCheckFile_NamesEveryDamagedRecord(t *testing.T) {
	t.Parallel()
	path := damageFixture(t)
	clean, err := CheckFile(ctx, path, nil)
	if err != nil || len(clean.Damaged) != 0 || clean.Records == 0 || clean.State.Index == 0 {
		t.Fatalf("CheckFile of a file that is right = %+v, %v", clean, err)
	}
	editRow(t, path, rows.Key{Start: 0, Metric: 0, Node: 3}, flipBit(encode(1)))
	edit(t, path, "nodes/10s", rows.Key{Start: 10, Metric: 0, Node: 17}.Append(nil), flipBit)
	edit(t, path, "fleet/1m/recent", rows.Key{Start: 0, Metric: 1}.Append(nil), flipBit)
	edit(t, path, "catalogue/series", rows.Key{Start: 0, Node: 5}.Append(nil), flipBit)
	r, err := CheckFile(ctx, path, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i, words := range []string{
		`rows of bucket 1m@1970-01-01T00:00:00Z`,
		`metric "m", node "node-3", bucket 10s@1970-01-01T00:00:00Z`,
		`rows of bucket 10s@1970-01-01T00:00:10Z`,
		`series of metric "m"`,
	} {
		if !strings.Contains(fmt.Sprint(r.Damaged), words) {
			t.Errorf("corrupt record %d: %v, want %s among them", i, r.Damaged, words)
		}
	}
	if len(r.Damaged) != 4 {
		t.Errorf("%d corrupt records, want 4: %v", len(r.Damaged), r.Damaged)
	}
	if want := clean.Records - (40 + 2 + 40) + 3; r.Records != want { // a corrupt block counts as one record
		t.Errorf("%d records were looked at, want %d", r.Records, want)
	}
}

// A missing record is reported without marking other records as corrupt.
func TestCheckFile_ReportsMissingRecords(t *testing.T) {
	t.Parallel()
	path := damageFixture(t)
	editRow(t, path, rows.Key{Start: 0, Metric: 0, Node: 39}, nil)
	r, err := CheckFile(ctx, path, nil)
	if err != nil || len(r.Damaged) != 1 || !strings.Contains(r.Damaged[0].Error(), "node 39") {
		t.Errorf("CheckFile = %v, %v, want an error that the row of node 39 is missing", r.Damaged, err)
	}
}

func TestCheckFile_DamagedNamesAndTooMany(t *testing.T) {
	t.Parallel()
	path := damageFixture(t)
	editFile(t, path, func(w *rows.Writer) error {
		for i := range int64(120) {
			w.Nodes(window.TenSeconds).Put(rows.Key{Start: 1000 + 10*i}, encode(i))
		}
		return nil
	})
	for i := range int64(120) {
		edit(t, path, "nodes/10s", rows.Key{Start: 1000 + 10*i}.Append(nil), flipBit)
	}
	edit(t, path, rows.TableNodes, rows.NumberKey(nil, 2), flipBit)
	r, err := CheckFile(ctx, path, nil)
	if err != nil || len(r.Damaged) != MaxDamaged || r.More != 121-MaxDamaged {
		t.Errorf("CheckFile = %d corrupt and %d more, %v, want %d and %d", len(r.Damaged), r.More, err, MaxDamaged, 121-MaxDamaged)
	}
}

func TestCheckFile_FailsForUncheckableFiles(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "state.db")
	if _, err := CheckFile(ctx, path, nil); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("CheckFile of a missing file = %v", err)
	}
	db := mustOpen(t, path, manualFlush(t))
	mustApply(t, db, initEntry())
	mustFlush(t, db)
	if _, err := CheckFile(ctx, path, nil); !errors.Is(err, ErrLocked) {
		t.Errorf("CheckFile of an open file = %v, want ErrLocked", err)
	}
}

// The member keeps running while its file is checked, and the check still finds the corruption.
func TestCheck_OpenFile(t *testing.T) {
	path := damageFixture(t)
	editRow(t, path, rows.Key{Start: 10, Metric: 0, Node: 3}, flipBit(encode(1)))
	db := mustOpen(t, path, manualFlush(t))
	index, _ := db.Applied()
	mustApply(t, db, batches(index+1, 800_000, batch(1, 100, 0, newDelta("m", "late", 790, 1))))
	r, err := db.Check(ctx, nil)
	if err != nil || len(r.Damaged) != 1 || !strings.Contains(r.Damaged[0].Key, `node "node-3"`) {
		t.Errorf("Check = %v, %v, want the row of node-3", r.Damaged, err)
	}
	if f, _ := db.FlushedState(); f.Index != index+1 {
		t.Errorf("the file is at %d after Check, want %d: it was not flushed", f.Index, index+1)
	}
	if err := db.Kill(); err != nil {
		t.Fatal(err)
	}
	if _, err := db.Check(ctx, nil); !errors.Is(err, ErrClosed) {
		t.Errorf("Check after the end = %v, want ErrClosed", err)
	}
}

func TestCheck_EndsWithItsContext(t *testing.T) {
	db := newDB(t)
	for round := range uint64(50) {
		var deltas []Delta
		for n := range 100 {
			deltas = append(deltas, newDelta("m", fmt.Sprint("node-", n), int64(round)*10, 1))
		}
		mustApply(t, db, batches(round+2, 2000, batch(1, round+1, 0, deltas...)))
	}
	ended, cancel := context.WithCancel(ctx)
	calls := 0
	_, err := db.Check(ended, func(uint64) { calls++; cancel() })
	if !errors.Is(err, context.Canceled) || calls != 1 {
		t.Errorf("Check = %v after progress was called %d times, want it to be cancelled after the first", err, calls)
	}
}

// A Pin keeps the content at its index, whatever is applied, flushed, compacted or dropped later.
func TestPin_IsAStableSnapshot(t *testing.T) {
	db := newDB(t)
	var pins []*Pin
	var want [][32]byte
	index, _ := db.Applied()
	for round := range 6 {
		for node := range 30 {
			index++
			mustApply(t, db, batches(index, int64(round)*60_000,
				batch(node, uint64(round)+1, 0, newDelta("m", fmt.Sprint("node-", node), int64(round)*60, int64(node)))))
		}
		p, err := db.Pin(ctx)
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		if p.Index() != index {
			t.Errorf("pinned index %d, want %d", p.Index(), index)
		}
		pins, want = append(pins, p), append(want, hashOf(t, db))
		if round%2 == 1 {
			mustFlush(t, db)
		}
		if round == 3 {
			if err := db.Compact(ctx); err != nil {
				t.Fatal(err)
			}
		}
	}
	for i, p := range pins {
		sum, rows, err := p.Hash(ctx, nil)
		if err != nil || sum != want[i] || rows == 0 {
			t.Errorf("pin %d: hash %x over %d rows, %v, want %x", i, sum, rows, err, want[i])
		}
		p.Close()
	}
}

func BenchmarkHash(b *testing.B) {
	db, _ := benchDB(b, 10_000, 30)
	var rows uint64
	for b.Loop() {
		p, err := db.Pin(ctx)
		if err != nil {
			b.Fatal(err)
		}
		if _, rows, err = p.Hash(ctx, nil); err != nil {
			b.Fatal(err)
		}
		p.Close()
	}
	b.ReportMetric(float64(rows)*float64(b.N)/b.Elapsed().Seconds(), "rows/s")
}

// BenchmarkPin measures how long a KindVerify entry delays Apply.
func BenchmarkPin(b *testing.B) {
	for _, producers := range []int{1000, 100_000} {
		b.Run(fmt.Sprint("producers=", producers), func(b *testing.B) {
			db := newDB(b)
			index, _ := db.Applied()
			for n := range producers {
				index++
				mustApply(b, db, batches(index, 1000, batch(n, 1, 0, newDelta("m", fmt.Sprint("node-", n), 0, 1))))
			}
			for b.Loop() {
				p, err := db.Pin(ctx)
				if err != nil {
					b.Fatal(err)
				}
				p.Close()
			}
		})
	}
}
