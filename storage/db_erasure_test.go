package storage

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestErasure_LeavesNoText(t *testing.T) {
	cases := map[string]func(*erasureDB) (remove func()){
		"label value": func(db *erasureDB) func() {
			db.writeGrid("lat", `user="secret"`)
			return func() { db.delete(`lat{user="secret",*}`) }
		},
		"regular expression": func(db *erasureDB) func() {
			db.writeGrid("lat", `user="secret"`)
			return func() { db.delete(`lat{user=~"secre.*|secret"}`) }
		},
		"exception": func(db *erasureDB) func() {
			db.writeGrid("lat", `user="secret"`)
			return func() {
				db.delete(`lat{route="0",user!="secret"}`)
				db.delete(`lat{route="1",user!~"b|secret"}`)
				db.delete(`lat{user="secret",*}`)
			}
		},
		"label name": func(db *erasureDB) func() {
			db.writeGrid("lat", `secret_uf6_="1"`)
			return func() { db.delete(`lat{secret_uf6_!=""}`) }
		},
		"unit": func(db *erasureDB) func() {
			db.write(`lat{__res_unit="secret"} web`, `lat{__res_unit="s"} web`)
			return func() { db.delete(`lat{unit="secret"}`) }
		},
		"name": func(db *erasureDB) func() {
			db.writeGrid("secret_uf6_", `user="a"`)
			db.apply(&Entry{Kind: KindCoarse, Coarse: []Coarse{{Name: "secret_uf6_", Width: 60, Span: window.Span{From: db.nowSecs, To: db.nowSecs + 1}.Outward(60)}}})
			return func() { db.delete("secret_uf6_{*}") }
		},
		"node": func(db *erasureDB) func() {
			db.write("lat secret-1", "lat secret-2", "lat web")
			return func() {
				db.delete("lat", "secret-1")
				db.deleteLastMinute("lat", "secret*")
			}
		},
		"window": func(db *erasureDB) func() {
			db.write(`lat{user="secret"} web`, `lat{user="a"} web`)
			return func() { db.deleteLastMinute(`lat{user="secret"}`) }
		},
		"quarantined": func(db *erasureDB) func() {
			db.write(`lat{user="secret"} secret`, `lat{user="a"} web`)
			db.quarantine(false, `lat{user="secret"}`)
			return func() { db.delete(`lat{user="secret"}`) }
		},
	}

	for name, prepare := range cases {
		for _, archiving := range []string{"never", "before the delete", "after the delete"} {
			t.Run(name+", archived "+archiving, func(t *testing.T) {
				t.Parallel()
				db := newErasureDB(t)
				remove := prepare(db)
				if archiving == "before the delete" {
					db.archiveAll()
				}
				remove()
				if archiving == "after the delete" {
					db.archiveAll()
				}
				if len(db.tablesWith("secret")) == 0 {
					t.Fatal("the search does not find the secret before the sweep")
				}

				before := db.count("lat{*}")
				db.maxErasedNames = 2 + len(name)%2*erasure.MaxNames
				db.sweep(nil)
				db.wantNoSecret()
				if err := db.buildTotals(100); err != nil {
					t.Fatal(err)
				}
				if got := db.count("lat{*}"); got != before {
					t.Errorf("lat has %d values, want %d", got, before)
				}
				db.checkFile()
			})
		}
	}
}

// Releases up to 0.11.0 list the names with escaped characters in a record of the archive. That record is not part of
// the hash, and an erasure deletes it.
func TestErasure_DeletesTheRecordOfEscapedNames(t *testing.T) {
	db := newErasureDB(t)
	db.write("secret_uf6_ web", "lat web")
	db.archiveAll()
	err := db.file.Update(func(tx *bbolt.Tx) error {
		w := rows.NewWriter(tx, nil)
		w.Blocks("archive/catalogue").Put(rows.Key{Start: 5}, []byte("\x01\x0bsecret_uf6_"))
		return w.Flush()
	})
	if err != nil {
		t.Fatal(err)
	}
	db.checkFile()

	db.delete("secret_uf6_")
	db.sweep(nil)
	db.wantNoSecret()
}

