package spool

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func makeDelta(id uint64, values int) *record.Delta {
	rng := rand.New(rand.NewPCG(id, 1))
	var s sketch.Sketch
	for range values {
		s.AddInt(rng.Int64N(1_000_000))
	}
	data, _ := s.MarshalBinary() // MarshalBinary never fails
	return &record.Delta{ID: id, Created: 1, Entry: record.Entry{Metric: "m", Node: fmt.Sprint("n", id), Start: 10, Sketch: data}}
}

func makeDeltas(n, values int) (all []record.Record) {
	for i := range n {
		all = append(all, makeDelta(uint64(i+1), values))
	}
	return all
}

// contents is the result of Load.
type contents struct {
	Records    []record.Record
	Corruption []error
}

func load(f record.Store) (found contents, err error) {
	found.Corruption, err = f.Load(func(r record.Record) { found.Records = append(found.Records, r) })
	return found, err
}

// openSpoolFile loads and rewrites a spool, as a client does at its start.
func openSpoolFile(dir string) (record.Store, contents, error) {
	f := newStore(dir)
	found, err := load(f)
	if err == nil {
		_, err = f.Rewrite(slices.Values(found.Records))
	}
	if err != nil {
		return nil, contents{}, errors.Join(err, f.Close())
	}
	return f, found, nil
}

func commit(f record.Store, put []record.Record, remove [][]byte) error {
	_, err := f.Commit(slices.Values(put), remove)
	return err
}

// forEachStore runs a test with the store of this system, and with that of Windows.
func forEachStore(t *testing.T, test func(*testing.T)) {
	t.Run("native", test)
	t.Run("closing", func(t *testing.T) {
		testenv.PinOpenFiles(t)
		test(t)
	})
}

// mustOpen is mustOpenStore for tests that look into a spoolFile.
func mustOpen(t testing.TB, dir string) (*spoolFile, contents) {
	t.Helper()
	f, found := mustOpenStore(t, dir)
	return f.(*spoolFile), found
}

func mustOpenStore(t testing.TB, dir string) (record.Store, contents) {
	t.Helper()
	f, found, err := openSpoolFile(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f, found
}

// dump returns the records in a comparable text form.
func dump(rs []record.Record) (out []string) {
	for _, r := range rs {
		out = append(out, fmt.Sprintf("%x=%x", r.Key(), r.AppendValue(nil)))
	}
	return out
}

func checkFound(t testing.TB, found contents, want ...record.Record) {
	t.Helper()
	if len(found.Corruption) > 0 {
		t.Errorf("corruption: %v", found.Corruption)
	}
	if !slices.Equal(dump(found.Records), dump(want)) {
		t.Errorf("found %d records, want %d: %v", len(found.Records), len(want), found.Records)
	}
}

func TestOpen_FindsCommittedRecords(t *testing.T) {
	forEachStore(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "a", "b")
		f, found := mustOpenStore(t, dir)
		checkFound(t, found)
		all := makeDeltas(5, 100)
		b := &record.Batch{Producer: [16]byte{1}, Seq: 3, Entries: []record.Entry{all[4].(*record.Delta).Entry}}
		if err := commit(f, all, nil); err != nil {
			t.Fatal(err)
		}
		if err := commit(f, []record.Record{b}, [][]byte{all[4].Key(), []byte("absent")}); err != nil {
			t.Fatal(err)
		}
		for range 2 { // every open rewrites the file
			if err := f.Close(); err != nil {
				t.Fatal(err)
			}
			f, found = mustOpenStore(t, dir)
			checkFound(t, found, append([]record.Record{b}, all[:4]...)...)
		}
		swapped, err := f.Rewrite(slices.Values(all[:2]))
		if !swapped || err != nil {
			t.Fatal(swapped, err)
		}
		f.Close()
		if err := f.Close(); err != nil {
			t.Errorf("second Close = %v", err)
		}
		_, found = mustOpenStore(t, dir)
		checkFound(t, found, all[:2]...)
	})
}

func TestOpen_ShrinksTheFile(t *testing.T) {
	dir := t.TempDir()
	f, _ := mustOpen(t, dir)
	all := makeDeltas(2000, 100)
	var keys [][]byte
	for _, r := range all {
		keys = append(keys, r.Key())
	}
	if err := errors.Join(commit(f, all, nil), commit(f, nil, keys), f.Close()); err != nil {
		t.Fatal(err)
	}
	mustOpen(t, dir)
	if info, err := os.Stat(filepath.Join(dir, FileName)); err != nil || info.Size() > 64<<10 {
		t.Errorf("an empty spool takes %v bytes, %v", info.Size(), err)
	}
}

func TestOpen_RejectsASecondOwner(t *testing.T) {
	forEachStore(t, func(t *testing.T) {
		dir := t.TempDir()
		f, _ := mustOpenStore(t, dir)
		refused := func(err error) {
			t.Helper()
			if !errors.Is(err, ErrLocked) || !strings.Contains(err.Error(), dir) {
				t.Errorf("second open = %v, want ErrLocked with the path", err)
			}
		}
		_, _, err := openSpoolFile(dir)
		refused(err)
		if _, err := f.Rewrite(slices.Values(makeDeltas(1, 1))); err != nil { // the new file must be locked too
			t.Fatal(err)
		}
		_, _, err = openSpoolFile(dir)
		refused(err)

		cmd := exec.Command(os.Args[0], "-test.run=^TestChild_OpensTheSpool$", "-test.v")
		cmd.Env = append(os.Environ(), "DMT_SPOOL_CHILD="+dir, fmt.Sprint("DMT_SPOOL_PINNED=", fileops.PinsOpenFiles))
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "in use by another process") {
			t.Errorf("another process: %v\n%s", err, out)
		}
		f.Close()
		_, found := mustOpenStore(t, dir)
		checkFound(t, found, makeDeltas(1, 1)...)
	})
}

