package storage

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// damageFixture returns the path of a closed file with every kind of record.
func damageFixture(t testing.TB) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "state.db")
	db := mustOpen(t, path, manualFlush(t))
	mustApply(t, db, initEntry())
	db.SetConfiguration(2, 1, []byte("configuration"))
	index := uint64(2)
	for round := range 3 {
		for node := range 40 {
			index++
			id := fmt.Sprintf("node-%d", node)
			b := batch(node, uint64(round)+1, 0, newDelta("m", id, int64(round/2)*10, int64(node), 7), newDelta("n", id, 0, int64(round)))
			mustApply(t, db, batches(index, 2000, b))
		}
		mustFlush(t, db)
	}
	mustApply(t, db, &Entry{Index: index + 1, Term: 1, ClockMs: 700_000, Kind: KindTick}) // rolls up minutes and ten minutes
	mustFlush(t, db)
	path = streamTo(t, db) // the copy omits bbolt's preallocated space
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	return path
}

// readResults holds the results of all read operations on a file.
type readResults struct {
	queries []window.Answer
	metrics []MetricInfo
	nodes   []NodeInfo
	flushed FlushedState
}

// difference describes the first difference between two sets of results.
func difference(got, want readResults) string {
	for i := range got.queries {
		if !reflect.DeepEqual(got.queries[i], want.queries[i]) {
			return fmt.Sprintf("query %d: %d values in %d results, want %d in %d", i,
				got.queries[i].Count(), len(got.queries[i].Results), want.queries[i].Count(), len(want.queries[i].Results))
		}
	}
	return fmt.Sprintf("lists %v %v, want %v %v, or state %+v, want %+v", got.metrics, got.nodes, want.metrics, want.nodes, got.flushed, want.flushed)
}

func readAll(path string) (a readResults, err error) {
	db, err := Open(path, Options{FlushEvery: -1, OnFatal: func(error) {}})
	if err != nil {
		return a, err
	}
	defer db.Kill()
	minute, tenMinutes := window.Span{From: 0, To: 60}, window.Span{From: 0, To: 600}
	queries, name := []window.Query{
		{Metric: "m"}, {Metric: "m", ByNode: true}, {Metric: "n", Nodes: []string{"node-1*"}},
		{Metric: "m", Span: minute}, {Metric: "m", Span: minute, ByNode: true}, {Metric: "n", Span: tenMinutes, Nodes: []string{"node-1*"}},
	}, window.Metric("m")
	if db.Stats().Totals > 0 { // the file comes from totalsFixture
		queries, name = []window.Query{
			{Metric: "lat{*}"}, {Metric: "lat{*}", Span: minute, ByNode: true}, {Metric: "lat{*}", Span: minute, GroupBy: []string{"route"}},
			{Metric: `lat{status!="1"}`, Step: 10 * time.Second}, {Metric: `lat{job="s1",*}`, GroupBy: []string{"route"}},
		}, `lat{env="prod",route="/1",status="1"}`
	}
	for _, q := range queries {
		q, err := q.Check(epoch, window.TenSeconds)
		if err != nil {
			return a, err
		}
		answer, err := db.Query(ctx, q)
		if err != nil {
			return a, err
		}
		a.queries = append(a.queries, answer)
	}
	if a.metrics, _, err = db.Metrics(ctx, nil, Filter{}); err != nil {
		return a, err
	}
	if a.nodes, _, err = db.Nodes(ctx, name, federation.Grid{}); err != nil {
		return a, err
	}
	var ok bool
	if a.flushed, ok = db.FlushedState(); !ok {
		return a, errors.New("no flushed state")
	}
	return a, nil
}