func TestErasure_TakesNamesOutOfLaterCommands(t *testing.T) {
	for _, repeat := range []func(*erasureDB){
		func(db *erasureDB) { db.deleteLastMinute("lat", "secret", "other") },
		func(db *erasureDB) {
			db.quarantine(false, `lat{user="secret"}`)
			db.quarantine(true, "lat{*}", "*")
		},
		func(db *erasureDB) {
			db.quarantine(false, "lat", "secret")
			db.quarantine(true, "lat", "secret")
		},
	} {
		db := newErasureDB(t)
		db.write(`lat{user="secret"} secret`, "lat web", "other other")
		db.delete(`lat{user="secret"}`)
		db.sweep(nil)
		repeat(db)
		db.sweep(nil)
		if tables := db.tablesWith(`secret"`); len(tables) > 0 || len(db.tablesWith("\x06secret")) > 0 {
			t.Errorf("the secret is in %v, or in a list of nodes", tables)
		}
		db.checkFile()

		entries := len(db.log)
		db.sweep(nil)
		if len(db.log) > entries {
			t.Error("a sweep with nothing to do has logged an entry")
		}
	}
}

func TestErasure_ReturningLabelSetCountsFromZero(t *testing.T) {
	db := newErasureDB(t)
	db.writeGrid("lat", `user="secret"`)
	db.delete(`lat{user="secret",*}`)
	db.wantSweep(ErasedNames{LabelSets: 3})
	db.wantSweep(ErasedNames{})

	db.write(`lat{route="0",user="secret"} web`)
	for selector, want := range map[string]uint64{`lat{user="secret",*}`: 1, `lat{*}`: 16} {
		if err := cmp.Or(db.Flush(ctx), db.buildTotals(100)); err != nil || db.count(selector) != want {
			t.Errorf("%s has %d values (%v), want %d", selector, db.count(selector), err, want)
		}
	}
	db.wantSweep(ErasedNames{Kept: KeptNames{LabelSetsWithValues: 1}})
	db.checkFile()
}

func TestErasure_SparesWhatArrivesAfterTheScan(t *testing.T) {
	for name, arrive := range map[string]func(*erasureDB){
		"value":      func(db *erasureDB) { db.write("lat n") },
		"report":     func(db *erasureDB) { db.report("lat", "n", false) },
		"end marker": func(db *erasureDB) { db.report("lat", "n", true) },
		"quarantined value": func(db *erasureDB) {
			db.quarantine(false, "lat{*}")
			db.write("lat n")
		},
	} {
		db := newErasureDB(t)
		db.write("lat n", "other n2")
		db.delete("lat")
		db.delete("other")
		want := ErasedNames{LabelSets: 1, Nodes: 1, Kept: KeptNames{Written: 2}}
		if got := db.sweep(func() { arrive(db) }); got != want {
			t.Errorf("%s: EraseUnusedNames = %+v, want %+v", name, got, want)
		}
		db.checkFile()
	}
}

func TestErasure_SparesANodeWhoseOnlyValueIsQuarantinedAfterTheScan(t *testing.T) {
	db := newErasureDB(t)
	db.quarantine(false, "new{*}")
	db.write("lat n")
	db.delete("lat")
	if got := db.sweep(func() { db.write("new n") }); got.Nodes != 0 {
		t.Errorf("EraseUnusedNames = %+v, want no node", got)
	}
}

func TestErasure_SparesAShadowThatGetsAValueAfterTheScan(t *testing.T) {
	db := newErasureDB(t)
	db.quarantine(false, "lat{*}")
	db.write("lat n")
	db.delete("lat", "n")
	if got := db.sweep(func() { db.write("lat n") }); got.LabelSets != 0 {
		t.Errorf("EraseUnusedNames = %+v, want no label set", got)
	}
}

