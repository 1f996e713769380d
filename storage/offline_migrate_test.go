package storage

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/layout1"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// oldFile is a file of layout 1, alone in its directory, with its expected query results and hash.
type oldFile struct {
	path    string
	content []byte
	answers readResults
	hash    [32]byte
}

func newOldFile(t *testing.T, fixture func(testing.TB) string) oldFile {
	t.Helper()
	current := fixture(t)
	f := oldFile{path: filepath.Join(t.TempDir(), "state.db")}
	copyFile(t, current, f.path)
	toLayout1(t, f.path)
	var err error
	if f.content, err = os.ReadFile(f.path); err == nil {
		f.answers, err = readAll(current)
	}
	if err != nil {
		t.Fatal(err)
	}
	f.hash = hashOf(t, mustOpen(t, current, manualFlush(t)))
	return f
}

// wantUnchanged checks that the directory holds the old file and nothing else.
func (f oldFile) wantUnchanged(t *testing.T, after string) {
	t.Helper()
	content, err := os.ReadFile(f.path)
	files, _ := os.ReadDir(filepath.Dir(f.path))
	if err != nil || !bytes.Equal(content, f.content) || len(files) != 1 {
		t.Errorf("after %s: the directory has %v, and the file is unchanged: %v (%v)", after, files, bytes.Equal(content, f.content), err)
	}
}

// wantContent checks that Open finds the content of the old file at a path.
func (f oldFile) wantContent(t *testing.T, path string) {
	t.Helper()
	if got, err := readAll(path); err != nil || !reflect.DeepEqual(got, f.answers) {
		t.Fatalf("the results differ after the migration: %v", err)
	}
	if _, err := VerifyFile(path); err != nil {
		t.Errorf("VerifyFile: %v", err)
	}
	db := mustOpen(t, path, manualFlush(t))
	if hashOf(t, db) != f.hash {
		t.Error("the hash differs after the migration")
	}
	if files, _ := os.ReadDir(filepath.Dir(path)); len(files) != 1 || db.Kill() != nil {
		t.Errorf("the directory has %v, want one file", files)
	}
}

func TestMigrate_KeepsTheContent(t *testing.T) {
	t.Parallel()
	for _, fixture := range []func(testing.TB) string{damageFixture, deletingFixture, totalsFixture} {
		f := newOldFile(t, fixture)
		var log bytes.Buffer
		for range 2 {
			if err := Migrate(ctx, f.path, slog.New(slog.NewTextHandler(&log, nil))); err != nil {
				t.Fatal(err)
			}
		}
		if n := strings.Count(log.String(), "migrated the state file"); n != 1 {
			t.Errorf("migrated %d times, want once: %s", n, &log)
		}
		f.wantContent(t, f.path)
	}
}

// The process dies after each transaction of the copy in turn.
func TestMigrate_SurvivesCrashes(t *testing.T) {
	t.Parallel()
	f := newOldFile(t, damageFixture)
	g, err := boltfile.Open(f.path, os.OpenFile)
	if err != nil {
		t.Fatal(err)
	}
	var crashed []string
	c, tables := newLayoutMigration(ctx, g), make(map[string]bool)
	c.bytesPerTx, c.onProgress = 1000, func() {
		if c.currentTable == "pages" && tables[c.currentTable] {
			return
		}
		path := filepath.Join(t.TempDir(), "state.db")
		copyFile(t, f.path, path)
		copyFile(t, f.path+migrationSuffix, path+migrationSuffix)
		copyFile(t, f.path+migrationSuffix, path+".123"+migrationSuffix) // a temporary copy left by a reader
		crashed, tables[c.currentTable] = append(crashed, path), true
	}
	into, err := boltfile.Rewrite(f.path, f.path+migrationSuffix, os.OpenFile, c.run)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(into.Close(), g.Close()); err != nil || len(tables) < 5 {
		t.Fatalf("crashes in %v, %v, want some in each large table", tables, err)
	}
	for _, path := range append(crashed, f.path) {
		f.wantContent(t, path)
	}
}

func TestMigrate_ReadersDoNotModifyTheFile(t *testing.T) {
	t.Parallel()
	f := newOldFile(t, damageFixture)
	if r, err := CheckFile(ctx, f.path, nil); err != nil || len(r.Damaged) > 0 || r.State.Index != f.answers.flushed.Index || r.Records == 0 {
		t.Errorf("CheckFile = %+v, %v, want no corruption", r, err)
	}
	f.wantUnchanged(t, "CheckFile")
	db, err := OpenReadOnly(f.path)
	if err != nil {
		t.Fatal(err)
	}
	if same := hashOf(t, db) == f.hash; db.Close() != nil || !same {
		t.Errorf("OpenReadOnly shows the same content: %v, or Close fails", same)
	}
	f.wantUnchanged(t, "OpenReadOnly")
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	if err := Migrate(cancelled, f.path, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("Migrate = %v, want it to be cancelled", err)
	}
	f.wantUnchanged(t, "a cancelled migration")
}

