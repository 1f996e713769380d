package storage

import (
	"reflect"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

const coarsenedMetric = `m{i="0"}`

// newCoarsenedDB returns a DB in which the two values of coarsenedMetric are only in a bucket of one minute.
func newCoarsenedDB(t *testing.T, format ClusterFormat) coarsenedDB {
	db := coarsenedDB{newClockDB(t, coarsenedTiers)}
	db.apply(&Entry{Kind: KindFormat, Format: format})
	db.ingest(30, coarsenedMetric, "a", 10, 20)
	db.ingest(30, coarsenedMetric, "b", 10, 20)
	db.ingest(30, `m{i="1"}`, "b", 10)
	db.remove(180, coarsenedMetric, "a", 1)
	return db
}

func TestLowResolution_IsKnownWhereverTheMetricIs(t *testing.T) {
	t.Parallel()
	db := newCoarsenedDB(t, ClusterFormat9)
	check := func(when string) {
		t.Helper()
		for _, q := range []window.Query{
			{Metric: coarsenedMetric, Span: spanOf(epoch.Unix(), epoch.Unix()+30)},
			{Metric: coarsenedMetric, Span: spanOf(epoch.Unix()+120, epoch.Unix()+130), Step: 10 * time.Second, Range: 2 * time.Minute},
		} {
			if got := mustQuery(t, db.DB, q).Results; len(got) != 1 || got[0].Count != 2 {
				t.Errorf("%s: the query with the range %v has the results %+v, want one of 2 values", when, q.Range, got)
			}
		}
	}

	db.DB = mustOpen(t, streamTo(t, db.DB), manualFlush(t))
	check("after a restart")
	if got := db.catalogue.metricsByName[coarsenedMetric].valueSpan; !got.Contains(epoch.Unix() + 50) {
		t.Errorf("the bounds of the values are %v, want them to include the whole minute", got)
	}

	asked := 0
	mustArchive(t, db.DB, func() bool {
		asked++
		return asked == 2
	})
	check("beside an archived label set")

	mustArchive(t, db.DB, always)
	check("in the archive")

	db.ingest(180, coarsenedMetric, "b", 170)
	check("after a recall")
}

func TestLowResolution_EndsWithTheDeleteOfAnEmptyArchivedMetric(t *testing.T) {
	t.Parallel()
	for _, inSteps := range []bool{false, true} {
		db := newCoarsenedDB(t, ClusterFormat9)
		db.apply(deletion(0, 0, coarsenedMetric, allTime, "b"))
		mustFlush(t, db.DB)
		db.DB = mustOpen(t, streamTo(t, db.DB), manualFlush(t))
		mustArchive(t, db.DB, always)

		e := deletion(0, 0, coarsenedMetric, allTime)
		e.InSteps = inSteps
		db.apply(e)
		err := db.ContinueRemovals(ctx, func(step *RemovalStep) error {
			db.apply(&Entry{Kind: KindRemovalStep, RemovalStep: step})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}

		db.ingest(180, coarsenedMetric, "c", 10, 20)
		if got := mustQuery(t, db.DB, window.Query{Metric: coarsenedMetric, Span: spanOf(epoch.Unix()+10, epoch.Unix()+20)}).Count(); got != 1 {
			t.Errorf("in steps: %v: ten seconds have %d new values, want 1", inSteps, got)
		}
	}
}

func TestConversion_KeepsLowResolutionSpansInMemoryBeforeFormat9(t *testing.T) {
	t.Parallel()
	db := newCoarsenedDB(t, ClusterFormat8)
	for hour := range int64(3) {
		db.tick(3600 * (hour + 1))
	}
	mustFlush(t, db.DB)

	converted := mustOpen(t, convertCopy(t, streamTo(t, db.DB), func(string) {}), manualFlush(t))
	if got := converted.catalogue.metricsByName; len(got) != 1 || got[coarsenedMetric] == nil {
		t.Errorf("the resident metrics are %v, want only %s", got, coarsenedMetric)
	}
}

func TestLowResolution_IsReportedOnceForAllLabelSets(t *testing.T) {
	db := coarsenedDB{newClockDB(t, coarsenedTiers)}
	db.apply(&Entry{Kind: KindFormat, Format: ClusterFormat9})
	db.ingest(30, `m{i="0"}`, "a", 10)
	db.ingest(30, `m{i="1"}`, "a", 10)
	db.remove(180, "m{*}", "a", 1)
}

func TestLowResolutionUnion_PrefersTheCoarserTier(t *testing.T) {
	var union lowResolutionUnion
	union.add(rows.LowResolutionSpan{Span: spanOf(540, 660), Tier: 1})
	union.add(rows.LowResolutionSpan{Span: spanOf(600, 1200), Tier: 2})

	want := []rows.LowResolutionSpan{{Span: spanOf(540, 600), Tier: 1}, {Span: spanOf(600, 1200), Tier: 2}}
	if got := union.spans(); !reflect.DeepEqual(got, want) {
		t.Errorf("spans = %v, want %v", got, want)
	}
}
