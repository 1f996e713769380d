package storage

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// archivedFixture is a file whose metrics are all archived. It has totals, and the last day has base rows.
type archivedFixture struct {
	t       *testing.T
	path    string
	tiers   window.Tiers
	numbers map[string]uint32
}

func newArchivedFixture(t *testing.T, tiers window.Tiers) archivedFixture {
	f := newAgedFleet(t, tiers, 1)
	for f.day = 0; f.day < 3; f.day++ {
		f.now += day
		f.apply(&Entry{Kind: KindAcceptClock})

		var deltas []Delta
		for _, at := range []int64{f.now - day/24, f.now - day/48} {
			for pod := range 16 {
				deltas = append(deltas, newDelta(podMetric(f.day, pod, 0), podName(f.day, pod), at, 1, 2),
					newDelta(serviceMetric(f.day), podName(f.day, pod), at, 3))
			}
		}
		f.apply(marked(0, 0, Marked{Deltas: deltas}))
		mustFlush(t, f.db)
		mustBuild(t, f.db)
	}

	numbers := make(map[string]uint32)
	for name, m := range f.db.catalogue.metricsByName {
		numbers[name] = m.number
	}
	f.archiveAll()
	return archivedFixture{t, streamTo(t, f.db), tiers, numbers}
}

// wantDamage changes a copy of the file, which keeps its checksums and digests valid, and expects a finding.
func (f archivedFixture) wantDamage(name, metric string, change func(w *rows.Writer, number uint32, m *archive.Metric)) {
	f.t.Helper()
	number := f.numbers[metric]
	path := archiveDamage{inflict: func(path string) {
		editFile(f.t, path, func(w *rows.Writer) error {
			m, err := newArchive(&w.Reader).Metric(number)
			if m == nil {
				return errors.Join(err, fmt.Errorf("%s is not archived", metric))
			}
			change(w, number, m)
			return nil
		})
	}}.damagedCopy(f.t, f.path)

	if _, err := VerifyFile(path); !errors.As(err, new(*DamagedError)) {
		f.t.Errorf("%s with %s: VerifyFile = %v, want a DamagedError", metric, name, err)
	}
}

func (f archivedFixture) wantDamageInRecord(name, metric string, change func(*archive.Metric)) {
	f.t.Helper()
	f.wantDamage(name, metric, func(w *rows.Writer, number uint32, m *archive.Metric) {
		change(m)
		newArchive(&w.Reader).PutMetric(number, m)
	})
}

// Each change contradicts another record, so only the comparisons of the full check can find it.
func TestVerify_FindsArchivedRecordsThatContradictTheRows(t *testing.T) {
	t.Parallel()
	for _, keepsBaseRows := range []bool{false, true} {
		tiers := window.StandardTiers()
		if keepsBaseRows {
			tiers = window.ForeverTiers()
		}
		f := newArchivedFixture(t, tiers)
		oldPod, newPod, oldService := podMetric(0, 5, 0), podMetric(2, 5, 0), serviceMetric(0)

		for _, metric := range []string{oldPod, oldService} {
			f.wantDamage("no record", metric, func(w *rows.Writer, n uint32, _ *archive.Metric) {
				w.Blocks(rows.TableArchivedMetrics).Delete(rows.Key{Metric: n})
			})
			f.wantDamage("a byte after its record", metric, func(w *rows.Writer, n uint32, m *archive.Metric) {
				w.Blocks(rows.TableArchivedMetrics).Put(rows.Key{Metric: n}, append(m.Append(nil), 0))
			})
			f.wantDamage("a further series", metric, func(w *rows.Writer, n uint32, m *archive.Metric) {
				w.Series(m.Nodes.To+1).Put(rows.SeriesKey{Metric: n, Node: m.Nodes.To}, m.Row.Counters)
			})
			f.wantDamageInRecord("another label set", metric, func(m *archive.Metric) { m.Row.Name = podMetric(0, 6, 1) })
			f.wantDamageInRows(metric, 2)
			f.wantDamageInRows(metric, 3)
			f.wantDamageInRows(metric, 4)
		}

		f.wantDamage("a lost series", oldService, func(w *rows.Writer, n uint32, m *archive.Metric) {
			w.Series(m.Nodes.To).Delete(rows.SeriesKey{Metric: n, Node: m.Nodes.From})
		})
		f.wantDamageInRecord("fewer values than its base rows", newPod, func(m *archive.Metric) { m.Row.Count-- })
		f.wantDamageInRows(newPod, 0)
		f.wantDamageInRows(newPod, 1)

		if keepsBaseRows {
			f.wantDamage("no base rows", oldPod, func(w *rows.Writer, n uint32, m *archive.Metric) {
				// No other tier or total may contradict the loss.
				for tier, t := range tiers {
					for _, start := range []int64{m.Row.Ends[tier].First, m.Row.Ends[tier].Last} {
						removeFromTotal(f.t, w.Fleet(t.Width), n, start)
					}
				}
				clear(m.Row.Ends)
				newArchive(&w.Reader).PutMetric(n, m)
			})
		}
	}
}