// A flipped bit anywhere gives the same results or an error, never different results. The test uses
// child processes, because bbolt copies inline tables to the heap, where a corrupt offset can crash
// the runtime. A crash is not a wrong result.
func TestDamage_FlippedBitNeverChangesAResult(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	if text := os.Getenv("DMT_FLIP_SEED"); text != "" {
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		fixture := damageFixture
		switch seed % 4 {
		case 0:
			fixture = deletingFixture
		case 1:
			fixture = totalsFixture
		case 3:
			fixture = classicFixture
		}
		path := fixture(t)
		if seed%4 == 2 {
			toLayout1(t, path)
		}
		flipBits(t, seed, path)
		return
	}
	ended := 0
	children := testenv.Rounds(4, 8)
	first := testenv.Seed(t)
	for i := range uint64(children) {
		seed := first + i // its two lowest bits choose the fixture
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=5m")
		child.Env = append(os.Environ(), fmt.Sprintf("DMT_FLIP_SEED=%d", seed))
		out, err := child.CombinedOutput()
		switch {
		case err == nil:
		case strings.Contains(string(out), "\nfatal error: "), strings.Contains(string(out), "\nSIGSEGV: "):
			ended++
		default:
			t.Errorf("DMT_FLIP_SEED=%d: %v\n%s", seed, err, out)
		}
	}
	t.Logf("%d of %d processes were ended by the runtime", ended, children)
	if ended > 1 {
		t.Errorf("%d of %d processes were ended by the runtime", ended, children)
	}
}

// classicFixture is a damageFixture that was upgraded, and then received classic histograms from one node at a time.
func classicFixture(t testing.TB) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "state.db")
	copyFile(t, damageFixture(t), path)
	db := variantsDB{mustOpen(t, path, manualFlush(t)), t}
	db.apply(Entry{Kind: KindFormat, Format: ClusterFormat7})
	for start := int64(20); start < 700; start += 10 {
		db.add(deltaOf("m", "node-1", start, classicSketch(start, 7)), deltaOf("n", "node-1", start, classicSketch(0, 7, 20*start)))
	}
	mustFlush(t, db.DB)
	return streamTo(t, db.DB)
}

// deletingFixture is a damageFixture with an unfinished delete, which the first read continues.
func deletingFixture(t testing.TB) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "deleting.db")
	if err := os.Rename(damageFixture(t), path); err != nil {
		t.Fatal(err)
	}
	db := mustOpen(t, path, manualFlush(t))
	db.maintenanceRowsPerTx = 1
	index, _ := db.Applied()
	mustApply(t, db, deletion(index+1, 700_000, "m", window.Span{From: 0, To: 10}, "node-1*"))
	mustFlush(t, db)
	if db.Removing() != 1 {
		t.Fatal("the delete is done already")
	}
	path = streamTo(t, db)
	if err := db.Kill(); err != nil {
		t.Fatal(err)
	}
	return path
}

func flipBits(t *testing.T, seed uint64, path string) {
	clean, err := os.ReadFile(path) // read the file before a query continues the delete
	if err != nil {
		t.Fatal(err)
	}
	want, err := readAll(path)
	if err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(seed, 1))
	target := filepath.Join(t.TempDir(), "flipped.db")
	found, verified := 0, 0
	const flips = 100
	for range flips {
		at, bit := random.IntN(len(clean)), random.IntN(8)
		for clean[at] == 0 && random.IntN(8) > 0 { // mostly skip empty space, which is most of a small file
			at = random.IntN(len(clean))
		}
		bad := append([]byte(nil), clean...)
		bad[at] ^= 1 << bit
		if err := os.WriteFile(target, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		_, verifyErr := VerifyFile(target)
		if verifyErr != nil {
			verified++
		}
		got, err := readAll(target)
		if err != nil {
			found++
			continue
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("bit %d of byte %d (page %d, offset %d) flipped: %s; VerifyFile returns %v",
				bit, at, at/boltfile.PageSize, at%boltfile.PageSize, difference(got, want), verifyErr)
		}
	}
	if found < flips/20 || verified < found {
		t.Errorf("of %d flips VerifyFile found %d and readers %d: the test does not bite", flips, verified, found)
	}
}

