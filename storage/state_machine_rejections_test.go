package storage

import (
	"slices"
	"testing"
)

// If the checkpoint advanced without the values, the stream would never send them again.
func TestApply_OverflowLeavesTheMarkUnchanged(t *testing.T) {
	db := newDB(t)
	big := newDelta("m", "a", 0, 1)
	big.Count = MaxTotal - 1 // only the total uses this false count
	mustApply(t, db, batches(2, 0, batch(0, 1, 0, big)))

	key := MarkKey{1}
	f := func(index uint64, d Delta, want Status, wantMark string) {
		t.Helper()
		update := Marked{Deltas: []Delta{d}, Marks: []Mark{{Key: key, Value: []byte("new")}}}
		got := mustApply(t, db, &Entry{Index: index, Term: 1, Kind: KindMarked, Marked: []Marked{update}})[0].Status

		marks, err := db.Marks(t.Context(), [][16]byte{key})
		if err != nil {
			t.Fatal(err)
		}
		if got != want || string(marks[0]) != wantMark {
			t.Errorf("Apply of %d values = %v with the mark %q, want %v with %q", d.Count, got, marks[0], want, wantMark)
		}
	}

	f(3, newDelta("m", "a", 0, 1, 2), TotalOverflow, "")
	f(4, newDelta("m", "a", 0, 1), Applied, "new")
}

// The stored rows have the widths of the tiers.
func TestApply_RetentionKeepsTheTiers(t *testing.T) {
	db := newDB(t)
	before, _ := db.Cluster()

	fewer := slices.Clone(before.Tiers[:len(before.Tiers)-1])
	mustApply(t, db, &Entry{Index: 2, Term: 1, Kind: KindRetention, Tiers: fewer})
	if after, _ := db.Cluster(); !slices.Equal(after.Tiers, before.Tiers) {
		t.Errorf("tiers after a retention entry that lacks one = %v, want %v", after.Tiers, before.Tiers)
	}
}

func TestApply_RejectsATokenEntryWithoutAToken(t *testing.T) {
	db := newDB(t)
	if _, err := db.Apply(&Entry{Index: 2, Term: 1, Kind: KindToken}); err == nil {
		t.Error("Apply = nil, want an error")
	}
}