func TestMigrate_ChecksTheDiskFirst(t *testing.T) {
	f, original := newOldFile(t, damageFixture), freeDiskBytes
	freeDiskBytes = func(string) int64 { return int64(len(f.content)) }
	defer func() { freeDiskBytes = original }()
	if _, err := Open(f.path, manualFlush(t)); err == nil || !strings.Contains(err.Error(), "needs up to 2 MiB") {
		t.Errorf("Open = %v, want an error that names the space", err)
	}
	if _, err := OpenReadOnly(f.path); err == nil || !strings.Contains(err.Error(), "TMPDIR") {
		t.Errorf("OpenReadOnly = %v, want an error that names another place", err)
	}
	f.wantUnchanged(t, "a refusal")
}

func TestReplace_MigratesAnOldSnapshot(t *testing.T) {
	t.Parallel()
	f, db := newOldFile(t, totalsFixture), newDB(t)
	if err := db.Replace(f.path); err != nil || hashOf(t, db) != f.hash {
		t.Errorf("Replace = %v, or the hash differs", err)
	}
}

// New checksums must not hide old corruption.
func TestMigrate_RejectsDamage(t *testing.T) {
	t.Parallel()
	firstByte := func(b []byte) []byte { b[len(b)-len(encode(0, 7))] ^= 2; return b }
	fleet := func(start int64) []byte { return layout1.FleetKey(0, start) }
	for _, c := range []struct {
		table  string
		key    []byte
		change func([]byte) []byte
	}{
		{"fleet/10s", fleet(0), removeValue},
		{"fleet/10s", fleet(10), removeValue},
		{"fleet/1m", fleet(0), flipBit},
		{"fleet/1m", fleet(0), func(b []byte) []byte { b[3] ^= 1; return b }},
		{"nodes/10s", rows.Key{Start: 10}.Append(nil), flipBit},
		{"nodes/10s", rows.Key{Start: 10}.Append(nil), firstByte},
		{rows.TableSeries, make([]byte, 8), flipBit},
		{rows.TableProducers, layout1.ProducersKey, flipBit},
	} {
		f := newOldFile(t, damageFixture)
		edit(t, f.path, c.table, c.key, c.change)
		f.content, _ = os.ReadFile(f.path) // wantUnchanged reports an error
		var damaged *DamagedError
		if _, err := Open(f.path, manualFlush(t)); !errors.As(err, &damaged) || damaged.Table != c.table || !strings.Contains(err.Error(), "unchanged") ||
			!strings.Contains(err.Error(), "dmt salvage") {
			t.Errorf("%s, key %x: Open = %v, want a DamagedError of that table", c.table, c.key, err)
		}
		if r, err := CheckFile(ctx, f.path, nil); err != nil || len(r.Damaged) == 0 || r.Damaged[0].Table != c.table {
			t.Errorf("%s, key %x: CheckFile = %v, %v, want a corrupt record of that table", c.table, c.key, r.Damaged, err)
		}
		f.wantUnchanged(t, "damage")
	}
}

func FuzzLayout1(f *testing.F) {
	f.Add([]byte{2, 1, 3, 0, 1}, []byte("abcd"))
	f.Add([]byte{1, 2, 0, 5}, encode(1))
	f.Fuzz(func(t *testing.T, front, values []byte) {
		key := rows.Key{Node: 100}.Append(nil)
		value, size := append(rows.AppendChecksum("", key, bytes.Clone(front)), values...), 0
		err := layout1.EachRecord("", key, value, func(_, record []byte) error { size += len(record); return nil })
		if err == nil && size >= len(value) {
			t.Errorf("block %x has %d bytes of records", value, size)
		}
		if row, gap, err := layout1.ParseFleetRow("", key, value); err == nil && (gap < 0 || gap > window.MaxTime-window.MinTime || len(row.Sketch) < 4) {
			t.Errorf("fleet row %x is accepted as %v with a gap of %d", value, row, gap)
		}
		if s, err := layout1.ParseSeries(key[8:], rows.AppendChecksum(rows.TableSeries, key[8:], bytes.Clone(front))); err == nil && !bytes.Equal(s.Append(nil), front) {
			t.Errorf("series %x is accepted as %v", front, s)
		}
	})
}