func TestDamage_TruncatedFileIsRejected(t *testing.T) {
	t.Parallel()
	path := damageFixture(t)
	clean, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	target := filepath.Join(t.TempDir(), "cut.db")
	for size := 0; size < len(clean); size += boltfile.PageSize / 2 {
		if err := os.WriteFile(target, clean[:size], 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := VerifyFile(target); err == nil {
			t.Errorf("VerifyFile accepts the first %d bytes", size)
		}
		if _, err := readAll(target); err == nil {
			t.Errorf("the first %d bytes are read as if they were all", size)
		}
	}
}

// editFile modifies a closed file directly through bbolt.
func editFile(t failer, path string, change func(w *rows.Writer) error) {
	t.Helper()
	b, err := bbolt.Open(path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	err = b.Update(func(tx *bbolt.Tx) error {
		w := newRowWriter(tx)
		return errors.Join(change(w), w.Flush())
	})
	if err != nil {
		t.Fatal(err)
	}
}

// edit changes the stored bytes under a key, or with nil deletes them. In a table of blocks
// it changes the block that holds the key.
func edit(t *testing.T, path, table string, key []byte, change func([]byte) []byte) {
	t.Helper()
	editFile(t, path, func(w *rows.Writer) error {
		found, old := w.Table(table).Cursor().Seek(key)
		if found == nil || !rows.InBlocks(table) && !bytes.Equal(found, key) {
			return fmt.Errorf("%s has no key %x", table, key)
		}
		if value := change(bytes.Clone(old)); value != nil {
			w.PutSealed(table, bytes.Clone(found), value)
		} else {
			w.Delete(table, bytes.Clone(found))
		}
		return nil
	})
}

func flipBit(b []byte) []byte { b[len(b)/2] ^= 4; return b }

func removeValue([]byte) []byte { return nil }

// editRow changes a row of the base tier, or deletes it for nil, and keeps all checksums valid. The
// node of a fleet row is fleetRowNodeNumber.
func editRow(t *testing.T, path string, k rows.Key, sketch []byte) {
	t.Helper()
	editFile(t, path, func(w *rows.Writer) error {
		nodes, fleet := w.Nodes(window.TenSeconds), w.Fleet(window.TenSeconds)
		if k.Node != fleetRowNodeNumber {
			_, err := nodes.GetRequired(k)
			nodes.Delete(k)
			if sketch != nil {
				nodes.Put(k, sketch)
			}
			return err
		}
		row, err := fleet.Get(k.Metric, k.Start)
		if row.Sketch == nil {
			return cmp.Or(err, rows.ErrMissing)
		}
		fleet.Delete(k.Metric, k.Start)
		if sketch != nil {
			fleet.Put(k.Metric, k.Start, rows.FleetRow{Set: row.Set, Sketch: sketch})
		}
		return nil
	})
}

func TestDamage_ErrorNamesTheRecord(t *testing.T) {
	t.Parallel()
	fleet, byNode := window.Query{Metric: "m"}, window.Query{Metric: "m", ByNode: true}
	node3 := window.Query{Metric: "m", Nodes: []string{"node-3"}}
	nodeRow, fleetRow := rows.Key{Start: 10, Metric: 0, Node: 3}, rows.Key{Start: 10, Metric: 0, Node: fleetRowNodeNumber}
	f := func(table string, damage func(path, table string), q window.Query, words string) {
		t.Helper()
		path := damageFixture(t)
		damage(path, table)
		var damaged *DamagedError
		if _, err := VerifyFile(path); !errors.As(err, &damaged) {
			t.Errorf("%s: VerifyFile = %v, want a DamagedError", words, err)
		}
		db := mustOpen(t, path, manualFlush(t))
		_, err := db.Query(ctx, checkedQuery(t, q))
		if !errors.As(err, &damaged) || damaged.Table != table || !strings.Contains(err.Error(), words) {
			t.Errorf("Query = %v, want a DamagedError in %s that names %s", err, table, words)
		}
		if a := mustQuery(t, db, window.Query{Metric: "n", Span: spanOf(0, 60), ByNode: true}); a.Count() != 120 {
			t.Errorf("the rows of other blocks have %d values, want 120", a.Count())
		}
	}
	block := func(k rows.Key, change func([]byte) []byte) func(path, table string) {
		return func(path, table string) { edit(t, path, table, k.Append(nil), change) }
	}
	row := func(k rows.Key, sketch []byte) func(path, table string) {
		return func(path, _ string) { editRow(t, path, k, sketch) }
	}
	const ofNode, ofFleet = `metric "m", node "node-3", bucket 10s@1970-01-01T00:00:10Z`, `metric "m", node "*", bucket 10s@1970-01-01T00:00:`
	f("nodes/10s", block(nodeRow, flipBit), node3, ofNode+": wrong checksum")
	f("nodes/10s", block(nodeRow, removeValue), node3, ofNode+": the block that should hold the record is missing")
	f("nodes/10s", row(nodeRow, flipBit(encode(1, 2))), byNode, ofNode)
	f("nodes/10s", row(nodeRow, nil), byNode, ofNode+": the record is missing")
	f("nodes/10s", row(nodeRow, nil), node3, ofNode+": the record is missing")
	f("fleet/10s", block(rows.Key{}, flipBit), fleet, ofFleet+"00Z: wrong checksum")
	f("fleet/10s", block(rows.Key{}, removeValue), fleet, ofFleet+"00Z: the block that should hold the record is missing")
	f("fleet/10s", row(fleetRow, flipBit(encode(1, 2))), fleet, ofFleet+"10Z")
	f("fleet/10s", row(fleetRow, nil), fleet, ofFleet+"10Z: the record is missing")
}

// A lost write leaves older blocks with valid checksums. Later rows must not hide that loss.
func TestDamage_LostLastRowStaysDetectable(t *testing.T) {
	path := damageFixture(t)
	editRow(t, path, rows.Key{Start: 10, Metric: 0, Node: fleetRowNodeNumber}, nil)
	db := mustOpen(t, path, Options{FlushEvery: -1, OnFatal: func(error) {}})
	index, _ := db.Applied()
	mustApply(t, db, batches(index+1, 800_000, batch(1, 4, 0, newDelta("m", "node-1", 790, 1))))
	if err := db.Flush(ctx); !errors.As(err, new(*DamagedError)) {
		t.Errorf("Flush = %v, want a DamagedError", err)
	}
}

// A lost write can leave a table that is intact by itself, but lacks a row in the middle.
func TestDamage_OnlyVerificationFindsLostMiddleRow(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1), newDelta("m", "a", 10, 1), newDelta("m", "a", 20, 1))))
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	editRow(t, db.path, rows.Key{Start: 10, Node: fleetRowNodeNumber}, nil)
	if _, err := VerifyFile(db.path); !errors.As(err, new(*DamagedError)) {
		t.Errorf("VerifyFile = %v, want a DamagedError", err)
	}
	mustQuery(t, mustOpen(t, db.path, manualFlush(t)), window.Query{Metric: "m"}) // the limit that DESIGN.md states
}