// A follower may reach the entry before it has rewritten the rows of the delete.
func TestErasure_FinishesPendingRemovalsFirst(t *testing.T) {
	db := newErasureDB(t)
	for range 20 {
		db.nowSecs += 10
		db.write("secret a", "secret b")
	}
	mustFlush(t, db.DB)
	db.maintenanceRowsPerTx = 1
	db.delete("secret")
	db.apply(&Entry{Kind: KindErase, WriterTerm: 1, Erased: erasure.Names{Metrics: []uint32{0}, Nodes: []uint32{0, 1}}})
	if n := db.Removing(); n > 0 {
		t.Fatalf("%d removals are pending", n)
	}
	db.wantNoSecret()
}

// The summary of a total gets a resident metric in place of the erased one, which differs from the archived ones.
func TestErasure_KeepsTheVaryingLabelsOfATotal(t *testing.T) {
	db := newErasureDB(t)
	db.writeGrid("lat", `user="secret"`)
	db.delete(`lat{user="secret",*}`)
	db.archiveAll()
	db.write(`lat{env="new",route="0",user="b"} web`)
	db.sweep(nil)

	for _, g := range db.catalogue.family("lat").totalSets {
		if !g.isSwitchedOff() && !slices.Contains(g.labelNames(), "env") && g.separatesLabelValues("env") {
			t.Errorf("the totals by %q claim to keep the values of env apart", g.label)
		}
	}
}

func TestErasure_RefusesADamagedFile(t *testing.T) {
	// A background verification would find the file intact, so the monitor is added without one.
	db := newDB(t)
	health, err := newHealthMonitor(db.path, db.log, func() {})
	if err != nil {
		t.Fatal(err)
	}
	db.health = health
	db.health.setFile(db.file)
	db.health.recordDamage(db.file, newDamagedError(rows.TableSeries, "all", rows.ErrMissing), false)
	if _, err := db.EraseUnusedNames(ctx, nil, nil); !isDamage(err) {
		t.Errorf("EraseUnusedNames: %v, want the damage", err)
	}
}

func TestErasure_StopsIfTheFileIsReplaced(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat n")
	db.delete("lat")
	_, err := db.EraseUnusedNames(ctx, nil, func(choose func() erasure.Names) (Status, error) {
		if err := db.Replace(streamTo(t, db.DB)); err != nil {
			t.Fatal(err)
		}
		if names := choose(); len(names.Metrics)+len(names.Nodes) > 0 {
			t.Errorf("the entry has the names %v", names)
		}
		return Applied, nil
	})
	if !errors.Is(err, ErrSweepInterrupted) {
		t.Errorf("EraseUnusedNames: %v, want %v", err, ErrSweepInterrupted)
	}
}

func TestErasure_IgnoresAnEntryThatMayBeStale(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat n", "other web")
	db.delete("lat")
	names := erasure.Names{Metrics: []uint32{0}, Nodes: []uint32{0}}
	wantKept := func(e *Entry, status Status) {
		t.Helper()
		if out := db.apply(e); out[0].Status != status || len(db.tablesWith("!!")) > 0 {
			t.Errorf("Apply(%+v) = %v, want %v and no erased metric", e, out, status)
		}
	}

	wantKept(&Entry{Kind: KindErase, WriterTerm: 2, Erased: names}, Moved)
	wantKept(&Entry{Kind: KindErase, WriterTerm: 1, Erased: erasure.Names{Metrics: []uint32{1, 9}, Nodes: []uint32{9}}}, Applied)

	// The sweep repeats an entry that meets an unfinished command.
	wantKept(&Entry{Kind: KindDelete, InSteps: true, Deletion: &Deletion{Metric: "unknown", Span: allTime}}, Applied)
	wantKept(&Entry{Kind: KindErase, WriterTerm: 1, Erased: names}, Moved)
	db.continueRemovals()
	statuses := []Status{Moved, Applied}
	got, err := db.EraseUnusedNames(ctx, nil, func(choose func() erasure.Names) (status Status, _ error) {
		choose()
		status, statuses = statuses[0], statuses[1:]
		return status, nil
	})
	if err != nil || len(statuses) > 0 || got.LabelSets != 1 {
		t.Errorf("EraseUnusedNames = %+v, %v with %v left, want a second attempt", got, err, statuses)
	}
}

