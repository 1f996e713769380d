package storage

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// erasureDB is a DB of the latest format that keeps its log. Its clock starts at epoch.
type erasureDB struct {
	*DB
	t       testing.TB
	log     []*Entry
	nowSecs int64
}

func newErasureDB(t testing.TB) *erasureDB { return newErasureDBOf(t, latestClusterFormat) }

func newErasureDBOf(t testing.TB, format ClusterFormat) *erasureDB {
	return openErasureDB(t, format, manualFlush(t))
}

func openErasureDB(t testing.TB, format ClusterFormat, o Options) *erasureDB {
	db := &erasureDB{DB: mustOpen(t, filepath.Join(t.TempDir(), "state.db"), o), t: t, nowSecs: window.TenSeconds.Floor(epoch.Unix())}
	db.totalsPolicy = eagerTotals
	cluster := testCluster()
	cluster.Format = format
	db.apply(&Entry{Kind: KindInit, Cluster: cluster})
	return db
}

func (db *erasureDB) apply(e *Entry) []Outcome {
	db.t.Helper()
	db.log = append(db.log, e)
	e.Index, e.Term, e.ClockMs = uint64(len(db.log)), 1, 1000*db.nowSecs
	return mustApply(db.t, db.DB, e)
}

// write adds one value to each series, which is a metric and a node with a space between them.
func (db *erasureDB) write(series ...string) {
	db.t.Helper()
	var deltas []Delta
	for _, s := range series {
		metric, node, _ := strings.Cut(s, " ")
		deltas = append(deltas, newDelta(metric, node, db.nowSecs, 1))
	}
	db.apply(&Entry{Kind: KindMarked, Marked: []Marked{{Deltas: deltas}}})
}

func (db *erasureDB) report(metric, node string, ended bool) {
	db.t.Helper()
	db.apply(&Entry{Kind: KindMarked, Marked: []Marked{{Reports: []SeriesReport{{Metric: metric, Node: node, At: db.nowSecs, Ended: ended}}}}})
}

func (db *erasureDB) run(e *Entry) {
	db.t.Helper()
	e.InSteps = true
	if out := db.apply(e); out[0].Removal.Refused {
		db.t.Fatalf("entry %d is refused", e.Index)
	}
	db.continueRemovals()
}

func (db *erasureDB) continueRemovals() {
	err := db.ContinueRemovals(ctx, func(step *RemovalStep) error {
		db.apply(&Entry{Kind: KindRemovalStep, RemovalStep: step})
		return nil
	})
	if err != nil {
		db.t.Fatal(err)
	}
}

func (db *erasureDB) delete(selector string, nodes ...string) {
	db.t.Helper()
	db.run(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: selector, Nodes: nodes, Span: allTime}})
}

// deleteLastMinute deletes the values of a window, which leaves the live spans.
func (db *erasureDB) deleteLastMinute(selector string, nodes ...string) {
	db.t.Helper()
	db.run(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: selector, Nodes: nodes, Span: window.Span{From: db.nowSecs - 60, To: db.nowSecs + 10}}})
}

func (db *erasureDB) quarantine(release bool, selector string, nodes ...string) {
	db.t.Helper()
	q := &Quarantine{Deletion: Deletion{Metric: selector, Nodes: nodes, Span: allTime}, Release: release, Reason: "about a secret"}
	db.run(&Entry{Kind: KindQuarantine, Quarantine: q})
}

func (db *erasureDB) archiveAll() {
	db.t.Helper()
	mustFlush(db.t, db.DB)
	mustArchive(db.t, db.DB, always)
}

// sweep calls afterScan, if it is not nil, before the first entry.
func (db *erasureDB) sweep(afterScan func()) ErasedNames {
	db.t.Helper()
	result, err := db.EraseUnusedNames(ctx, nil, func(choose func() erasure.Names) (Status, error) {
		if afterScan != nil {
			afterScan()
			afterScan = nil
		}
		return db.apply(&Entry{Kind: KindErase, WriterTerm: 1, Erased: choose()})[0].Status, nil
	})
	if err != nil {
		db.t.Fatalf("EraseUnusedNames: %v", err)
	}
	return result
}

