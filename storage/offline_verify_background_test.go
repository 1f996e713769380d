package storage

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// inconsistentFile returns a file that lacks a node row, although its checksums and digests are right.
func inconsistentFile(t *testing.T, format ClusterFormat) string {
	db := newFleetDB(t, manualFlush(t), format, 0)
	db.add(newDelta("m", "a", 0, 1), newDelta("m", "b", 0, 2))
	mustFlush(t, db.DB)

	path := streamTo(t, db.DB)
	editRow(t, path, rows.Key{}, nil)
	return path
}

func TestBackgroundVerifier_RunsTheFullCheckOnlyForAReason(t *testing.T) {
	f := func(reason string, format ClusterFormat, wantDamage bool, act func(db *DB)) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			path := inconsistentFile(t, format)
			db := mustOpen(t, path, monitored(t))
			synctest.Wait()
			act(db)

			for _, when := range []string{"running", "restarted"} {
				time.Sleep(3 * defaultVerifyPause)
				h := db.Health()
				isVerified := time.Since(h.VerifiedAt) <= defaultVerifyPause
				if (h.Damage != nil) != wantDamage || isVerified == wantDamage || h.Unconfirmed {
					t.Errorf("%s, %s: Health = %+v, want damage: %v", reason, when, h, wantDamage)
				}

				db.Kill()
				db = mustOpen(t, path, monitored(t))
			}
		})
	}

	f("no reason", latestClusterFormat, false, func(*DB) {})
	f("time", latestClusterFormat, true, func(*DB) { time.Sleep(minFullCheckPause) })
	f("no digests", ClusterFormat6, true, func(*DB) {})
	f("a copy", latestClusterFormat, true, func(db *DB) { imageOf(t, db) })
	f("a reader's panic", latestClusterFormat, true, func(db *DB) { db.health.observe(db.file, fileops.ErrPages) })
	f("a finding of Check", latestClusterFormat, true, func(db *DB) { db.Check(ctx, nil) })
	f("a finding of a query", latestClusterFormat, true, func(db *DB) {
		q, _ := window.Query{Metric: "m", ByNode: true}.Check(epoch, window.TenSeconds)
		db.Query(ctx, q)
	})
}

func TestBackgroundVerifier_DistrustsNewDigestsOnce(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat6, 0)
	b := db.newBackgroundVerifier()
	db.runVerifyRound(b)

	db.apply(Entry{Kind: KindFormat, Format: ClusterFormat7})
	mustFlush(t, db.DB)
	for round, want := range []bool{true, false} {
		b.lastFullCheck = time.Time{}
		db.runVerifyRound(b)
		if got := !b.lastFullCheck.IsZero(); got != want {
			t.Errorf("round %d after the upgrade ran the full check: %v, want %v", round, got, want)
		}
	}
}

func TestBackgroundVerifier_SpacesPrecautionsByTheSizeOfTheFile(t *testing.T) {
	f := func(b backgroundVerifier, want bool) {
		t.Helper()
		if got := b.needsFullCheck(false, 600<<20); got != want {
			t.Errorf("needsFullCheck of %+v = %v, want %v", b, got, want)
		}
	}

	recent, old := time.Now().Add(-9*time.Hour), time.Now().Add(-11*time.Hour)
	f(backgroundVerifier{startedAt: old}, true)
	f(backgroundVerifier{startedAt: recent}, false)
	f(backgroundVerifier{startedAt: old, lastFullCheck: recent}, false)
	f(backgroundVerifier{startedAt: recent, wasStreamed: true}, true)
	f(backgroundVerifier{lastFullCheck: recent, wasStreamed: true}, false)
	f(backgroundVerifier{lastFullCheck: old, wasStreamed: true}, true)
	f(backgroundVerifier{lastFullCheck: old, fullCheckWork: time.Hour}, false)
}