// TestChild_OpensTheSpool is the child process of TestOpen_RejectsASecondOwner.
func TestChild_OpensTheSpool(t *testing.T) {
	dir := os.Getenv("DMT_SPOOL_CHILD")
	if dir == "" {
		t.Skip("is run by TestOpen_RejectsASecondOwner")
	}
	if os.Getenv("DMT_SPOOL_PINNED") == "true" {
		testenv.PinOpenFiles(t)
	}
	_, _, err := openSpoolFile(dir)
	t.Log(err)
}

func TestOpen_ErrorNamesThePath(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := openSpoolFile(path); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("open of a file as a directory = %v", err)
	}
}

// The file is corrupted or truncated at random. Open must return no invented record, must report
// missing records, and must leave a usable spool.
func TestOpen_DamageIsContainedAndReported(t *testing.T) {
	forEachStore(t, func(t *testing.T) {
		testenv.Long(t)
		dir := testenv.MemoryDir(t)
		path := filepath.Join(dir, FileName)
		all := makeDeltas(60, 300)
		f, _ := mustOpenStore(t, dir)
		if err := errors.Join(commit(f, all, nil), f.Close()); err != nil {
			t.Fatal(err)
		}
		good, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		known := make(map[string]bool)
		for _, d := range dump(all) {
			known[d] = true
		}
		rng := rand.New(rand.NewPCG(3, 3))
		kept, reported := 0, 0
		const rounds = 300
		for i := range rounds {
			bad := bytes.Clone(good)
			kind := "cut"
			switch i % 3 {
			case 0:
				bad = bad[:rng.IntN(len(bad))]
			case 1:
				kind = "flip"
				bad[rng.IntN(len(bad))] ^= byte(1 + rng.IntN(255))
			case 2: // a torn page
				kind = "torn"
				at := rng.IntN(len(bad)/512) * 512
				clear(bad[at : at+512])
			}
			if err := os.WriteFile(path, bad, 0o600); err != nil {
				t.Fatal(err)
			}
			f, found, err := openSpoolFile(dir)
			if err != nil {
				t.Fatalf("round %d, %s: %v", i, kind, err)
			}
			for _, d := range dump(found.Records) {
				if !known[d] {
					t.Fatalf("round %d, %s: a record that was never written: %s", i, kind, d)
				}
			}
			kept += len(found.Records)
			if len(found.Corruption) > 0 {
				reported++
				if _, err := os.Stat(filepath.Join(dir, DamagedName)); err != nil {
					t.Errorf("round %d: the corrupt file was not kept: %v", i, err)
				}
			} else if len(found.Records) < len(all) && len(bad) > 0 {
				t.Errorf("round %d, %s: %d of %d records and nothing reported", i, kind, len(found.Records), len(all))
			}
			if err := errors.Join(commit(f, []record.Record{makeDelta(1000, 1)}, nil), f.Close()); err != nil {
				t.Errorf("round %d, %s: commit afterwards: %v", i, kind, err)
			}
		}
		t.Logf("%d of %d records kept over %d corrupt files, corruption reported for %d", kept, rounds*len(all), rounds, reported)
		if kept < rounds*len(all)/4 {
			t.Errorf("%d of %d records kept, want at least a quarter", kept, rounds*len(all))
		}
	})
}

func TestOpen_SkipsOnlyTheDamagedRecord(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, FileName)
	all := makeDeltas(20, 300)
	f, _ := mustOpen(t, dir)
	if err := errors.Join(commit(f, all, nil), f.Close()); err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	at := bytes.LastIndex(raw, all[7].(*record.Delta).Sketch)
	raw[at+20] ^= 1
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	_, found := mustOpen(t, dir)
	if len(found.Corruption) != 1 || !strings.Contains(found.Corruption[0].Error(), "640000000000000008") {
		t.Errorf("corruption = %v, want record 8 named", found.Corruption)
	}
	checkFound(t, contents{Records: found.Records}, slices.Delete(slices.Clone(all), 7, 8)...)
}

func BenchmarkCommit(b *testing.B) {
	for _, n := range []int{1, 100, 10_000} {
		b.Run(fmt.Sprintf("sketches=%d", n), func(b *testing.B) {
			f, _ := mustOpen(b, b.TempDir())
			all := makeDeltas(n, 100)
			var keys [][]byte
			for _, r := range all {
				keys = append(keys, r.Key())
			}
			for b.Loop() {
				if err := commit(f, all, nil); err != nil {
					b.Fatal(err)
				}
				b.StopTimer()
				if err := commit(f, nil, keys); err != nil {
					b.Fatal(err)
				}
				b.StartTimer()
			}
			b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N)/float64(n), "us/sketch")
		})
	}
}
