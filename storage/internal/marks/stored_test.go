package marks

import (
	"encoding/hex"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// These bytes exist in released files.
func TestMark_LayoutIsPinned(t *testing.T) {
	if got, want := hex.EncodeToString(change{value: []byte("xy"), changedMs: 1000}.encode()), "d00f"+"7879"; got != want {
		t.Errorf("encode = %s, want %s", got, want)
	}
}

func beginTx(t *testing.T) *bbolt.Tx {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(t.TempDir(), "db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	tx, err := db.Begin(true)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tx.Rollback() })
	return tx
}

func damaged(_, _ string, err error) error { return err }

func TestChanges_AreWrittenAndLoaded(t *testing.T) {
	tx := beginTx(t)
	var changes Changes
	editor := NewTable().Edit(&changes, 1000)
	editor.Set(keyOf(1), []byte("kept"), false)
	editor.Set(keyOf(2), checkpoint(1, 1, 700), false)
	editor.Set(keyOf(2), nil, true)
	if a, b := changes.Value(keyOf(1)), changes.Value(keyOf(2)); string(a) != "kept" || b != nil {
		t.Errorf("changed values = %q and %q, want kept and nil", a, b)
	}
	changes.Write(rows.NewWriter(tx, nil), 2, func(int) {})
	if _, err := Load(tx, 3, damaged); err == nil {
		t.Error("Load accepts a table that lacks a mark")
	}
	table, err := Load(tx, 2, damaged)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := table.Watermark(), (Watermark{700, 1000}); got != want {
		t.Errorf("Watermark = %v, want %v", got, want)
	}
	var value []byte
	_, version := table.Find(keyOf(1), 1000)
	if err := ReadValues(tx, []Read{{keyOf(1), version, &value}}, damaged); err != nil || string(value) != "kept" {
		t.Errorf("ReadValues = %q, %v, want kept", value, err)
	}
	if ReadValues(tx, []Read{{keyOf(1), Version{checksum: version.checksum + 1}, &value}}, damaged) == nil {
		t.Error("ReadValues accepts a replaced value")
	}
}
