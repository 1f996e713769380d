package storage

import (
	"bytes"
	"cmp"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

type logicalRow struct {
	metric      window.Metric
	node        string
	quarantined bool
	bucket      window.Bucket
}

// rowsOfFile returns all logical rows of a file, and checks that a member can maintain it.
func rowsOfFile(t rapid.TB, path string) map[logicalRow]string {
	db, err := Open(path, Options{FlushEvery: -1, OnFatal: func(error) {}})
	if err != nil {
		t.Fatalf("Open: %v", err)
	}
	defer db.Kill()
	all := make(map[logicalRow]string)
	_, err = db.Walk(ctx, func(r Row) error {
		all[logicalRow{r.Metric, r.Node, r.Quarantined, r.Bucket}] = string(r.Sketch)
		return nil
	})
	index, _ := db.Applied()
	_, applyErr := db.Apply(&Entry{Index: index + 1, Term: 1, Kind: KindTick, ClockMs: db.appliedState.clockMs + 3000_000})
	if err := cmp.Or(err, applyErr, db.Flush(ctx), db.buildTotals(10)); err != nil {
		t.Fatalf("use %s: %v", path, err)
	}
	if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
		t.Fatalf("Check = %v, %v", r.Damaged, err)
	}
	return all
}

// checkRebuild rebuilds a file, and checks that its rows differ from want only as the losses say.
func checkRebuild(t rapid.TB, path string, want map[logicalRow]string) []Loss {
	losses, err := Rebuild(ctx, path, path+".new")
	if err != nil {
		t.Fatalf("Rebuild: %v", err)
	}
	defer os.Remove(path + ".new")
	got := rowsOfFile(t, path+".new")
	if slices.ContainsFunc(losses, func(l Loss) bool { return l.Kind == LossOfName }) {
		return losses
	}

	// A coarsened bucket keeps its values at its start. If a part of the bucket is listed as lost, values
	// may have moved into or out of that part, so the counts of the other parts need not agree either.
	listed := slices.Clone(losses)
	for i, l := range losses {
		adjoinsLostValues := slices.ContainsFunc(losses, func(o Loss) bool {
			return o.Kind == LossOfValues && o.Metric == l.Metric && (o.Span.From == l.Span.To || o.Span.To == l.Span.From)
		})
		if l.Kind == LossOfResolution && adjoinsLostValues {
			listed[i].Kind = LossOfValues
		}
	}

	isListed := func(id logicalRow, kind LossKind) bool {
		return slices.ContainsFunc(listed, func(l Loss) bool {
			return l.Kind == kind && l.Metric == id.metric && l.Span.Overlaps(window.Span{From: id.bucket.Start, To: id.bucket.End()})
		})
	}
	var coarseCounts [2]uint64
	for i, side := range []map[logicalRow]string{got, want} {
		for id, encoded := range side {
			h, _ := sketch.ReadHeader([]byte(encoded))
			switch {
			case isListed(id, LossOfValues):
			case isListed(id, LossOfResolution):
				coarseCounts[i] += h.Count
			case got[id] != want[id]:
				t.Fatalf("row %v is %x, want %x; losses %v", id, got[id], want[id], losses)
			}
		}
	}
	if coarseCounts[0] != coarseCounts[1] {
		t.Fatalf("spans of lower resolution have %d values, want %d; losses %v", coarseCounts[0], coarseCounts[1], losses)
	}
	return losses
}

// destroyRandomRecords overwrites some records of a file, and returns their number, which may be 0.
func destroyRandomRecords(t *rapid.T, path string) int {
	keys := slices.SortedFunc(maps.Keys(storedValues(t, path)), func(a, b storedKey) int {
		return cmp.Or(cmp.Compare(a.table, b.table), cmp.Compare(a.key, b.key))
	})
	keys = slices.DeleteFunc(keys, func(k storedKey) bool { return k.table == rows.TableMeta })
	random := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
	destroyed := rapid.SampledFrom([]int{1, 4, 12, 0}).Draw(t, "destroyed")
	editFile(t, path, func(w *rows.Writer) (err error) {
		for range destroyed {
			k := keys[random.IntN(len(keys))]
			t.Logf("destroy %s %x", k.table, k.key)
			err = cmp.Or(err, w.Table(k.table).Put([]byte(k.key), []byte("garbage")))
		}
		return err
	})
	return destroyed
}

func TestRebuild_ListsEveryDifference(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		dir := testenv.MemoryDir(t)
		defer os.RemoveAll(dir)
		m := &tierMachine{fileMachine{t: rt, dir: dir}, new(tierModel), genLabelSet, genOpenSelector}
		m.begin(ClusterFormat8)
		defer func() { _ = m.db.Kill() }()
		actions := m.actions()
		for _, name := range []string{"", "live", "query", "ask", "list", "crash", "install"} {
			delete(actions, name)
		}
		rt.Repeat(actions)
		m.flush()
		m.build()
		path, intact := m.newPath(), m.newPath()
		copyFile(rt, m.db.path, path)
		copyFile(rt, m.db.path, intact)
		destroyed := destroyRandomRecords(rt, path)
		if losses := checkRebuild(rt, path, rowsOfFile(rt, intact)); destroyed == 0 && len(losses) > 0 {
			rt.Fatalf("an intact file has the losses %v", losses)
		}
	})
}

