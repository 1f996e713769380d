package storage

import (
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"
	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestEachDelete_ListsTheStoredTimeFromFormat7(t *testing.T) {
	for format, want := range map[ClusterFormat]int{ClusterFormat6: 0, ClusterFormat7: 1, ClusterFormat11: 1} {
		db := newLiveDB(t, format, window.ForeverTiers())
		db.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta("m", "x", 100, 1)}}))
		for _, node := range []string{"x", "unknown"} {
			db.apply(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: "m", Nodes: []string{node}, Span: allTime}})
		}
		end := db.appliedState.clockMs/10_000*10 + 10
		db.checkAcrossRestart(func() {
			got := deletesOf(t, db.DB, "m")
			if len(got) != want || want > 0 && (got[0].Nodes[0] != erasure.Token("x") || got[0].Span != spanOf(100, end)) || len(deletesOf(t, db.DB, "other")) > 0 {
				t.Errorf("format %d: EachDelete = %v, want %d of node x, from 100 to %d", format, got, want, end)
			}
		})
	}
}

func TestOldDeletes_Encoding(t *testing.T) {
	s := state{oldDeletes: oldDeleteList{{Metric: "m", Nodes: []string{"x"}, Span: spanOf(10, 30)}}}
	if got, want := hex.EncodeToString(slices.Concat(s.optionalSections()[2:10]...)),
		"000000000000000000"+"01"+"016d"+"1414"+"010178"; got != want {
		t.Errorf("the optional fields are %s, want %s", got, want)
	}
}

func TestDeleteRecord_Encoding(t *testing.T) {
	d := Deletion{Metric: "abc", Nodes: []string{"aB-c*"}, Span: spanOf(10, 30)}
	r := deleteRecord{Deletion: d.Hide(), serial: 5, clockMs: 1, storedFrom: -1}
	want := "ba7816bf8f01cfea" + "01" + "8000000000000005" +
		"17" + hex.EncodeToString([]byte("erased_ba7816bf8f01cfea")) + "1414" + "01" + "04e390802a" +
		"00" + "01" + "8068" + "0431302d31" + "b5d4045c3f466fa9" + "02" + "01"
	if got := hex.EncodeToString(r.append(r.key())); got != want {
		t.Errorf("the row is %s, want %s", got, want)
	}
	if got, err := parseDeleteRecord(r.key(), r.append(nil)); err != nil || !reflect.DeepEqual(got, r) {
		t.Errorf("parseDeleteRecord = %+v, %v, want %+v", got, err, r)
	}
	if _, err := parseDeleteRecord(make([]byte, deleteKeyBytes), r.append(nil)); err == nil {
		t.Error("parseDeleteRecord accepts the key of another name")
	}

	s := state{deleteRowCount: 3, deleteSerial: 2}
	s.initTiers(1)
	if got, err := parseState(s.append(nil)); err != nil || !reflect.DeepEqual(got, s) || !strings.HasSuffix(string(s.append(nil)), "\x00\x03\x02") {
		t.Errorf("parseState(%x) = %+v, %v, want %+v", s.append(nil), got, err, s)
	}
}

func FuzzParseDeleteRecord(f *testing.F) {
	d := Deletion{Metric: `m{a=~"abc.*"}`, Nodes: []string{"web-*"}, Span: allTime}
	r := deleteRecord{Deletion: d.Hide(), serial: 1}
	f.Add(r.key(), r.append(nil))
	f.Fuzz(func(t *testing.T, key, value []byte) {
		r, err := parseDeleteRecord(key, value)
		if err != nil {
			return
		}
		if again, err := parseDeleteRecord(r.key(), r.append(nil)); err != nil || !reflect.DeepEqual(again, r) {
			t.Errorf("%+v is read back as %+v, %v", r, again, err)
		}
	})
}

// deletedTime returns the time of a series that an import would skip.
func (db *erasureDB) deletedTime(metric, node string) spanset.Set {
	db.t.Helper()
	seams, err := db.SeamsOf(ctx, []replay.SeriesID{{Metric: window.Metric(metric), Node: node}})
	if err != nil {
		db.t.Fatal(err)
	}
	return seams[0].Deleted
}

func longUser(i int) string { return fmt.Sprintf(`lat{user="%0250d"}`, i) }