func TestErasure_NeedsFormat10(t *testing.T) {
	e := &Entry{Index: 2, Term: 1, Kind: KindErase, WriterTerm: 1, Erased: erasure.Names{Nodes: []uint32{0}}}
	if _, err := newDB(t).Apply(e); err == nil {
		t.Error("Apply accepted the entry")
	}
}

func TestErasure_CountsTheNamesThatStay(t *testing.T) {
	db := newErasureDB(t)
	db.write(`lat{user="secret"} secret`, "lat web", "lat busy", "other busy", `part{a="1"} web`, `part{a="1"} busy`)
	db.quarantine(false, `lat{user="secret",*}`, "secret")
	db.delete("lat{*}", "secret", "busy")
	db.delete(`part{a="1"}`, "web")
	db.wantSweep(ErasedNames{Kept: KeptNames{LabelSetsWithValues: 1, NodesWithValues: 2, Quarantined: 2}})

	db.quarantine(true, "lat{*}")
	db.wantSweep(ErasedNames{LabelSets: 1, Nodes: 1, Kept: KeptNames{LabelSetsWithValues: 1, NodesWithValues: 2}})
	db.wantNoSecret()
}

func TestErasure_TakesOnlyTheIdleSeriesThatWereDeleted(t *testing.T) {
	db := newErasureDB(t)
	db.report(`lat{user="earlier"}`, "web", false)
	db.nowSecs += 600
	db.write("kept web")
	for _, metric := range []string{`lat{user="secret1"}`, `lat{user="secret2"}`, `lat{user="secret3"}`, "idle"} {
		db.report(metric, "web", false)
	}
	db.report(`lat{user="secret1"}`, "web", true)
	db.delete(`lat{user="secret2"}`)
	db.delete(`lat{user="secret3"}`)
	db.deleteLastMinute("lat{*}")

	db.nowSecs += 60
	db.report(`lat{user="secret2"}`, "web", false)
	db.nowSecs += 600
	db.report(`lat{user="secret3"}`, "web", true)
	db.report(`lat{user="later"}`, "web", false)
	db.wantSweep(ErasedNames{LabelSets: 2, Kept: KeptNames{LabelSetsWithValues: 2}})

	db.report(`lat{user="secret2"}`, "web", false)
	db.wantSweep(ErasedNames{Kept: KeptNames{LabelSetsWithValues: 1, Written: 1}})

	db.delete(`lat{user="secret2"}`)
	db.sweep(nil)
	db.wantNoSecret()
}

func TestErasure_KeepsALabelSetThatIsReportedRightAfterItsDelete(t *testing.T) {
	db := newErasureDB(t)
	db.write(`lat{user="a"} web`)
	db.delete("lat{*}")
	db.report(`lat{user="a"}`, "web", false)
	db.wantSweep(ErasedNames{Kept: KeptNames{Written: 1}})
}

func TestErasure_KeepsAnIdleLabelSetThatWasLiveBeforeTheWindow(t *testing.T) {
	db := newErasureDB(t)
	for range 10 {
		db.nowSecs += 60
		db.report(`lat{code="500"}`, "web", false)
	}
	db.deleteLastMinute("lat{*}")
	db.wantSweep(ErasedNames{Kept: KeptNames{Written: 1}})

	db.nowSecs += 600
	db.apply(&Entry{Kind: KindTick})
	db.wantSweep(ErasedNames{Kept: KeptNames{LabelSetsWithValues: 1}})
}