func TestBackgroundVerifier_ScrubsDoNotWaitForTheRestOfAFullCheck(t *testing.T) {
	f := func(name string, db *DB, wantWait bool) {
		t.Helper()
		b := backgroundVerifier{isFullCheckOwed: true}
		var total time.Duration
		v := &verifier{ctx: ctx, stopSignal: &db.stopSignal, steps: recordsPerProgressReport - 1}
		v.betweenSteps = func() error {
			b.work += time.Second
			total += time.Second
			v.steps = recordsPerProgressReport - 1 // in so small a file, each record must end a step
			return nil
		}
		if _, err := db.verify(v, b.check); err != nil || b.fullCheckWork == 0 {
			t.Fatalf("%s: verify = %v, with a full check of %v", name, err, b.fullCheckWork)
		}

		want := total - b.fullCheckWork
		if wantWait {
			want = total
		}
		if b.work != want {
			t.Errorf("%s: the next round waits for %v of %v of work, want %v", name, b.work, total, want)
		}
	}

	f("healthy", newFleetDB(t, manualFlush(t), latestClusterFormat, 1).DB, false)
	f("no digests", newFleetDB(t, manualFlush(t), ClusterFormat6, 1).DB, true)
	f("damaged", mustOpen(t, inconsistentFile(t, latestClusterFormat), manualFlush(t)), true)
}

func TestBackgroundVerifier_FindsAnOutdatedPageOfTheTableList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Each tier gets a few KiB of rows, so that the inline tables need several pages.
		db := newFleetDB(t, manualFlush(t), latestClusterFormat, 0)
		write := func(metrics int64) []byte {
			var deltas []Delta
			for i := range 2 * metrics {
				deltas = append(deltas, newDelta(fmt.Sprint("m", i/2), fmt.Sprint("n", i%2), 0, i, i*i, i*i*i, 7919*i%1000, 104729*i%99991))
			}
			index, _ := db.Applied()
			mustApply(t, db.DB, batches(index+1, 4_000_000, batch(int(index), 2, 0, deltas...)))
			mustFlush(t, db.DB)
			return imageOf(t, db.DB)
		}
		write(50)

		// bbolt chooses among the free pages at random, so give the old page the ID of the new one.
		lastListPage := func(image []byte) []byte {
			root := image[native.Uint64(image[pageHeader+16:])*boltfile.PageSize:]
			if native.Uint16(root[8:]) == flagLeaf {
				t.Fatal("the list of tables has only one page")
			}
			last := pageHeader + int(native.Uint16(root[10:])-1)*elementSize
			return image[native.Uint64(root[last+8:])*boltfile.PageSize:][8:boltfile.PageSize]
		}
		old := lastListPage(write(1))
		image := write(1)
		copy(lastListPage(image), old)

		path := streamTo(t, db.DB)
		if err := os.WriteFile(path, image, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := scrubFile(path); err != nil {
			t.Fatalf("scrub = %v, want a loss that it cannot see", err)
		}

		damaged := mustOpen(t, path, monitored(t))
		time.Sleep(minFullCheckPause + defaultVerifyPause)
		if h := damaged.Health(); h.Damage == nil || h.Halted {
			t.Errorf("Health = %+v, want damage that the verification has found", h)
		}
	})
}

func TestBackgroundVerifier_StopsAtClose(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat6, 0)
	close(db.stopFlushLoop)
	db.backgroundGoroutines.Wait()
	defer func() { db.stopFlushLoop = make(chan struct{}) }()

	b := db.newBackgroundVerifier()
	db.runVerifyRound(b)
	if !b.lastFullCheck.IsZero() {
		t.Error("a round ran to its end while the DB was closing")
	}
}

func TestBackgroundVerifier_OnlyASuspicionEndsTheOwedRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		health := &healthMonitor{verifySoon: make(chan struct{}, 1), verifyNow: make(chan struct{}, 1)}
		f := func(request chan struct{}, want time.Duration) {
			t.Helper()
			b := backgroundVerifier{health: health}
			signal(request)

			began := time.Now()
			b.rest(time.Hour, time.Minute)
			if got := time.Since(began); got != want {
				t.Errorf("rest took %v, want %v", got, want)
			}
		}

		f(nil, time.Hour+time.Minute)
		f(health.verifySoon, time.Hour)
		f(health.verifyNow, 0)
	})
}

func TestBackgroundVerifier_ChecksALargeFileADayAfterTheStart(t *testing.T) {
	for uptime, want := range map[time.Duration]bool{23 * time.Hour: false, 25 * time.Hour: true} {
		b := backgroundVerifier{startedAt: time.Now().Add(-uptime)}
		if got := b.needsFullCheck(false, 100<<30); got != want {
			t.Errorf("needsFullCheck of 100 GiB after %v = %t, want %t", uptime, got, want)
		}
	}
}