// removeFromTotal deletes a fleet row, if it exists, and lowers the count of the first total accordingly.
func removeFromTotal(t *testing.T, fleet *rows.Fleet, metric uint32, start int64) {
	row, err := fleet.Get(metric, start)
	total, totalErr := fleet.Get(rows.FirstTotal, start)
	if err := errors.Join(err, totalErr); err != nil {
		t.Fatal(err)
	}

	if row.Sketch != nil {
		total.Sketch = compactOfCount(t, countValues(total.Sketch)-countValues(row.Sketch))
		fleet.Put(rows.FirstTotal, start, total)
		fleet.Delete(metric, start)
	}
}

func compactOfCount(t *testing.T, count uint64) []byte {
	b, err := sketch.AppendCompact(nil, encode(make([]int64, count)...))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// wantDamageInRows makes the rows of a metric in one tier differ from its record, and from the other rows.
func (f archivedFixture) wantDamageInRows(metric string, tier int) {
	f.t.Helper()
	width := f.tiers[tier].Width
	in := fmt.Sprint(" in tier ", width)

	f.wantDamageInRecord("a later last row"+in, metric, func(m *archive.Metric) { m.Row.Ends[tier].Last += int64(width) })
	f.wantDamageInRecord("no rows"+in, metric, func(m *archive.Metric) { m.Row.Ends[tier] = rows.Ends{} })
	f.wantDamage("a lost row"+in, metric, func(w *rows.Writer, n uint32, m *archive.Metric) {
		w.Fleet(width).Delete(n, m.Row.Ends[tier].Last)
	})
	f.wantDamage("another count"+in, metric, func(w *rows.Writer, n uint32, m *archive.Metric) {
		f.addValue(w.Fleet(width), n, m.Row.Ends[tier].Last)
	})
	if window.Metric(metric).Name() == "lat" {
		f.wantDamage("another count of its total"+in, metric, func(w *rows.Writer, _ uint32, m *archive.Metric) {
			f.addValue(w.Fleet(width), rows.FirstTotal, m.Row.Ends[tier].Last)
		})
	}
}

func (f archivedFixture) addValue(fleet *rows.Fleet, metric uint32, start int64) {
	row, err := fleet.Get(metric, start)
	if row.Sketch == nil {
		f.t.Fatalf("metric %d has no row at %d: %v", metric, start, err)
	}
	row.Sketch = compactOfCount(f.t, countValues(row.Sketch)+1)
	fleet.Put(metric, start, row)
}

// The tiers take turns, so several are in the middle of their tables when the check is aborted.
func TestVerify_EndsAllTiersAtTheFirstAbort(t *testing.T) {
	t.Parallel()
	db := openAged(t, newArchivedFixture(t, window.StandardTiers()).path, false)

	aborts := 0
	v := &verifier{ctx: ctx, stopSignal: new(stopSignal), steps: recordsPerProgressReport - 1}
	v.betweenSteps = func() error {
		v.steps = recordsPerProgressReport - 1 // in so small a file, each record must end a step
		if len(v.liveMetrics) < 5 {
			return nil
		}
		aborts++
		return context.Canceled
	}

	if _, err := db.verify(v, (*verifier).check); !errors.Is(err, context.Canceled) || aborts != 1 || len(v.Damaged) > 0 {
		t.Errorf("verify = %v after %d aborts, with the findings %v, want %v after one, and none", err, aborts, v.Damaged, context.Canceled)
	}
}