// The deletes would overflow the list of 0.11.0.
func TestDeletes_AreNeitherMergedNorDropped(t *testing.T) {
	for _, format := range []ClusterFormat{ClusterFormat10, ClusterFormat11} {
		db := newErasureDBOf(t, format)
		var series []string
		for i := range 310 {
			series = append(series, longUser(i)+" web")
		}
		db.write(series...)
		for i := range 300 {
			db.delete(longUser(i))
		}

		check := func(when string) {
			if !db.isBlocked(longUser(0), "web") || !db.isBlocked(longUser(299), "web") || db.isBlocked(longUser(300), "web") {
				t.Errorf("format %d, %s: the deletes do not block exactly their label sets", format, when)
			}
		}
		check("at first")
		db.wantSweep(ErasedNames{LabelSets: 300})
		check("after the erasure")
		db.apply(&Entry{Kind: KindFormat, Format: ClusterFormat11})
		check("after the upgrade")
		db.DB = reopen(t, db.DB)
		check("after a restart")

		db.checkFile()
		if sizeBytes := len(db.appliedState.append(nil)); sizeBytes > 200 {
			t.Errorf("format %d: the state record has %d bytes, want no delete in it", format, sizeBytes)
		}
	}
}

func TestDeletes_BlockTheirWholeWindowUpToTheirTime(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat web")
	from := db.nowSecs - 600
	for _, selector := range []string{"lat", "never_stored"} {
		db.run(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: selector, Span: window.Span{From: from, To: window.MaxTime}}})
		if got, want := db.deletedTime(selector, "web"), (spanset.Set{spanOf(from, db.nowSecs+10)}); !slices.Equal(got, want) {
			t.Errorf("the deleted time of %s is %v, want %v", selector, got, want)
		}
	}

	// A salvage lists the whole window, or its command would not block the import.
	var spans []window.Span
	if err := db.EachDeleteOfAnyName(ctx, func(d Deletion) { spans = append(spans, d.Span) }); err != nil || !slices.Equal(spans, []window.Span{spanOf(from, db.nowSecs+10)}) {
		t.Errorf("EachDeleteOfAnyName visits %v (%v), want the window of the stored name", spans, err)
	}

	// PromQL still takes a name from the upstream that the cluster never had.
	if list, err := db.Exclusions(ctx, "never_stored"); err != nil || len(list) > 0 {
		t.Errorf("Exclusions = %v, %v, want none", list, err)
	}
}

// The series of an import share the spans of a scheduled delete, so a further delete of one must not change those.
func TestDeletes_OfOneSeriesLeaveTheTimeOfAnother(t *testing.T) {
	db := newErasureDB(t)
	now := db.nowSecs
	for _, d := range []Deletion{
		{Metric: "lat{*}", Span: spanOf(now-100, now-90)},
		{Metric: "lat{*}", Span: spanOf(now-300, now-290)},
		{Metric: "lat{*}", Nodes: []string{"b"}, Span: spanOf(now-90, now-80)},
	} {
		db.run(&Entry{Kind: KindDelete, Deletion: &d})
	}

	seams, err := db.SeamsOf(ctx, []replay.SeriesID{{Metric: "lat", Node: "a"}, {Metric: "lat", Node: "b"}})
	if err != nil {
		t.Fatal(err)
	}
	for i, end := range []int64{now - 90, now - 80} {
		if want := (spanset.Set{spanOf(now-300, now-290), spanOf(now-100, end)}); !slices.Equal(seams[i].Deleted, want) {
			t.Errorf("the deleted time of series %d is %v, want %v", i, seams[i].Deleted, want)
		}
	}
}

func TestDelete_OfAValueThatLooksLikeAToken(t *testing.T) {
	db := newErasureDB(t)
	lookalike := fmt.Sprintf(`lat{user=%q}`, erasure.Token("bob"))
	db.delete(lookalike)
	if !db.isBlocked(lookalike, "web") || db.isBlocked(`lat{user="bob"}`, "web") {
		t.Errorf("the delete of %s does not block exactly that label set", lookalike)
	}
}