// The archived record of a metric says when any of its series was live.
func TestErasure_UpdatesTheLiveSpansOfAnArchivedMetric(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat web")
	db.nowSecs += 600
	db.write("lat secret")
	db.deleteLastMinute("lat", "secret")
	db.archiveAll()
	db.wantSweep(ErasedNames{Nodes: 1})

	err := db.readCatalogue(ctx, func(v *view) error {
		m, err := v.findMetric("lat")
		if err == nil && len(m.archived.LiveSpans) != 1 {
			t.Errorf("live spans = %v, want one", m.archived.LiveSpans)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	db.wantNoSecret()
}

func TestErasure_KeepsCoarseSpans(t *testing.T) {
	db := newErasureDB(t)
	db.write("secret web")
	db.delete("secret")
	db.apply(&Entry{Kind: KindCoarse, Coarse: []Coarse{{Name: "secret", Width: 60, Span: window.Span{From: db.nowSecs, To: db.nowSecs + 1}.Outward(60)}}})
	db.sweep(nil)
	if spans := db.appliedState.coarseSpans; len(spans.forName("secret")) != 1 || len(spans.forName("other")) != 0 {
		t.Errorf("coarse spans = %v, want one that applies to the erased name", spans)
	}
}

func TestErasure_NodeNameStaysAName(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat worker[1]", "lat worker1")
	db.delete("lat", window.EscapeNode("worker[1]"))
	db.wantSweep(ErasedNames{Nodes: 1})

	want := []string{window.EscapeNode("worker[1]"), "worker[2]"}
	if got := db.NodePatterns(ctx, window.AutoNodes, []string{"worker[1]", "worker[2]"}); !slices.Equal(got, want) {
		t.Errorf("NodePatterns = %q, want %q", got, want)
	}
}

func TestErasure_KeepsOnlyRecentBucketEdges(t *testing.T) {
	for _, isArchived := range []bool{false, true} {
		db := newErasureDB(t)
		var keys []MarkKey
		var record layout.Record
		for _, name := range []string{"secret_old", "secret_recent"} {
			db.nowSecs += int64(keptLayoutAge.Seconds())
			record.Add("web", db.nowSecs, []float64{1, 2})
			keys = append(keys, layout.Key(window.Metric(name)))
			db.write(name + " web")
			db.apply(&Entry{Kind: KindMarked, Marked: []Marked{{Marks: []Mark{{Key: keys[len(keys)-1], Value: record.Encode()}}}}})
			db.delete(name)
		}
		if isArchived {
			db.archiveAll()
		}
		db.sweep(nil)

		if values, err := db.Marks(ctx, keys); err != nil || values[0] != nil || !bytes.Equal(values[1], record.Encode()) {
			t.Errorf("archived %v: Marks = %x, %v, want only the second record", isArchived, values, err)
		}
		db.wantNoSecret()
	}
}

// A delete leaves the node rows that a rule has expired. Only one of two members has swept them.
func TestErasure_ExpiredRowsStayExpired(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat a", "lat b")
	mustFlush(t, db.DB)
	db.apply(&Entry{Kind: KindRetentionRule, RetentionRule: &retention.Rule{Pattern: "lat", MaxAgeSeconds: 3 * 86400}})
	mustFlush(t, db.DB)
	db.nowSecs += 10 * 86400
	db.apply(&Entry{Kind: KindAcceptClock})
	db.run(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: "lat", Span: allTime}})
	db.apply(&Entry{Kind: KindErase, WriterTerm: 1, Erased: erasure.Names{Metrics: []uint32{0}}})

	if cutoff := db.appliedState.ruleCutoff("!!0"); cutoff < db.appliedState.ruleCutoff("lat") {
		t.Errorf("the rule cutoff of the placeholder is %d, before that of its name", cutoff)
	}
	db.checkFile()
}

func TestErasure_SurvivesACrashAtEachStep(t *testing.T) {
	db := newErasureDB(t)
	db.writeGrid("lat", `user="secret"`)
	db.write("lat secret")
	db.archiveAll()
	db.delete(`lat{user="secret",*}`)
	db.delete("lat", "secret")

	var copies []string
	crash := func() {
		copies = append(copies, filepath.Join(t.TempDir(), "state.db"))
		copyFile(t, db.path, copies[len(copies)-1])
	}
	db.testHookBeforeCommit = crash
	db.maxErasedNames = 2
	db.sweep(func() { db.write(`lat{user="b"} web`) })
	crash()

	for i, path := range copies {
		if _, err := VerifyFile(path); err != nil {
			t.Fatalf("VerifyFile of copy %d: %v", i, err)
		}
		restarted := mustOpen(t, path, manualFlush(t))
		for _, e := range db.log {
			mustApply(t, restarted, e)
		}
		if hashOf(t, restarted) != hashOf(t, db.DB) {
			t.Errorf("copy %d of %d has another hash after the replay", i, len(copies))
		}
	}
}

// A reader that has captured the old catalogue must not read the new file with it.
func TestErasure_ViewAcrossTheEntryBeginsAgain(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat web", "secret web")
	db.archiveAll()
	db.write("secret web")
	db.delete("secret")
	db.testHookOpenView = func() {
		db.testHookOpenView = nil
		db.sweep(nil)
	}
	err := db.readCatalogue(ctx, func(v *view) error {
		m, err := v.metricByNumber(1)
		if err == nil && !rows.IsPlaceholder(m.name) {
			t.Errorf("the view at entry %d has the name %s", v.index, m.name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestErasure_ConcurrentReadersSeeOneState(t *testing.T) {
	db := newErasureDB(t)
	db.writeGrid("lat", `user="a"`)
	q := checkedQuery(t, window.Query{Metric: `lat{user!="secret"}`})

	var readers sync.WaitGroup
	var isDone atomic.Bool
	for _, read := range []func() error{
		func() error {
			a, err := db.Query(ctx, q)
			if err == nil && a.Results[0].Count != 18 {
				err = fmt.Errorf("the query has %d values, want 18", a.Results[0].Count)
			}
			return err
		},
		func() error {
			_, _, err := db.Hash(ctx)
			return err
		},
		func() error { return cmp.Or(db.Flush(ctx), db.buildTotals(1)) },
	} {
		readers.Go(func() {
			for !isDone.Load() && !t.Failed() {
				if err := read(); err != nil {
					t.Error(err)
				}
			}
		})
	}

	for range 10 {
		db.write(`lat{route="0",user="secret"} secret`)
		db.delete(`lat{user="secret",*}`)
		db.wantSweep(ErasedNames{LabelSets: 1, Nodes: 1})
	}
	isDone.Store(true)
	readers.Wait()
	db.wantNoSecret()
}

func TestErasure_PlaceholdersSurviveARebuild(t *testing.T) {
	db := newErasureDB(t)
	db.writeGrid("lat", `user="secret"`)
	db.write("lat secret")
	db.delete(`lat{user="secret",*}`)
	db.delete("lat", "secret")
	db.sweep(nil)

	damaged, path := filepath.Join(t.TempDir(), "damaged.db"), filepath.Join(t.TempDir(), "state.db")
	copyFile(t, db.path, damaged)
	if losses, err := Rebuild(ctx, damaged, path); err != nil || len(losses) > 0 {
		t.Fatalf("Rebuild = %v, %v", losses, err)
	}
	db.DB = mustOpen(t, path, manualFlush(t))
	db.wantSweep(ErasedNames{})
	db.checkFile()
	db.archiveAll()
	db.wantNoSecret()
}

func TestErasure_UsageListsNoPlaceholder(t *testing.T) {
	db := newErasureDB(t)
	db.writeGrid("lat", `user="secret"`)
	db.writeGrid("secret", `user="a"`)
	db.archiveAll()
	db.delete(`lat{user="secret",*}`)
	db.delete("secret{*}")
	db.sweep(nil)

	report, err := db.Usage(ctx, usage.Options{IsSelected: allNames, MaxNames: 100})
	if err != nil || len(report.Names) != 1 || report.Names[0].Name != "lat" {
		t.Errorf("Usage = %+v, %v, want only lat", report.Names, err)
	}
}

// BenchmarkErasure measures the time for which an entry holds up the writes.
func BenchmarkErasure(b *testing.B) {
	db := newErasureDB(b)
	db.totalsPolicy = defaultTotalsPolicy
	for pod := range 1000 {
		var series []string
		for route := range 100 {
			series = append(series, fmt.Sprintf(`lat{pod="pod-%d",route="/%d"} pod-%[1]d`, pod, route))
		}
		db.write(series...)
	}

	for b.Loop() {
		b.StopTimer()
		db.write(`lat{pod="pod-0",route="secret"} pod-0`)
		db.delete(`lat{route="secret",*}`)
		db.sweep(b.StartTimer)
	}
}
