package storage

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// useRealSyncs suspends testenv.SkipSyncs for a test that is not parallel.
func useRealSyncs(t *testing.T) {
	fileops.SkipsSyncs = false
	t.Cleanup(testenv.SkipSyncs)
}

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
	useRealSyncs(t)
	db := newFlushedDBInDir(t, testenv.MemoryDir(t))
	if db.file.NoSync {
		t.Error("NoSync of a new file = true, want false")
	}
	if err := db.Compact(ctx); err != nil || db.file.NoSync {
		t.Errorf("Compact = %v, with NoSync %v, want nil and false", err, db.file.NoSync)
	}
}

func TestPinnedFile_IsNotReplacedAndStaysUsable(t *testing.T) {
	db := newFlushedDBInDir(t, testenv.MemoryDir(t))
	snapshot := streamTo(t, db)
	testenv.PinOpenFiles(t)

	for name, err := range map[string]error{"Compact": db.Compact(ctx), "Replace": db.Replace(snapshot)} {
		if !errors.Is(err, fileops.ErrPinned) {
			t.Errorf("%s = %v, want ErrPinned", name, err)
		}
	}

	mustApply(t, db, batches(2, 2000, batch(0, 1, 0, newDelta("m", "a", 0, 1, 2))))
	mustFlush(t, db)
	if damage := db.Health().Damage; damage != nil {
		t.Errorf("the file counts as damaged: %v", damage)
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