// Each PromQL query with an upstream calls Exclusions.
func TestEachDelete_CanSkipTheDeletesThatSelectedNothing(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat web")
	db.delete("lat")
	db.delete(`lat{user="unknown"}`)
	for range 2 {
		var serials []int64
		err := db.readCatalogue(ctx, func(v *view) error {
			return v.eachDelete(ctx, deleteRange{name: "lat", hasStoredSpan: new(true)}, func(r *deleteRecord) error {
				serials = append(serials, r.serial)
				return nil
			})
		})
		if err != nil || !slices.Equal(serials, []int64{1}) {
			t.Errorf("eachDelete visits the serials %v (%v), want only 1", serials, err)
		}
		mustFlush(t, db.DB)
	}
}

func TestExclusions_ChangeWithEachDeleteOfTheNameOnly(t *testing.T) {
	db := newErasureDBOf(t, ClusterFormat10)
	db.write("lat web", "other web")
	var last []Ruling
	hasChanged := func() bool {
		list, err := db.Exclusions(ctx, "lat")
		if err != nil || len(list) != 1 {
			t.Fatalf("Exclusions = %v, %v, want the newest delete", list, err)
		}
		defer func() { last = list }()
		return !reflect.DeepEqual(list, last)
	}

	for round := range 4 {
		db.deleteLastMinute("lat")
		if !hasChanged() {
			t.Errorf("round %d: a delete has not changed the result", round)
		}
		db.deleteLastMinute("other")
		if round == 1 {
			db.apply(&Entry{Kind: KindFormat, Format: ClusterFormat11})
		}
		mustFlush(t, db.DB)
		if hasChanged() {
			t.Errorf("round %d: the result has changed without a delete", round)
		}
	}
}

// A release up to 0.11.0 may have made this entry from the deletes of other label sets.
func TestOldDelete_OfAWholeNameErasesNothing(t *testing.T) {
	db := newErasureDBOf(t, ClusterFormat10)
	db.write(`lat{user="a"} web`)
	db.report(`lat{user="idle"}`, "web", false)
	db.nowSecs += 600
	db.appliedState.oldDeletes = oldDeleteList{{Metric: "lat{*}", Span: spanOf(0, db.nowSecs)}}
	db.apply(&Entry{Kind: KindFormat, Format: ClusterFormat11})

	// The idle label set may have been deleted, so it counts as kept.
	db.wantSweep(ErasedNames{Kept: KeptNames{LabelSetsWithValues: 1}})
	if !db.isBlocked(`lat{user="b"}`, "web") {
		t.Error("the old delete does not block an import")
	}
}

func TestOldDelete_LosesItsTextsInASweepOrTheUpgrade(t *testing.T) {
	for _, end := range []func(*erasureDB){
		func(db *erasureDB) { db.sweep(nil) },
		func(db *erasureDB) { db.apply(&Entry{Kind: KindFormat, Format: ClusterFormat11}) },
	} {
		db := newErasureDBOf(t, ClusterFormat10)
		db.write("lat web")
		db.deleteLastMinute(`lat{user!="secret"}`, "secret", "web", "secret-*")
		db.write("lat web")
		end(db)
		db.wantNoSecret()
		if !db.isBlocked("lat", "secret-1") || db.isBlocked(`lat{user="secret"}`, "web") {
			t.Errorf("the deletes are %v, want them to keep their effect", deletesOf(t, db.DB, ""))
		}
	}
}

func TestCheckRecordable(t *testing.T) {
	var labels []string
	for i := range window.MaxLabels {
		labels = append(labels, fmt.Sprintf(`l%02d="v"`, i))
	}
	for i := range window.MaxResourceLabels {
		labels = append(labels, fmt.Sprintf(`__res_r%02d="v"`, i))
	}
	slices.Sort(labels)

	f := func(selector string, prepare func(*state), wantError string) {
		t.Helper()
		db := newErasureDB(t)
		prepare(&db.appliedState)
		err := db.CheckRecordable(&Deletion{Metric: selector, Span: allTime})
		if (err == nil) != (wantError == "") || err != nil && (!errors.As(err, new(*window.InputError)) || !strings.Contains(err.Error(), wantError)) {
			t.Errorf("CheckRecordable(%.30s) = %v, want %q", selector, err, wantError)
		}
		db.appliedState.oldDeletes, db.appliedState.deleteSerial = nil, 0
	}
	f("lat{*}", func(s *state) { s.deleteSerial = MaxDeletes - 1 }, "")
	f("lat{*}", func(s *state) { s.deleteSerial = MaxDeletes }, "the limit")
	f("lat", func(s *state) { s.oldDeletes = make(oldDeleteList, maxOldDeletes) }, "--hold-upgrade")
	f("lat{"+strings.Join(labels, ",")+"}", func(*state) {}, "too many labels")
	f("lat{"+strings.Join(labels, ",")+",*}", func(*state) {}, "")
}