// rebuiltWithout destroys the first value of a table, and opens the rebuilt file.
func rebuiltWithout(t *testing.T, db *DB, table string) (rebuilt *DB, kinds []LossKind) {
	t.Helper()
	path := streamTo(t, db)
	editFile(t, path, func(w *rows.Writer) error {
		key, _ := w.Table(table).Cursor().First()
		return w.Table(table).Put(bytes.Clone(key), []byte("garbage"))
	})
	newPath := filepath.Join(t.TempDir(), "state.db")
	losses, err := Rebuild(ctx, path, newPath)
	if err != nil {
		t.Fatalf("Rebuild without a value of %s: %v", table, err)
	}
	for _, l := range losses {
		kinds = append(kinds, l.Kind)
	}
	return mustOpen(t, newPath, manualFlush(t)), slices.Compact(kinds)
}

func TestRebuild_DerivesRecordsFromTheirCopies(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "state.db")
	copyFile(t, damageFixture(t), path)
	db := mustOpen(t, path, manualFlush(t))
	for table, want := range map[string][]LossKind{
		"fleet/10s": nil, "fleet/1m/recent": nil, "nodes/1m": nil, rows.TableSeries: nil,
		"nodes/10s": {LossOfResolution}, rows.TableNodes: {LossOfName},
	} {
		rebuilt, kinds := rebuiltWithout(t, db, table)
		if got := mustQuery(t, rebuilt, window.Query{Metric: "m"}); !slices.Equal(kinds, want) || got.Count() != 240 {
			t.Errorf("%s: %d values and the losses %v, want 240 and %v", table, got.Count(), kinds, want)
		}
		nodes, _, _ := rebuilt.Nodes(ctx, "m", federation.Grid{})
		wantNodes, _, _ := db.Nodes(ctx, "m", federation.Grid{})
		if want == nil && (hashOf(t, rebuilt) != hashOf(t, db) || !reflect.DeepEqual(nodes, wantNodes)) {
			t.Errorf("%s: the content has changed", table)
		}
	}
}

func TestRebuild_ReportsTheLossOfASoleNodesRows(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "state.db")
	copyFile(t, classicFixture(t), path)
	db := mustOpen(t, path, manualFlush(t))
	for table, want := range map[string][]LossKind{"fleet/1m/recent": nil, "fleet/10s/recent": {LossOfResolution}} {
		rebuilt, kinds := rebuiltWithout(t, db, table)
		q := window.Query{Metric: "m", ByNode: true}
		if got, all := mustQuery(t, rebuilt, q).Count(), mustQuery(t, db, q).Count(); !slices.Equal(kinds, want) || got != all {
			t.Errorf("%s: %d values and the losses %v, want %d and %v", table, got, kinds, all, want)
		}
	}
}

// newDBWithOverdueDelete has an incomplete delete of all values but the last. Without steps, it has finished the
// first of two buckets. The node rows have expired since the delete began.
func newDBWithOverdueDelete(t *testing.T, inSteps bool) *stepsDB {
	tiers, err := window.ParseTiers("10s node=1h fleet=forever")
	if err != nil {
		t.Fatal(err)
	}
	db := &stepsDB{DB: mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t)), t: t, clock: epoch}
	db.maintenanceRowsPerTx = 0
	db.apply(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers, Format: ClusterFormat9}})
	db.apply(marked(0, 0, Marked{Deltas: []Delta{
		newDelta("m", "a", epoch.Unix()-10, 1, 2, 3), newDelta("m", "b", epoch.Unix()-10, 4),
		newDelta("m", "a", epoch.Unix(), 1, 2, 3), newDelta("m", "c", epoch.Unix(), 5),
	}}))
	mustFlush(t, db.DB)

	e := deletion(0, 0, "m", allTime, "a", "b")
	e.InSteps = inSteps
	db.apply(e)

	for range 24 {
		db.clock = db.clock.Add(5 * time.Minute)
		db.apply(&Entry{Kind: KindTick})
	}
	mustFlush(t, db.DB)
	return db
}

func TestRebuild_RepairsTheExpiredRowsOfAnIncompleteDelete(t *testing.T) {
	t.Parallel()
	f := func(inSteps bool, table string, want uint64, wantLosses ...LossKind) {
		t.Helper()
		db := newDBWithOverdueDelete(t, inSteps)
		var losses []LossKind
		db.DB, losses = rebuiltWithout(t, db.DB, table)
		db.finish(func(*RemovalStep) {})

		if got, err := db.count(ctx, "m"); got != want || err != nil || !slices.Equal(losses, wantLosses) {
			t.Errorf("in steps: %v, without %s: count = %d, %v with the losses %v, want %d and %v", inSteps, table, got, err, losses, want, wantLosses)
		}
	}

	f(true, "nodes/10s", 1, LossOfValues)
	f(true, "fleet/10s/recent", 1)
	f(true, rows.TableSeries, 1)
	f(false, "nodes/10s", 0, LossOfValues)
}

