package storage

import (
	"context"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
)

// sweepWhileWaiting runs a sweep during which a series waits, optionally only after the first entry.
func (db *erasureDB) sweepWhileWaiting(s WaitingSeries, isLate bool, want ErasedNames) {
	db.t.Helper()
	entries := len(db.log)
	listWaiting := func(context.Context) ([]WaitingSeries, error) {
		if isLate && len(db.log) == entries {
			return nil, nil
		}
		return []WaitingSeries{s, s}, nil
	}

	got, err := db.EraseUnusedNames(ctx, listWaiting, func(choose func() erasure.Names) (Status, error) {
		return db.apply(&Entry{Kind: KindErase, WriterTerm: 1, Erased: choose()})[0].Status, nil
	})
	if err != nil || got != want {
		db.t.Errorf("EraseUnusedNames while %+v waits = %+v, %v, want %+v", s, got, err, want)
	}
}

func TestErasure_CountsWaitingNamesAsKept(t *testing.T) {
	for _, isArchived := range []bool{false, true} {
		db := newErasureDB(t)
		db.write(`lat{user="a"} web-a`, `lat{user="b"} web-b`)
		db.delete("lat{*}")
		if isArchived {
			db.archiveAll()
		}

		s := WaitingSeries{Metric: `lat{user="a"}`, Node: "web-a", HasCheckpoint: true}
		db.sweepWhileWaiting(s, false, ErasedNames{LabelSets: 1, Nodes: 1, Kept: KeptNames{Written: 2}})
		db.sweepWhileWaiting(s, true, ErasedNames{LabelSets: 1, Nodes: 1, Kept: KeptNames{Written: 2}})

		s.HasCheckpoint = false
		db.sweepWhileWaiting(s, false, ErasedNames{})
	}
}

// A label set whose values have all arrived during a quarantine is not erased, although the catalogue has only its shadow.
func TestErasure_FindsAWaitingNameInQuarantine(t *testing.T) {
	db := newErasureDB(t)
	db.write(`lat{user="a"} web`)
	db.quarantine(false, "lat{*}")
	db.write(`lat{user="b"} web`)
	if db.catalogue.metricsByName[`lat{user="b"}`] != nil {
		t.Fatal("the catalogue has the label set itself")
	}
	db.sweepWhileWaiting(WaitingSeries{Metric: `lat{user="b"}`, Node: "web", HasCheckpoint: true}, false, ErasedNames{})
}
