package storage

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

var lastingRecord, briefRecord = Mark{Key: LedgerKey("a"), Value: []byte{0, 7}}, Mark{Key: LedgerKey("b"), Value: []byte{1, 7}}

func TestLedger_RecordsAreNoStreamsAndOnlyBriefOnesExpire(t *testing.T) {
	db := newLiveDB(t, ClusterFormat11, window.ForeverTiers())
	db.apply(marked(0, 0, Marked{Marks: []Mark{lastingRecord, briefRecord}}))
	check := func(maxCount, wantCount int, want ...MarkKey) {
		t.Helper()
		db.checkAcrossRestart(func() {
			var surplus []MarkKey
			for _, m := range db.SurplusLedgerRecords(maxCount, 10) {
				surplus = append(surplus, m.Marks[0].Key)
			}
			if !slices.Equal(surplus, want) || db.LedgerCount() != wantCount {
				t.Errorf("SurplusLedgerRecords(%d) = %x of %d, want %x of %d", maxCount, surplus, db.LedgerCount(), want, wantCount)
			}
			if n := db.MarkCount() + db.LiveStreams() + len(db.MarkKeys()) + len(db.ExpiredStreams(10)) + len(db.EndedStreams(math.MaxInt64, 10)); n > 0 {
				t.Errorf("records count as streams %d times, want never", n)
			}
		})
	}
	check(2, 2)
	check(1, 2, briefRecord.Key, lastingRecord.Key)

	db.now += int64(MarkMemory.Seconds())
	db.apply(&Entry{Kind: KindAcceptClock})
	check(2, 2, briefRecord.Key)

	db.apply(marked(0, 0, db.SurplusLedgerRecords(2, 10)...))
	check(2, 1)
	if ms := db.ForgottenMs(); ms != 0 {
		t.Errorf("ForgottenMs = %d, want 0", ms)
	}
}

func TestLedger_IsInTheHashAndTheBackupButNotInADamagedFile(t *testing.T) {
	db, twin := newErasureDB(t), newErasureDB(t)
	db.apply(marked(0, 0, Marked{Marks: []Mark{lastingRecord, briefRecord}}))
	twin.apply(marked(0, 0, Marked{Marks: []Mark{lastingRecord, {Key: briefRecord.Key, Value: []byte{1, 8}}}}))
	if hashOf(t, db.DB) == hashOf(t, twin.DB) {
		t.Error("Hash is the same for different records")
	}

	db.write("lat web")
	db.delete("lat{*}")
	db.sweep(func() {})
	db.checkFile()
	restored := mustOpen(t, streamTo(t, db.DB), manualFlush(t))
	if restored.LedgerCount() != 2 || hashOf(t, restored) != hashOf(t, db.DB) {
		t.Errorf("after an erasure, a backup has %d records, want 2 and the same hash", restored.LedgerCount())
	}

	// A part of the ledger could contradict itself.
	mustFlush(t, twin.DB)
	if rebuilt, kinds := rebuiltWithout(t, twin.DB, rows.TableMarks); rebuilt.LedgerCount() != 0 || !slices.Contains(kinds, LossOfCheckpoints) {
		t.Errorf("Rebuild keeps %d records and reports %v, want none and %s", rebuilt.LedgerCount(), kinds, LossOfCheckpoints)
	}
}

func TestDeletesSince_HasAlsoTheDeletesThatSelectedNothing(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat web", "other web")
	db.delete(`lat{user="unknown"}`)
	db.deleteLastMinute("lat{*}", "web")
	mustFlush(t, db.DB)
	db.delete("other{*}")
	db.delete(`lat{user="unknown"}`, "web-*")

	f := func(name string, after int64, want string) {
		t.Helper()
		var serials []int64
		newest, clockMs, err := db.DeletesSince(ctx, name, after, func(serial int64, span window.Span, hidden []byte) {
			serials = append(serials, serial)
			if d, err := ParseHiddenDeletion(hidden); err != nil || d.Span != span || (span == allTime) == (serial == 2) || slices.Contains(d.Nodes, "web") {
				t.Errorf("delete %d in %v = %+v, %v, want its whole window and no name", serial, span, d, err)
			}
		})
		slices.Sort(serials)
		if got := fmt.Sprint(newest, serials); err != nil || got != want || clockMs != min(newest, 1)*1000*db.nowSecs {
			t.Errorf("DeletesSince(%s, %d) = %s at %d, %v, want %s", name, after, got, clockMs, err, want)
		}
	}
	for range 2 {
		f("lat", -1, "4 [1 2 4]")
		f("lat", 1, "4 [2 4]")
		f("lat", math.MaxInt64, "4 []")
		f("other", 0, "3 [3]")
		f("unknown", 0, "0 []")
		mustFlush(t, db.DB)
	}
}

func TestDeletesSince_OmitsTheDeletesBeforeFormat11(t *testing.T) {
	db := newErasureDBOf(t, ClusterFormat10)
	db.write("lat web")
	db.delete("lat{*}")
	db.apply(&Entry{Kind: KindFormat, Format: ClusterFormat11})

	newest, _, err := db.DeletesSince(ctx, "lat", math.MinInt64, func(serial int64, _ window.Span, _ []byte) { t.Errorf("DeletesSince visits %d", serial) })
	if newest != 0 || err != nil {
		t.Errorf("DeletesSince = %d, %v, want 0", newest, err)
	}
}