func TestDeletes_DamageIsFoundAndReportedByARebuild(t *testing.T) {
	for name, damage := range map[string]func(table *bbolt.Bucket, key []byte) error{
		"lost row":    (*bbolt.Bucket).Delete,
		"corrupt row": func(table *bbolt.Bucket, key []byte) error { return table.Put(key, []byte("corrupt")) },
	} {
		db := newErasureDB(t)
		db.write("a web", "b web")
		db.delete("a")
		db.delete("b")
		mustFlush(t, db.DB)
		whole := hashOf(t, db.DB)

		damaged, path := filepath.Join(t.TempDir(), "damaged.db"), filepath.Join(t.TempDir(), "state.db")
		copyFile(t, db.path, damaged)
		file, err := bbolt.Open(damaged, 0o600, nil)
		if err != nil {
			t.Fatal(err)
		}
		err = file.Update(func(tx *bbolt.Tx) error {
			table := tx.Bucket([]byte(rows.TableDeletes))
			key, _ := table.Cursor().First()
			return damage(table, slices.Clone(key))
		})
		if err = errors.Join(err, file.Close()); err != nil {
			t.Fatal(err)
		}

		if _, err := VerifyFile(damaged); !isDamage(err) {
			t.Errorf("%s: VerifyFile: %v, want damage", name, err)
		}
		if losses, err := Rebuild(ctx, damaged, path); err != nil || len(losses) != 1 || losses[0].Kind != LossOfDeletes {
			t.Fatalf("%s: Rebuild = %v, %v, want a loss of deletes", name, losses, err)
		}
		rebuilt := mustOpen(t, path, manualFlush(t))
		if got := deletesOf(t, rebuilt, ""); len(got) != 1 || hashOf(t, rebuilt) == whole {
			t.Errorf("%s: the rebuilt file has the deletes %v, want the readable one, and another hash", name, got)
		}
	}
}

// After any deletes, a sweep leaves each series live for the same time outside their windows, and leaves all values.
func TestErasure_ChangesNoResultOutsideTheDeletes(t *testing.T) {
	metrics := []string{`m{a="one"}`, `m{a="two"}`, `m{a="two",b="x"}`}
	nodes := []string{"web-1", "web-2", "job"}

	rapid.Check(t, func(rt *rapid.T) {
		db := newErasureDB(t)
		defer func() { _ = db.Kill() }() // it is not read again
		began := db.nowSecs
		deleted := make(map[string]spanset.Set)

		for range rapid.IntRange(1, 12).Draw(rt, "steps") {
			db.nowSecs += rapid.SampledFrom([]int64{0, 0, 10, 30, 120, 600}).Draw(rt, "pause")
			metric, node := rapid.SampledFrom(metrics).Draw(rt, "metric"), rapid.SampledFrom(nodes).Draw(rt, "node")
			switch rapid.IntRange(0, 2).Draw(rt, "step") {
			case 0:
				db.write(metric + " " + node)
			case 1:
				db.report(metric, node, false)
			default:
				d := &Deletion{
					Metric: rapid.SampledFrom([]string{metric, "m{*}", `m{a=~"two.*"}`, `m{a!="one"}`}).Draw(rt, "selector"),
					Nodes:  rapid.SampledFrom([][]string{nil, nil, {node}, {"web-*"}}).Draw(rt, "nodes"),
					Span: window.Span{
						From: rapid.SampledFrom([]int64{window.MinTime, db.nowSecs - 10, db.nowSecs - 130}).Draw(rt, "from"),
						To:   rapid.SampledFrom([]int64{window.MaxTime, db.nowSecs, db.nowSecs + 10}).Draw(rt, "to"),
					},
				}
				db.run(&Entry{Kind: KindDelete, Deletion: d})

				onNodes, _ := window.CompileNodes(d.Nodes)
				for _, m := range metrics {
					for _, n := range nodes {
						if parseSelector(window.Metric(d.Metric)).Match(window.Metric(m)) && onNodes.Match(n) {
							deleted[m+n] = spanset.Add(deleted[m+n], window.Span{From: d.Span.From, To: min(d.Span.To, db.nowSecs+10)})
						}
					}
				}
			}
		}

		readResults := func() map[string]string {
			groups, err := db.LiveGroups(ctx, Filter{Names: []string{"m"}, Span: spanOf(began, db.nowSecs+600)}, []string{"a", "b"}, true)
			if err != nil {
				rt.Fatal(err)
			}

			results := map[string]string{"count": fmt.Sprint(db.count("m{*}"))}
			for _, g := range groups {
				m, _ := window.NewMetric("m", slices.DeleteFunc(slices.Clone(g.Labels), func(l window.Label) bool { return l.Value == "" })...)
				if live := spanset.Subtract(g.Spans, deleted[string(m)+g.Node]); len(live) > 0 {
					results[string(m)+g.Node] = fmt.Sprint(live)
				}
			}
			return results
		}
		before := readResults()
		db.sweep(nil)
		if after := readResults(); !reflect.DeepEqual(after, before) {
			rt.Fatalf("the sweep has changed the results from %v to %v", before, after)
		}
	})
}

