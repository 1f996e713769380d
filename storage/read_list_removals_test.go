package storage

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestListings_WaitOnlyForTheNamesThatTheyNeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStepsDB(t, 3)
		defer db.Close()
		db.begin(deletion(0, 0, "m{*}", allTime))

		f := func(desc string, ctx context.Context, filter Filter, wantWait bool) {
			t.Helper()
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()

			got, err := db.Names(ctx, filter)
			if _, hasN := got["n"]; errors.Is(err, errRemovalUnfinished) != wantWait || !wantWait && (!hasN || len(got) != 1) {
				t.Errorf("Names of %s = %v, %v, want a wait: %v, and otherwise only n", desc, got, err, wantWait)
			}
		}
		f("all names", ctx, Filter{}, true)
		f("both names", ctx, Filter{Names: []string{"n", "m"}}, true)
		f("other names", ctx, Filter{Names: []string{"n", "o"}}, false)
		f("a scope without m", VisibleNames(ctx, func(name string) bool { return name != "m" }), Filter{}, false)
		f("a caller that needs m", ctx, Filter{Awaits: func(n NameInRemoval) bool { return n.Name == "m" }}, true)
		f("a caller that needs none", ctx, Filter{Awaits: AwaitNone}, false)

		// The last step leaves rows to rewrite.
		db.finish(func(*RemovalStep) {})
		if got := slices.Collect(maps.Values(db.RemovalsInProgress())); !slices.Equal(got, []string{"m"}) {
			t.Errorf("RemovalsInProgress after the last step has %q, want m", got)
		}
		f("other names after the steps", ctx, Filter{Names: []string{"n", "o"}}, false)
		if db.Removing() == 0 {
			t.Error("a listing of other names has flushed")
		}
		f("all names after the steps", ctx, Filter{}, false)
		if got := db.RemovalsInProgress(); len(got) > 0 {
			t.Errorf("RemovalsInProgress at the end = %v, want none", got)
		}
	})
}

func TestListings_DescribeAnOmittedNameWithAllItsMetrics(t *testing.T) {
	t.Parallel()
	db := newStepsDB(t, 0)
	db.apply(quarantine(0, 0, false, `m{hidden!=""}`, allTime))
	db.apply(marked(0, 0, Marked{Deltas: []Delta{
		newDelta(`m{__res_unit="s"}`, "a", epoch.Unix(), 1),
		newDelta(`m{__res_unit="By",hidden="1"}`, "a", epoch.Unix(), 1),
	}}))
	db.begin(quarantine(0, 0, true, "m{*}", allTime))

	if got := describeOmittedName(t, db.DB); !slices.Contains(got.Units, "s") || !slices.Contains(got.Units, "By") {
		t.Errorf("the omitted name is %+v, want the units s and By", got)
	}
}

func TestListings_DescribeAnOmittedNameWithItsArchivedMetrics(t *testing.T) {
	t.Parallel()
	db := newErasureDB(t)
	db.write(`lat{__res_unit="s"} web`)
	db.archiveAll()

	db.apply(&Entry{Kind: KindDelete, InSteps: true, Deletion: &Deletion{Metric: "lat{*}", Span: allTime}})
	if got := describeOmittedName(t, db.DB).Units; !slices.Contains(got, "s") {
		t.Errorf("the omitted name has the units %q, want s", got)
	}
}

func describeOmittedName(t *testing.T, db *DB) (omitted NameInRemoval) {
	t.Helper()
	record := func(n NameInRemoval) bool {
		omitted = n
		return false
	}
	if _, err := db.Names(ctx, Filter{Awaits: record}); err != nil {
		t.Fatal(err)
	}
	return omitted
}
