package storage

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Reading the series of some nodes equals a scan of all rows, whether the nodes are in the index,
// were evicted, or the index was rebuilt.
func TestLivenessIndex_FindsEverySeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	r := rand.New(rand.NewPCG(3, 4))
	indexed := make(map[bool]int)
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
			for _, n := range nodes.AppendTo(nil) {
				indexed[db.catalogue.recentSeries.metricsByNode.AddMetrics(new(rows.NodeSet), n/64, 1<<(n%64))]++
			}
			if got, want := seriesSpans(t, v, nodes, nodes), seriesSpans(t, v, nil, nodes); !reflect.DeepEqual(got, want) {
				t.Fatalf("step %d: series of %v = %v, want %v", step, nodes.AppendTo(nil), got, want)
			}
		}
		v.close()
	}
	if indexed[true] < 100 || indexed[false] < 100 {
		t.Errorf("nodes with and without an entry = %v, want 100 of each", indexed)
	}
}

// seriesSpans calls eachLivenessRow for the requested nodes, and returns the spans of the wanted
// ones.
func seriesSpans(t *testing.T, v *view, requested, wanted *rows.NodeSet) map[rows.SeriesKey][]rows.LiveSpan {
	t.Helper()
	spans := make(map[rows.SeriesKey][]rows.LiveSpan)
	err := v.eachLivenessRow(ctx, []uint32{0, 1, 2}, requested, func(*metric) bool { return true }, func(k rows.LivenessKey, row *rows.LivenessRow) {
		for slot := range rows.SetBits(row.Present & wanted.Word(k.Group)) {
			spans[rows.SeriesKey{Metric: k.Metric, Node: k.Group*rows.GroupSize + uint32(slot)}] = slices.Clone(row.Series[slot].Spans)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return spans
}

func TestSeekLivenessRows_ReportsDamagedKey(t *testing.T) {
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
		err = seekLivenessRows(table.Cursor(), 0, []uint32{wanted}, func(rows.LivenessKey, []byte, []byte) error { return nil })
		if (err != nil) != wantErr {
			t.Errorf("seekLivenessRows(%d) in %v = %v, want an error: %v", wanted, storedAs, err, wantErr)
		}
	}
	for _, absent := range []uint32{0, 5, 20} {
		f(false, absent, map[uint32]uint32{1: 1, 9: 9})
	}
	f(true, 5, map[uint32]uint32{1: 1, 5: 4, 9: 9})
	f(true, 5, map[uint32]uint32{1: 1, 5: 7, 9: 9})
	f(true, 5, map[uint32]uint32{1: 1, 5: 4})
}
