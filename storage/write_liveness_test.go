package storage

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Reading the series of some nodes equals a scan of all rows, whether the metrics and nodes are
// resident or archived.
func TestLivenessScan_FindsEverySeries(t *testing.T) {
	testenv.Long(t)
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	r := rand.New(rand.NewPCG(3, 4))
	stepsByHasArchived := make(map[bool]int)

	for step := range 1500 {
		metric, node := fmt.Sprintf(`m{a="%d"}`, r.IntN(20)), fmt.Sprint(step/12+r.IntN(10)*r.IntN(2))
		if r.IntN(20) == 0 {
			node = fmt.Sprint(r.IntN(step/12 + 1))
		}
		switch n := r.IntN(200); {
		case n < 110:
			db.values(metric, node, db.now)
		case n < 180:
			db.report(metric, node, n < 130, db.now)
		case n < 188:
			mustFlush(t, db.DB)
			mustArchive(t, db.DB, func() bool { return r.IntN(2) == 0 })
		case n < 194:
			db.wait(r.Int64N(12 * 3600))
		case n < 198:
			db.apply(deletion(0, 0, metric, allTime, node[:1]+"*"))
		default:
			db.restart()
		}
		v, err := db.openView(ctx, nil)
		if err != nil {
			t.Fatal(err)
		}
		if count := v.nodes.Len(); count > 0 {
			nodes := newNodeSet([]uint32{r.Uint32N(count), count - 1 - r.Uint32N(min(count, 10))})
			if got, want := scanSeriesSpans(t, v, nodes); !reflect.DeepEqual(got, want) {
				t.Fatalf("step %d: series of %v = %v, want %v", step, nodes.AppendTo(nil), got, want)
			}
			stepsByHasArchived[db.Stats().ArchivedNodes > 0]++
		}
		v.close()
	}

	if stepsByHasArchived[true] < 100 || stepsByHasArchived[false] < 100 {
		t.Errorf("steps with and without archived nodes = %v, want 100 of each", stepsByHasArchived)
	}
}

// scanSeriesSpans returns the live spans of some nodes by a livenessScan, and by a scan of all rows.
func scanSeriesSpans(t *testing.T, v *view, nodes *rows.NodeSet) (got, want map[rows.SeriesKey][]rows.LiveSpan) {
	t.Helper()
	got, want = make(map[rows.SeriesKey][]rows.LiveSpan), make(map[rows.SeriesKey][]rows.LiveSpan)
	add := func(spans map[rows.SeriesKey][]rows.LiveSpan, k rows.LivenessKey, row *rows.LivenessRow) error {
		for slot := range rows.SetBits(row.Present & nodes.Word(k.Group)) {
			spans[rows.SeriesKey{Metric: k.Metric, Node: k.Group*rows.GroupSize + uint32(slot)}] = slices.Clone(row.Series[slot].Spans)
		}
		return nil
	}

	scan := v.newLivenessScan(ctx, nodes, allTime)
	err := v.eachOfSelector(ctx, parseSelector("m{*}"), func(sets labelSets, positions *rows.NodeSet) error {
		return scan.eachRowAt(sets, positions, func(m *metric, group uint32, row *rows.LivenessRow) error {
			return add(got, rows.LivenessKey{Group: group, Metric: m.number}, row)
		})
	}, "")
	if err == nil {
		err = v.eachLivenessRow(func(k rows.LivenessKey, row *rows.LivenessRow) error { return add(want, k, row) })
	}
	if err != nil {
		t.Fatal(err)
	}
	return got, want
}

func TestJoinLivenessRows_ReportsDamagedKey(t *testing.T) {
	file, err := bbolt.Open(filepath.Join(t.TempDir(), "rows.db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	f := func(wantErr bool, wanted uint32, storedAs map[uint32]uint32) {
		t.Helper()
		tx, err := file.Begin(true)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = tx.Rollback() }()
		table, err := tx.CreateBucket([]byte(rows.TableLiveness))
		if err != nil {
			t.Fatal(err)
		}
		for metric, as := range storedAs {
			value := rows.AppendChecksum(rows.TableLiveness, rows.LivenessKey{Metric: metric}.Append(nil), make([]byte, 8))
			if err := table.Put(rows.LivenessKey{Metric: as}.Append(nil), value); err != nil {
				t.Fatal(err)
			}
		}
		err = joinLivenessRows(table.Cursor(), 0, []uint32{wanted}, func(int, []byte, []byte) error { return nil })
		if (err != nil) != wantErr {
			t.Errorf("joinLivenessRows(%d) in %v = %v, want an error: %v", wanted, storedAs, err, wantErr)
		}
	}
	for _, absent := range []uint32{0, 5, 20} {
		f(false, absent, map[uint32]uint32{1: 1, 9: 9})
	}
	f(true, 5, map[uint32]uint32{1: 1, 5: 4, 9: 9})
	f(true, 5, map[uint32]uint32{1: 1, 5: 7, 9: 9})
	f(true, 5, map[uint32]uint32{1: 1, 5: 4})
}
