package archive

import (
	"errors"
	"math"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

func archiveWithHashes(t *testing.T, a Archive, metrics []Numbered) {
	t.Helper()
	must(t, a.Add(metrics))
	for _, m := range metrics {
		must(t, a.AddHash(KindMetric, HashedName{HashOf(m.Row.Name), m.Number}))
	}
}

// checkIndex runs an IndexCheck for the given records.
func checkIndex(a Archive, metrics []Numbered) error {
	var check IndexCheck
	var numbers rows.NodeSet
	for _, m := range metrics {
		check.AddMetric(m)
		numbers.Add(m.Number)
	}
	return check.Finish(a, numbers.Has, func() error { return nil })
}

// wantDamage archives sampleMetrics, calls spoil, and checks them. An empty table means no damage.
func wantDamage(t *testing.T, name, table string, spoil func(a Archive, metrics []Numbered) []Numbered) {
	t.Helper()
	newFile(t).update(func(a Archive) {
		archiveWithHashes(t, a, sampleMetrics())
		err := checkIndex(a, spoil(a, sampleMetrics()))

		damaged := new(damagedError)
		if errors.As(err, &damaged) != (err != nil) || damaged.table != table {
			t.Errorf("%s: Finish = %v, want damage in %q", name, err, table)
		}
	})
}

func TestIndexCheck_FindsARecordThatDiffersFromItsChunk(t *testing.T) {
	for name, change := range map[string]func(*Numbered){
		"number":       func(m *Numbered) { m.Number++ },
		"name":         func(m *Numbered) { m.Row.Name = `n{__res_unit="s",a="y"}` },
		"label name":   func(m *Numbered) { m.Row.Name = `m{__res_unit="s",b="y"}` },
		"label value":  func(m *Numbered) { m.Row.Name = `m{__res_unit="s",a="z"}` },
		"values":       func(m *Numbered) { m.Row.Last += 10 },
		"node count":   func(m *Numbered) { m.Row.Nodes++ },
		"newest node":  func(m *Numbered) { m.Nodes.To++ },
		"live":         func(m *Numbered) { m.Live.To++ },
		"live spans":   func(m *Numbered) { m.LiveSpans[0].To++ },
		"gaps":         func(m *Numbered) { m.Gaps.From++ },
		"edges":        func(m *Numbered) { m.Layout = layoutOf(100, 3) },
		"end of edges": func(m *Numbered) { m.Layout = layoutOf(1e6, 2) },
	} {
		wantDamage(t, name, tableChunks, func(_ Archive, metrics []Numbered) []Numbered {
			change(&metrics[0])
			return metrics
		})
	}

	wantDamage(t, "no record", tableChunks, func(_ Archive, metrics []Numbered) []Numbered { return metrics[1:] })
	wantDamage(t, "no entry", tableChunks, func(_ Archive, metrics []Numbered) []Numbered { return append(metrics, podMetric(9, "m", 0)) })
}

func TestIndexCheck_FindsAWrongIndex(t *testing.T) {
	f := func(name, table string, spoil func(Archive)) {
		t.Helper()
		wantDamage(t, name, table, func(a Archive, metrics []Numbered) []Numbered {
			spoil(a)
			return metrics
		})
	}
	remove := func(r record) func(Archive) { return func(a Archive) { a.Rows.Blocks(r.table).Delete(r.key) } }
	hash := HashOf(sampleMetrics()[0].Row.Name)

	f("intact", "", func(Archive) {})
	f("hash of a recalled metric", "", func(a Archive) { must(t, a.AddHash(KindMetric, HashedName{hash, 6})) })

	f("no hash", rows.TableArchivedHashes, remove(record{table: rows.TableArchivedHashes, key: hash.key(KindMetric)}))
	f("second hash", rows.TableArchivedHashes, func(a Archive) { must(t, a.AddHash(KindMetric, HashedName{hash + 1, 5})) })

	f("no family", tableChunks, remove(familyRecord))
	f("no chunk", tableChunks, remove(chunkRecord))
	f("no extent", tableChunks, remove(chunkExtentRecord))

	f("narrow extent", tableTimes, func(a Archive) { a.putExtent(5, Extent{math.MaxUint32, span(50, 150), span(40, 100)}) })
	f("extent without gaps", tableTimes, func(a Archive) { a.putExtent(5, Extent{ID: math.MaxUint32, Span: span(40, 150)}) })
	f("narrow family", tableTimes, func(a Archive) { a.putFamily(Family{ID: 5, Name: "m", Span: span(40, 149)}) })
}

func TestIndexCheck_StopsWhenAStepFails(t *testing.T) {
	newFile(t).update(func(a Archive) {
		archiveWithHashes(t, a, sampleMetrics())
		stop := errors.New("stop")

		for failing := range 4 { // two entries of the chunk, and two hashes
			var check IndexCheck
			for _, m := range sampleMetrics() {
				check.AddMetric(m)
			}

			steps := 0
			err := check.Finish(a, func(uint32) bool { return true }, func() error {
				if steps++; steps > failing {
					return stop
				}
				return nil
			})
			if !errors.Is(err, stop) || steps != failing+1 {
				t.Errorf("Finish = %v after %d steps, want the error of step %d", err, steps, failing+1)
			}
		}
	})
}
