package storage

import (
	"fmt"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
)

// newDeletedDB returns a DB in which n series have been written and deleted.
func newDeletedDB(t testing.TB, format ClusterFormat, n int, series func(i int) string) *erasureDB {
	db := newErasureDBOf(t, format)

	all := make([]string, n)
	for i := range all {
		all[i] = series(i)
	}
	for part := range slices.Chunk(all, 5000) {
		db.write(part...)
	}
	db.delete("u{*}")
	mustFlush(t, db.DB)
	return db
}

func seriesOfUser(i int) string { return fmt.Sprintf(`u{user="%d@example.org"} web-%d`, i, i%20) }
func seriesOfPod(i int) string  { return fmt.Sprintf(`u{route="%d"} pod-%d`, i/2000, i) }

// A member of format 10 cannot decode a larger entry.
func TestErasure_LogsLargeEntriesOnlyFromFormat11(t *testing.T) {
	for format, want := range map[ClusterFormat][]int{ClusterFormat10: {32768, 32768, 32768, 32768, 8928}, ClusterFormat11: {35001, 35001, 35001, 34997}} {
		db := newDeletedDB(t, format, 140_000, seriesOfPod)
		before := len(db.log)
		db.sweep(nil)

		var got []int
		for _, e := range db.log[before:] {
			got = append(got, len(e.Erased.Nodes))
		}
		if !slices.Equal(got, want) {
			t.Errorf("format %d: the entries have %v nodes, want %v", format, got, want)
		}
	}
}

func TestErasure_MetricsPerEntryGrowWithTheCatalogue(t *testing.T) {
	db := newDeletedDB(t, ClusterFormat11, 1, seriesOfUser)
	f := func(residents, want int) {
		t.Helper()
		for n := len(db.catalogue.metricsByNumber); n < residents; n++ {
			db.catalogue.metricsByNumber[uint32(n)] = nil // only their number matters
		}
		if got, _ := db.erasedNamesPerEntry(); got != want {
			t.Errorf("with %d resident metrics, an entry takes %d, want %d", residents, got, want)
		}
	}

	f(1, erasure.MaxNamesBeforeFormat11)
	f(200_000, 50_001)
	f(5*erasure.MaxNames, erasure.MaxNames)
	clear(db.catalogue.metricsByNumber)
}

func BenchmarkEraseUnusedNames(b *testing.B) {
	f := func(kind string, n int, series func(int) string) {
		b.Run(fmt.Sprint(kind, "=", n), func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				db := newDeletedDB(b, ClusterFormat11, n, series)
				b.StartTimer()

				if got := db.sweep(nil); max(got.LabelSets, got.Nodes) != n {
					b.Fatalf("EraseUnusedNames = %+v, want %d %s", got, n, kind)
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*n), "ns/name")
		})
	}

	f("label_sets", 10_000, seriesOfUser)
	f("label_sets", 100_000, seriesOfUser)
	f("nodes", 25_000, seriesOfPod)
	f("nodes", 250_000, seriesOfPod)
}
