package storage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The builder reads old pages that no flush would touch, and does so again after a restart.
func TestTotals_DamagedPageDoesNotStopTheMember(t *testing.T) {
	path := streamTo(t, newFleetDB(t, manualFlush(t), ClusterFormat4, 300).DB)
	file, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	key := rows.Key{Start: 2500}.Append(nil)[:8] // key prefix of that bucket's blocks
	for _, at := range pagesIn(t, file, flagLeaf) {
		if bytes.Contains(file[at:at+boltfile.PageSize], key) {
			file[at] ^= 1 // corrupt the page ID
		}
	}
	if err := os.WriteFile(path, file, 0o600); err != nil {
		t.Fatal(err)
	}
	db := mustOpen(t, path, Options{FlushEvery: -1, OnFatal: func(error) {}})
	if err := db.buildTotals(100); err != nil || db.Stats().UnbuiltTotals == 0 {
		t.Errorf("buildTotals: %v, %d sets of totals left, want no error and some left", err, db.Stats().UnbuiltTotals)
	}
	if _, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: `lat{env="prod",job="s0",route="/0",status="0"}`, Span: spanOf(0, 10)})); err != nil {
		t.Errorf("Query of undamaged rows: %v", err)
	}
}

func TestRollUp_DoesNotHideALostRow(t *testing.T) {
	for _, c := range []struct {
		name          string
		metric        uint32
		buckets, lost int64
		selector      window.Metric
	}{
		{"only row of a metric", 0, 1, 0, `lat{env="prod",route="/0",status="0",job="s0"}`},
		{"last row of a metric", 0, 2, 10, `lat{env="prod",route="/0",status="0",job="s0"}`},
		{"only row of a total", rows.FirstTotal, 1, 0, "lat{*}"},
		{"first row of a total", rows.FirstTotal + 1, 2, 0, `lat{route="/0",*}`},
		{"last row of a total", rows.FirstTotal + 1, 2, 10, `lat{route="/0",*}`},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := newFleetDB(t, manualFlush(t), ClusterFormat4, c.buckets)
			mustBuild(t, before.DB)
			q := window.Query{Metric: c.selector, Span: spanOf(0, 60)}
			want := mustQuery(t, before.DB, q).Count()
			path := streamTo(t, before.DB)
			editRow(t, path, rows.Key{Start: c.lost, Metric: c.metric, Node: fleetRowNodeNumber}, nil)
			db := mustOpen(t, path, manualFlush(t))
			index, _ := db.Applied()
			mustApply(t, db, &Entry{Index: index + 1, Term: 1, ClockMs: 100_000, Kind: KindTick})
			mustFlush(t, db)
			if a, err := db.Query(ctx, checkedQuery(t, q)); !errors.As(err, new(*DamagedError)) && (err != nil || a.Count() != want) {
				t.Errorf("Query counts %d values, %v, want %d or a DamagedError", a.Count(), err, want)
			}
		})
	}
}

func TestTotals_DeleteInvalidatesOnlyTheMetricsTimeRange(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 6)
	const stray = `lat{__res_job="s0",env="prod",route="/1",status="typo"}`
	db.add(newDelta(stray, "s0-0", 0, 1))
	mustFlush(t, db.DB)
	mustBuild(t, db.DB)
	db.apply(Entry{Kind: KindDelete, Deletion: &Deletion{Metric: stray, Span: allTime}})
	if n := rowsRead(ctx, t, db.DB, window.Query{Metric: "lat{*}", Span: spanOf(50, 60)}); n != 1 {
		t.Errorf("%d rows read in a bucket that the deleted metric never had, want 1", n)
	}
}

func TestTotals_AreBuiltAfterClockRewind(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 2)
	for i := range int64(40) { // too much to roll up in the flush's own transaction
		db.add(fleetDeltas(20 + 10*i)...)
	}
	mustFlush(t, db.DB)
	db.maintenanceRowsPerTx = 50
	index, _ := db.Applied()
	mustApply(t, db.DB, &Entry{Index: index + 1, Term: 1, ClockMs: 3_000_000, Kind: KindTick})
	mustFlush(t, db.DB)
	mustApply(t, db.DB, &Entry{Index: index + 2, Term: 1, ClockMs: 3_000_000, Kind: KindSetClock, SetMs: 2000})
	db.maintenanceRowsPerTx = defaultRowsPerTx
	mustFlush(t, db.DB)
	mustBuild(t, db.DB)
}

func TestTotals_SkipLabelWithoutShortName(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 0)
	add := func(i int) {
		m, err := window.ParseMetric(fmt.Sprintf(`lat{__res_="%d",id="%d"}`, i%2, i))
		if err != nil {
			t.Fatal(err)
		}
		db.add(newDelta(string(m), "a", 0, 1))
	}
	for i := range 16 {
		add(i)
	}
	mustFlush(t, db.DB)
	mustBuild(t, db.DB)
	add(16)
	mustFlush(t, db.DB)
	if s := db.Stats(); s.UnbuiltTotals > 0 {
		t.Errorf("a new label set leaves %d sets of totals unbuilt", s.UnbuiltTotals)
	}
}

func TestTotals_AreBuiltUnderLoadButNotOnAFullDisk(t *testing.T) {
	low := true
	o := manualFlush(t)
	o.FlushEvery, o.DiskLow = time.Hour, func() bool { return low }
	db := newFleetDB(t, o, ClusterFormat4, 1)
	db.add(fleetDeltas(10)...)
	db.mu.Lock()
	db.headLimitBytes = db.currentHead.totalBytes() // the head now counts as filling up
	db.mu.Unlock()
	if err := db.buildTotals(totalsBuilderTxPerTick); err != nil || db.Stats().UnbuiltTotals != 4 {
		t.Errorf("buildTotals on a full disk: %v, %d sets of totals left, want all 4", err, db.Stats().UnbuiltTotals)
	}
	low = false
	mustBuild(t, db.DB)
}
