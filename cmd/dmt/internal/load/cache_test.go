package load

import (
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestRowCache_ReturnsTheRowsOfEachFile(t *testing.T) {
	var cache rowCache
	defer cache.close()

	random := rand.New(rand.NewPCG(1, 2))
	var rowsByFile [2][]datafile.Row
	var chunksByFile [2][]cachedChunk
	for i := range rowsByFile {
		w := cacheWriter{cache: &cache}
		for line := range 20_000 {
			r := datafile.Row{
				Line: 1 + line/2*3, Unix: random.Int64N(1<<33) - 1<<32, Node: fmt.Sprint("node ", random.IntN(3000)),
				Value: sketch.Int([]int64{0, -7, math.MinInt64, math.MaxInt64}[random.IntN(4)]), Count: random.Uint64N(3) << 40,
			}
			if random.IntN(2) == 0 {
				r.Value, _ = sketch.Float(random.NormFloat64() * 1e19)
				r.Metric = fmt.Sprintf(`m{a="%d"}`, random.IntN(50))
			}
			w.add(&r)
			rowsByFile[i] = append(rowsByFile[i], r)
		}
		chunksByFile[i] = w.finish()
	}

	for i, rows := range rowsByFile {
		reader := cacheReader{cache: &cache, chunks: chunksByFile[i], bar: noBar}
		for _, want := range rows {
			if got, err := reader.Read(); got != want || err != nil {
				t.Fatalf("Read = %+v, %v, want %+v", got, err, want)
			}
		}
		if _, err := reader.Read(); !errors.Is(err, io.EOF) || len(chunksByFile[i]) < 2 {
			t.Errorf("Read after the last of %d chunks = %v, want EOF after several", len(chunksByFile[i]), err)
		}
	}
}

// A file is rewritten after its scan. Later passes have the scanned rows if they are cached, and else read the file.
func TestRowStream_ReadsTheFileAgainOnlyWithoutACache(t *testing.T) {
	dir := t.TempDir()
	for tempDir, want := range map[string]int64{dir: 1, filepath.Join(dir, "missing"): 2} {
		for _, variable := range []string{"TMPDIR", "TMP"} {
			t.Setenv(variable, tempDir)
		}
		name := filepath.Join(dir, "rows.csv")
		write := func(value string) {
			if err := os.WriteFile(name, []byte("time,node,value\n1800000000,a,"+value+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}

		write("1")
		l := &loader{args: &Args{files: []string{name}}, metric: "m", streams: cli.Streams{Err: io.Discard}}
		if err := l.openFiles(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, _, err := l.scanFile(t.Context(), l.files[0], window.MinTime); err != nil {
			t.Fatal(err)
		}

		write("2")
		rows, err := l.openRowStream(l.files[0], noBar)
		if err != nil {
			t.Fatal(err)
		}
		r, err := rows.next()
		if err = errors.Join(err, rows.Close()); r.Value != sketch.Int(want) || err != nil {
			t.Errorf("with %s for temporary files, the value is %v (%v), want %d", tempDir, r.Value, err, want)
		}
		if err := rows.checkUnchanged(l.files[0].contentID); errors.Is(err, errChanged) != (want == 2) {
			t.Errorf("checkUnchanged = %v for the value %d", err, want)
		}
		l.closeFiles()
	}

	if entries, err := os.ReadDir(dir); len(entries) != 1 || err != nil {
		t.Errorf("the directory has %v (%v), want only the input", entries, err)
	}
}

func FuzzCacheReader(f *testing.F) {
	w := cacheWriter{cache: new(rowCache)}
	w.add(&datafile.Row{Line: 2, Node: "a", Metric: "m", Count: 3})
	f.Add(w.data)
	f.Fuzz(func(t *testing.T, chunk []byte) {
		reader := cacheReader{bar: noBar}
		reader.chunk.Rest = chunk
		for range len(chunk) + 1 {
			if _, err := reader.Read(); err != nil {
				if !errors.Is(err, io.EOF) && !strings.HasPrefix(err.Error(), "decode") {
					t.Errorf("Read = %v, want EOF or an error of decoding", err)
				}
				return
			}
		}
		t.Errorf("%d bytes give more than as many rows", len(chunk))
	})
}

// The cache runs out of room after a file is in it. Later passes read that file again.
func TestRowStream_ReadsTheFileAgainOnceTheCacheIsFull(t *testing.T) {
	name := filepath.Join(t.TempDir(), "rows.csv")
	if err := os.WriteFile(name, []byte("time,node,value\n1800000000,a,7\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l := &loader{args: &Args{files: []string{name}}, metric: "m", streams: cli.Streams{Err: io.Discard}}
	if err := l.openFiles(t.Context()); err != nil {
		t.Fatal(err)
	}
	defer l.closeFiles()
	if _, _, err := l.scanFile(t.Context(), l.files[0], window.MinTime); err != nil {
		t.Fatal(err)
	}

	// A write to a closed file fails, as it does on a full disk.
	if err := l.cache.file.Close(); err != nil {
		t.Fatal(err)
	}
	if _, ok := l.cache.append([]byte("rows of the next file")); ok {
		t.Error("append to a closed file = true, want false")
	}

	var got sketch.Number
	err := l.eachRow(t.Context(), l.files[0], func(r *datafile.Row, _ bool) { got = r.Value })
	if got != sketch.Int(7) || err != nil {
		t.Errorf("the value is %v (%v), want 7", got, err)
	}
}