func TestRebuild_AdmitsNoRetry(t *testing.T) {
	t.Parallel()
	db := newUpgradedDB(t, 2)
	now := db.appliedState.clockMs
	const kept = 20 // the first row, which is destroyed, has 16 producers
	for id := 2; id <= kept; id++ {
		mustApply(t, db, batches(50+uint64(id), now, batch(id, 1, now)))
	}
	mustFlush(t, db)
	rebuilt, kinds := rebuiltWithout(t, db, rows.TableProducers)
	if !slices.Equal(kinds, []LossKind{LossOfDeduplication}) {
		t.Errorf("losses %v, want only deduplication", kinds)
	}
	for i, c := range []struct {
		name  string
		batch Batch
		want  Status
	}{
		{"retry of a lost producer", batch(1, 2, now), TooOldToDeduplicate},
		{"its next batch", batch(1, 3, now+1), Applied},
		{"retry after that", batch(1, 2, now), TooOldToDeduplicate},
		{"retry of its first batch", batch(1, 1, now), TooOldToDeduplicate},
		{"retry of a kept producer", batch(kept, 1, now), Duplicate},
		{"its pending batch", batch(kept, 2, now), Applied},
		{"new producer", batch(kept+1, 1, now+1), Applied},
	} {
		if got := mustApply(t, rebuilt, batches(100+uint64(i), now+5, c.batch))[0].Status; got != c.want {
			t.Errorf("%s: status %v, want %v", c.name, got, c.want)
		}
	}
	rebuilt, kinds = rebuiltWithout(t, db, rows.TableMarks)
	if w := rebuilt.marks.Watermark(); !slices.Equal(kinds, []LossKind{LossOfCheckpoints}) || w.NewestPointMs != now+10_000 {
		t.Errorf("losses %v, watermark %v; want it at the end of the newest bucket, %d", kinds, w, now+10_000)
	}
}

func TestRebuild_CorrectsNoBitBesideOtherDamage(t *testing.T) {
	t.Parallel()
	for otherDamage, wantRenamed := range map[byte]bool{0: false, 1: false, 3: true} {
		path := filepath.Join(t.TempDir(), "state.db")
		copyFile(t, damageFixture(t), path)
		editFile(t, path, func(w *rows.Writer) (err error) {
			for node, mask := range []byte{1, otherDamage} {
				key := rows.NumberKey(nil, uint32(node))
				value := bytes.Clone(w.Table(rows.TableNodes).Get(key))
				value[0] ^= mask
				err = cmp.Or(err, w.Table(rows.TableNodes).Put(key, value))
			}
			return err
		})
		if _, err := Rebuild(ctx, path, path+".new"); err != nil {
			t.Fatal(err)
		}
		if id := mustOpen(t, path+".new", manualFlush(t)).catalogue.nodeGroups[0].ids[0]; (id == "lost-node-0") != wantRenamed {
			t.Errorf("bits %b flipped in the next record: node is %q, want a substitute: %v", otherDamage, id, wantRenamed)
		}
	}
}

func TestRebuild_SurvivesDamagedPages(t *testing.T) {
	t.Parallel()
	path := streamTo(t, newUpgradedDB(t, 12))
	clean, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want, random := rowsOfFile(t, path), rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for range testenv.Rounds(4, 8) {
		bad, number := bytes.Clone(clean), random.IntN(len(clean)/boltfile.PageSize)
		page := bad[number*boltfile.PageSize:][:boltfile.PageSize]
		if bytes.Contains(page, []byte(metaKeyConfiguration)) { // a backup has only one copy of the meta table
			continue
		}
		isBranch := page[8] == 1
		if random.IntN(2) == 0 {
			clear(page)
		} else {
			page[random.IntN(64)] ^= 1 << random.IntN(8)
		}
		if err := os.WriteFile(path, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		if losses := checkRebuild(t, path, want); isBranch && len(losses) > 0 {
			t.Errorf("the damaged branch page %d causes the losses %v", number, losses)
		}
	}
}

func FuzzRebuild(f *testing.F) {
	clean, err := os.ReadFile(damageFixture(f))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(uint32(4*boltfile.PageSize+8), []byte{1, 0, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, at uint32, garbage []byte) {
		bad, path := bytes.Clone(clean), filepath.Join(t.TempDir(), "bad.db")
		copy(bad[at%uint32(len(bad)):], garbage)
		if err := os.WriteFile(path, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Rebuild(ctx, path, path+".new"); err == nil {
			rowsOfFile(t, path+".new")
		}
	})
}
