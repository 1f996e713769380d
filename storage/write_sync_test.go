package storage

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestReplace_SyncsAroundTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		db := newFlushedDBInDir(t, dir)
		path := streamTo(t, db)
		return func() error { return db.Replace(path) }
	}, "incoming.db", "./ [state.db]")
}

func TestCompact_SyncsAroundTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		db := newFlushedDBInDir(t, dir)
		return func() error { return db.Compact(ctx) }
	}, "state.db.compact", "./ [state.db]")
}

// The copy is filled without syncs, and then receives the flushes.
func TestCompact_LaterFlushesAreSynced(t *testing.T) {
	db := newFlushedDBInDir(t, testenv.MemoryDir(t))
	if err := db.Compact(ctx); err != nil || db.file.NoSync {
		t.Errorf("Compact = %v, with NoSync %v, want nil and false", err, db.file.NoSync)
	}
}

func TestMigrate_SyncsAroundTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		db := newFlushedDBInDir(t, dir)
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}

		toLayout1(t, db.path)
		return func() error { return Migrate(ctx, db.path, nil) }
	}, "state.db"+migrationSuffix, "./ [state.db]")
}

// A member that forgot its alarm in a power failure would trust the damaged file again.
func TestHealth_SyncsTheAlarm(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		m := &healthMonitor{path: filepath.Join(dir, "state.db")}
		return func() error { return m.storeAlarm(Health{Damage: errors.New("damage"), FoundAt: time.Now()}) }
	}, "./ [state.db"+alarmSuffix+"]")
}