// BenchmarkSweep times a sweep after one delete for every hundredth label set. The delete of a window leaves the label
// set, so that each later sweep must match it again.
func BenchmarkSweep(b *testing.B) {
	f := func(kind, format string, labelSets int, isWindow bool) {
		b.Run(fmt.Sprint(kind, "/", labelSets), func(b *testing.B) {
			db := newErasureDB(b)
			var series []string
			for i := range labelSets {
				series = append(series, fmt.Sprintf(`lat{user="%08x@example.org"} web`, i))
			}
			db.write(series...)
			db.nowSecs += 3600
			if isWindow {
				db.write(series...)
			}

			var want ErasedNames
			for i := range labelSets / 100 {
				if isWindow {
					db.deleteLastMinute(fmt.Sprintf(format, i))
					want.Kept.LabelSetsWithValues++
				} else {
					db.delete(fmt.Sprintf(format, i))
				}
			}
			db.sweep(nil)
			db.archiveAll()

			for b.Loop() {
				db.wantSweep(want)
			}
		})
	}

	const value, pattern = `lat{user="%08x@example.org",*}`, `lat{user=~"%08x@.*"}`
	for _, labelSets := range []int{10_000, 100_000} {
		f("values", value, labelSets, false)
		f("patterns", pattern, labelSets, false)
		f("values_in_a_window", value, labelSets, true)
		f("patterns_in_a_window", pattern, labelSets, true)
	}
}

// client/testdata/released/make-deletes.sh describes the sample.
func TestReleased_DeletesKeepTheirEffect(t *testing.T) {
	dir := testenv.Unpack(t, "../client/testdata/released/edfd3f51-deletes.tar.gz")
	db := &erasureDB{DB: mustOpen(t, filepath.Join(dir, "backup.db"), manualFlush(t)), t: t}

	check := func(when string) {
		for _, round := range []string{"erased", "clear"} {
			for series, want := range map[[2]string]bool{
				{round + "-ann", "web"}: true, {round + "-bob@new.org", "web"}: true, {"kept", round + "-pod-2"}: true,
				{"kept", "web"}: false, {round + "-bob", "web"}: false,
			} {
				if got := db.isBlocked(fmt.Sprintf("lat{user=%q}", series[0]), series[1]); got != want {
					t.Errorf("%s: the import of %v is blocked: %v, want %v", when, series, got, want)
				}
			}
		}
	}
	check("at format 10")

	index, term := db.Applied()
	mustApply(t, db.DB, &Entry{Index: index + 1, Term: term, Kind: KindFormat, Format: ClusterFormat11})
	db.DB = reopen(t, db.DB)
	check("at format 11")
	if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
		t.Errorf("Check = %v, %v", r.Damaged, err)
	}
}
