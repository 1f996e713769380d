package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

func monitored(t testing.TB) Options {
	o := manualFlush(t)
	o.OnHealthChange = func() {}
	return o
}

func entryOfManyNodes(index uint64) *Entry {
	var deltas []Delta
	for n := range int64(400) {
		deltas = append(deltas, newDelta(fmt.Sprint("m", n%3), fmt.Sprint("node-", n), n%5*10, n, n*n, n*n*n))
	}
	return batches(index, 1000, batch(0, index-1, 0, deltas...))
}

func newDBOfManyNodes(t *testing.T) *DB {
	db := newDB(t)
	for index := range uint64(3) {
		mustApply(t, db, entryOfManyNodes(2+index))
		mustFlush(t, db)
	}
	return db
}

// Page headers and element tables have no checksums, so bbolt fails on them in many ways.
func TestHealth_AnyFlippedBitIsHarmlessOrRepairable(t *testing.T) {
	testenv.Long(t)
	source := newDBOfManyNodes(t)
	image, err := os.ReadFile(streamTo(t, source))
	if err != nil {
		t.Fatal(err)
	}
	mustApply(t, source, entryOfManyNodes(5))
	mustFlush(t, source)
	want, good, dir := hashOf(t, source), streamTo(t, source), testenv.MemoryDir(t)
	rnd, found := rand.New(rand.NewPCG(1, 1)), 0
	for range testenv.Rounds(90, 150) {
		at, bit := rnd.IntN(len(image)/boltfile.PageSize)*boltfile.PageSize+rnd.IntN(16<<rnd.IntN(7)), byte(1)<<rnd.IntN(8)
		synctest.Test(t, func(t *testing.T) {
			path, flipped := filepath.Join(dir, "state.db"), slices.Clone(image)
			flipped[at] ^= bit
			if err := os.WriteFile(path, flipped, 0o600); err != nil {
				t.Fatal(err)
			}
			db := mustOpen(t, path, monitored(t))
			synctest.Wait()
			_, err := db.Apply(entryOfManyNodes(5))
			if err = errors.Join(err, db.Flush(ctx)); err != nil && !db.Health().Halted {
				t.Fatalf("byte %d ^ %d: write = %v, but the DB has not halted", at, bit, err)
			}
			if db.Health().Damage != nil {
				found++
				copyFile(t, good, path+".copy")
				if err := errors.Join(db.CoveredBy(path+".copy"), db.Replace(path+".copy"), db.Health().Damage); err != nil {
					t.Fatalf("byte %d ^ %d: repair = %v", at, bit, err)
				}
			}
			if hashOf(t, db) != want {
				t.Fatalf("byte %d ^ %d: wrong content", at, bit)
			}
		})
	}
	if found < 20 {
		t.Errorf("only %d flips were found; the test misses the used pages", found)
	}
}

// bbolt chooses between its two meta pages anew for each transaction.
func TestHealth_DamagedMetaPageDoesNotUndoAFlush(t *testing.T) {
	for _, page := range []int64{0, 1} {
		db := mustOpen(t, streamTo(t, newDBOfManyNodes(t)), monitored(t))
		mustApply(t, db, entryOfManyNodes(5))
		mustFlush(t, db)
		mustApply(t, db, entryOfManyNodes(6))
		want := hashOf(t, db)
		if _, err := db.file.Disk.WriteAt([]byte{0xff}, page*boltfile.PageSize+26); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if got, _, err := db.Hash(ctx); got != want && !isDamage(err) {
				t.Errorf("meta page %d: Hash = %x, %v; want %x or damage", page, got, err, want)
			}
			if err := db.Flush(ctx); err != nil && !db.Health().Halted {
				t.Errorf("meta page %d: Flush = %v, but the DB has not halted", page, err)
			}
		}
	}
}

func TestHealth_DamageSurvivesARestartAndEndsWithASoundFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newDBOfManyNodes(t)
		path := streamTo(t, newDBOfManyNodes(t))
		editRow(t, path, rows.Key{Start: 0, Metric: 0, Node: 0}, []byte("not a sketch"))
		foundAt := time.Now()
		for range 2 {
			db := mustOpen(t, path, monitored(t))
			time.Sleep(time.Hour)
			if h := db.Health(); h.Damage == nil || h.Unconfirmed || h.Halted || !h.FoundAt.Equal(foundAt) || !h.VerifiedAt.IsZero() {
				t.Errorf("Health = %+v, want confirmed damage from %v", h, foundAt)
			}
			if err := db.Compact(ctx); !isDamage(err) {
				t.Errorf("Compact = %v, want the damage", err)
			}
			if err := db.Close(); err != nil {
				t.Fatal(err)
			}
		}
		if err := os.Rename(streamTo(t, source), path); err != nil {
			t.Fatal(err)
		}
		db := mustOpen(t, path, monitored(t))
		time.Sleep(10 * time.Minute)
		if h := db.Health(); h.Damage != nil || time.Since(h.VerifiedAt) > defaultVerifyPause {
			t.Errorf("Health = %+v, want a recent verification", h)
		}
		if _, err := os.Stat(path + alarmSuffix); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("Stat of the alarm file = %v, want none", err)
		}
	})
}

func TestHealth_IgnoresReadersOfAReplacedFile(t *testing.T) {
	source := newDBOfManyNodes(t)
	path := streamTo(t, newDBOfManyNodes(t))
	editRow(t, path, rows.Key{Start: 0, Metric: 0, Node: 0}, []byte("not a sketch"))
	db := mustOpen(t, path, monitored(t))
	pin, err := db.Pin(ctx)
	if err = errors.Join(err, db.Replace(streamTo(t, source))); err != nil {
		t.Fatal(err)
	}
	defer pin.Close()
	if _, _, err := pin.Hash(ctx, nil); !isDamage(err) || db.Health().Damage != nil {
		t.Errorf("Hash of the old file = %v, Damage = %v; want damage only in the old file", err, db.Health().Damage)
	}
}

func TestHealth_VerificationsAreAPauseApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := monitored(t)
		o.VerifyPause = time.Hour
		db := mustOpen(t, streamTo(t, newDBOfManyNodes(t)), o)

		time.Sleep(90 * time.Minute)
		if age := time.Since(db.Health().VerifiedAt); age != 30*time.Minute {
			t.Errorf("after 90 minutes, the last verification is %v old, want 30m", age)
		}
	})
}
