package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// The layout of bbolt's pages, as drawn in storage/internal/boltfile.
var native = binary.NativeEndian

const (
	firstPage   = 2
	pageHeader  = 16
	elementSize = 16
	tableHeader = 16
	flagLeaf    = 2
	tableFlag   = 1
	longCounter = 0xffff
)

// pagesIn returns the offsets of the pages with the given flags.
func pagesIn(t testing.TB, b []byte, flags uint16) (at []int) {
	t.Helper()
	for i := firstPage * boltfile.PageSize; i < len(b); i += boltfile.PageSize {
		if native.Uint16(b[i+8:]) == flags {
			at = append(at, i)
		}
	}
	if len(at) == 0 {
		t.Fatalf("no page with flags %d", flags)
	}
	return at
}

// usedPage returns the offset of a page of the given type that is in use.
func usedPage(t testing.TB, path, kind string) (at int) {
	t.Helper()
	b, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, PreLoadFreelist: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	err = b.View(func(tx *bbolt.Tx) error {
		for page := firstPage; ; page++ {
			info, err := tx.Page(page)
			if err != nil || info == nil {
				return fmt.Errorf("no %s in use before page %d: %w", kind, page, err)
			}
			if info.Type == kind {
				at = page * boltfile.PageSize
				return nil
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return at
}

// Each of these corruptions makes bbolt's own check run for minutes, or read out of bounds.
func TestVerifyFile_RejectsUnsafePages(t *testing.T) {
	fixture := damageFixture(t)
	clean, err := os.ReadFile(fixture)
	if err != nil {
		t.Fatal(err)
	}
	leaf, free := usedPage(t, fixture, "leaf"), usedPage(t, fixture, "freelist")
	path := filepath.Join(t.TempDir(), "bad.db")
	f := func(words string, at int, put func(b []byte)) {
		t.Helper()
		bad := append([]byte(nil), clean...)
		put(bad[at:])
		if err := os.WriteFile(path, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := VerifyFile(path); !errors.Is(err, fileops.ErrPages) || !strings.Contains(err.Error(), words) {
			t.Errorf("VerifyFile = %v, want %q", err, words)
		}
		if r, err := CheckFile(ctx, path, nil); err != nil || len(r.Damaged) != 1 || !strings.Contains(r.Damaged[0].Error(), words) {
			t.Errorf("CheckFile = %v, %v, want %q", r.Damaged, err, words)
		}
	}
	u16 := func(at int, v uint16) func([]byte) { return func(b []byte) { native.PutUint16(b[at:], v) } }
	u32 := func(at int, v uint32) func([]byte) { return func(b []byte) { native.PutUint32(b[at:], v) } }
	u64 := func(at int, v uint64) func([]byte) { return func(b []byte) { native.PutUint64(b[at:], v) } }
	f("has 2147483648 overflow pages", leaf, u32(12, 1<<31))
	f("has 4294967295 overflow pages", free, u32(12, 1<<32-1))
	f("is used twice", leaf, u32(12, 1))
	f("header has page id", leaf, u64(0, 1<<40))
	f("has flags 0x", leaf, u16(8, 3))
	f("cannot hold 65535 elements", leaf, u16(10, 0xffff))
	f("points past the end of the page", leaf, u32(pageHeader+4, 1<<31))
	f("points past the end of the page", leaf, u32(pageHeader+8, 1<<32-1))
	f("points past the end of the page", leaf, u32(pageHeader+12, 1<<32-1))
	f("an element has flags", leaf, u32(pageHeader, 0x100))
	f("cannot have", free, func(b []byte) { native.PutUint16(b[10:], longCounter); native.PutUint64(b[pageHeader:], 1<<60) })
}

// An inline table is stored in its parent's page. Open rejects an out-of-range offset in it before
// bbolt follows it.
func TestOpen_RejectsADamagedInlineTable(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "state.db")
	db := mustOpen(t, path, manualFlush(t)) // all tables of a new file are inline
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	clean, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, leaf := range pagesIn(t, clean, flagLeaf) {
		page := clean[leaf : leaf+boltfile.PageSize]
		for i := range int(native.Uint16(page[10:])) {
			at := pageHeader + i*elementSize
			if native.Uint32(page[at:]) != tableFlag {
				continue
			}
			value := at + int(native.Uint32(page[at+4:])+native.Uint32(page[at+8:]))
			if native.Uint64(page[value:]) != 0 || native.Uint16(page[value+tableHeader+10:]) == 0 {
				continue
			}
			found++
			bad := append([]byte(nil), clean...)
			native.PutUint32(bad[leaf+value+tableHeader+pageHeader+4:], 1<<30)
			if err := os.WriteFile(path, bad, 0o600); err != nil {
				t.Fatal(err)
			}
			if db, err := Open(path, manualFlush(t)); err == nil {
				t.Errorf("Open takes a file with a wild offset in table %q", page[at:])
				db.Kill()
			} else if !errors.Is(err, fileops.ErrPages) {
				t.Errorf("Open = %v, want page structure", err)
			}
		}
	}
	if found == 0 {
		t.Fatal("no small tables: the test shows nothing")
	}
}

// FuzzCheckPages replaces a page with arbitrary bytes. The check must end promptly, without a fault
// or panic.
func FuzzCheckPages(f *testing.F) {
	path := filepath.Join(f.TempDir(), "seed.db")
	db, err := Open(path, Options{FlushEvery: -1, OnFatal: func(error) {}})
	if err != nil {
		f.Fatal(err)
	}
	if _, err := db.Apply(initEntry()); err != nil {
		f.Fatal(err)
	}
	if _, err := db.Apply(batches(2, 2000, batch(1, 1, 0, newDelta("m", "n", 0, 1)))); err != nil {
		f.Fatal(err)
	}
	if err := db.Close(); err != nil {
		f.Fatal(err)
	}
	clean, err := os.ReadFile(path)
	if err != nil {
		f.Fatal(err)
	}

	// bbolt has extended the file by megabytes of zeros, which each input would copy.
	usedPages := len(bytes.TrimRight(clean, "\x00"))/boltfile.PageSize + 1
	clean = clean[:min(len(clean), (usedPages+8)*boltfile.PageSize)]
	if err := os.WriteFile(path, clean, 0o600); err != nil {
		f.Fatal(err)
	}
	if _, err := VerifyFile(path); err != nil {
		f.Fatalf("VerifyFile of the undamaged file: %v", err)
	}

	f.Add(uint16(2), uint16(12), []byte{0, 0, 0, 0x80})
	f.Add(uint16(3), uint16(10), []byte{0xff, 0xff})
	f.Add(uint16(4), uint16(16), []byte{1, 0, 0, 0, 0, 0, 0, 1})
	f.Fuzz(func(t *testing.T, page, offset uint16, data []byte) {
		bad := append([]byte(nil), clean...)
		at := (firstPage+int(page)%8)*boltfile.PageSize + int(offset)%boltfile.PageSize
		if at >= len(bad) {
			return
		}
		copy(bad[at:], data)
		target := filepath.Join(t.TempDir(), "bad.db")
		if err := os.WriteFile(target, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		// Only termination matters here; other tests check that corruption is detected.
		_, _ = VerifyFile(target)
	})
}