func TestOpen_RejectsDamagedMeta(t *testing.T) {
	t.Parallel()
	flip := func(b []byte) []byte { b[0] ^= 1; return b }
	f := func(table string, key []byte, words string) {
		t.Helper()
		path := damageFixture(t)
		edit(t, path, table, key, flip)
		_, err := Open(path, manualFlush(t))
		if err == nil || !strings.Contains(err.Error(), words) {
			t.Errorf("Open = %v, want an error with %q", err, words)
		}
	}
	for _, key := range []string{metaKeyFormat, metaKeyState, metaKeyCluster, metaKeyConfiguration} {
		f(rows.TableMeta, []byte(key), key)
	}
	f(rows.TableProducers, []byte("rows"), "producers")
	f(rows.TableProducers, rows.NumberKey(nil, 1), "producers")
	f(rows.TableNodes, rows.NumberKey(nil, 3), "node 3")
	f(rows.TableMetrics, rows.NumberKey(nil, 1), "metric 1")
	path := damageFixture(t)
	edit(t, path, rows.TableMeta, []byte(metaKeyFormat), func([]byte) []byte {
		return rows.AppendChecksum(rows.TableMeta, []byte(metaKeyFormat), []byte{FormatVersion + 1})
	})
	if _, err := Open(path, manualFlush(t)); err == nil || !strings.Contains(err.Error(), "update this member") {
		t.Errorf("Open of a newer format = %v", err)
	}
}

func TestOpen_FailsIfLocked(t *testing.T) {
	t.Parallel()
	db := newDB(t)
	if _, err := Open(db.path, manualFlush(t)); !errors.Is(err, ErrLocked) {
		t.Errorf("second Open = %v, want ErrLocked", err)
	}
}

func TestOpen_CountsTheSeriesAfterDamagedOnes(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(0, 1, 0, newDelta("m", "a", 0, 1), newDelta("n", "a", 0, 2), newDelta("n", "b", 0, 3))))
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	edit(t, db.path, rows.TableSeries, rows.Key{}.Append(nil), flipBit)
	db = mustOpen(t, db.path, manualFlush(t))
	if got := db.CensusAt(1).Series; got != 2 {
		t.Errorf("%d active series, want the 2 of the intact metric", got)
	}
	if first, all, err := db.SearchMetrics(ctx, 10, Filter{}, nil); err != nil || len(first) != 2 || len(all) != 2 {
		t.Errorf("SearchMetrics = %v, %v, %v, want both metrics", first, all, err)
	}
}