func (db *erasureDB) wantSweep(want ErasedNames) {
	db.t.Helper()
	if got := db.sweep(nil); got != want {
		db.t.Errorf("EraseUnusedNames = %+v, want %+v", got, want)
	}
}

func (db *erasureDB) count(selector string) uint64 {
	db.t.Helper()
	a, err := db.Query(ctx, checkedQuery(db.t, window.Query{Metric: window.Metric(selector)}))
	if err != nil && !errors.Is(err, window.ErrUnknownMetric) {
		db.t.Fatalf("Query(%s): %v", selector, err)
	}
	if len(a.Results) == 0 {
		return 0
	}
	return a.Results[0].Count
}

// checkFile expects a valid file, and the content of a member that has only applied the log.
func (db *erasureDB) checkFile() {
	db.t.Helper()
	if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
		db.t.Fatalf("Check = %v, %v", r.Damaged, err)
	}

	other := mustOpen(db.t, filepath.Join(db.t.TempDir(), "state.db"), manualFlush(db.t))
	for _, e := range db.log {
		mustApply(db.t, other, e)
	}
	if hashOf(db.t, db.DB) != hashOf(db.t, other) {
		db.t.Error("the hash differs from that of the log alone")
	}
}

// tablesWith compacts the file, and returns the tables whose records, also compressed ones, contain a text.
func (db *erasureDB) tablesWith(text string) (tables []string) {
	db.t.Helper()
	if err := cmp.Or(db.Flush(ctx), db.Compact(ctx)); err != nil {
		db.t.Fatal(err)
	}
	note := func(table string, value []byte) {
		if bytes.Contains(value, []byte(text)) && !slices.Contains(tables, table) {
			tables = append(tables, table)
		}
	}

	err := db.file.Read(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, table *bbolt.Bucket) error {
			if strings.HasPrefix(string(name), rows.PrefixArchive) {
				for record, err := range (&rows.Reader{Tx: tx}).Blocks(string(name)).Records(rows.Key{Start: -1}, math.MaxUint32) {
					if err != nil {
						return err
					}
					note(string(name), record.Value)
				}
			}
			return table.ForEach(func(_, value []byte) error {
				note(string(name), value)
				return nil
			})
		})
	})
	raw, readErr := os.ReadFile(db.path)
	if err = cmp.Or(err, readErr); err != nil {
		db.t.Fatal(err)
	}
	if len(tables) == 0 {
		note("the file", raw)
	}
	return tables
}

func (db *erasureDB) wantNoSecret() {
	db.t.Helper()
	if tables := db.tablesWith("secret"); len(tables) > 0 {
		db.t.Errorf("the secret is in %v", tables)
	}
	db.checkFile()
}

// isBlocked reports whether an import would skip some time of a series.
func (db *erasureDB) isBlocked(metric, node string) bool {
	db.t.Helper()
	seams, err := db.SeamsOf(ctx, []replay.SeriesID{{Metric: window.Metric(metric), Node: node}})
	if err != nil {
		db.t.Fatal(err)
	}
	return len(seams[0].Deleted) > 0
}

// writeGrid writes enough label sets of a name for totals. The first three have the extra labels.
func (db *erasureDB) writeGrid(name, first string) {
	var series []string
	for _, labels := range []string{first, `user="b"`, `user="c"`, `user="d"`, `user="e"`, `user="f"`} {
		for route := range 3 {
			series = append(series, fmt.Sprintf(`%s{route="%d",%s} web`, name, route, labels))
		}
	}
	db.write(series...)
	mustFlush(db.t, db.DB)
	if err := db.buildTotals(100); err != nil {
		db.t.Fatal(err)
	}
}

// deletesOf returns the result of EachDelete for all time.
func deletesOf(t testing.TB, db *DB, name string) (list []Deletion) {
	t.Helper()
	if err := db.EachDelete(ctx, name, allTime, func(d Deletion) { list = append(list, d) }); err != nil {
		t.Fatalf("EachDelete(%q): %v", name, err)
	}
	return list
}
