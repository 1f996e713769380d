package load

import (
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The rows stay in memory, go to a temporary file, or are parsed again because there is no room for that.
func TestCachedRows_ReturnsAnyRange(t *testing.T) {
	dir := t.TempDir()
	f := func(cache *rowCache, tempDir string, wantFile bool) {
		t.Helper()
		defer cache.close()
		for _, variable := range []string{"TMPDIR", "TMP"} {
			t.Setenv(variable, tempDir)
		}

		random := rand.New(rand.NewPCG(1, 2))
		cached, rows := cachedRows{cache: cache}, make([]row, 30_000)
		for i := range rows {
			rows[i] = row{
				number: i + 1, line: 1 + i/2*3, unix: random.Int64N(1<<33) - 1<<32, node: random.IntN(3000), metric: random.IntN(50),
				value: sketch.Int([]int64{0, -7, math.MinInt64, math.MaxInt64}[random.IntN(4)]), count: 1 + random.Uint64N(2)<<40, lineHash: random.Uint64(),
			}
			if random.IntN(2) == 0 {
				rows[i].value, _ = sketch.Float(random.NormFloat64() * 1e19)
			}
			cached.add(&rows[i])
		}
		cached.finish()
		cached.parse = func(yield func(*row, error) bool) {
			for i := 0; i < len(rows) && yield(&rows[i], nil); i++ {
			}
		}

		for _, bounds := range [][2]int{{0, len(rows)}, {12_345, 23_456}, {7, 7}, {29_999, 40_000}} {
			var got []row
			err := cached.each(t.Context(), bounds[0], bounds[1], func(r *row) error { got = append(got, *r); return nil })
			if want := rows[bounds[0]:min(bounds[1], len(rows))]; err != nil || len(want) != len(got) || len(got) > 0 && !reflect.DeepEqual(got, want) {
				t.Errorf("each%v visits %d rows (%v), want the %d that were added", bounds, len(got), err, len(want))
			}
		}
		if cache.memoryBytes > cacheMemoryBytes+2*cacheChunkBytes {
			t.Errorf("the cache keeps %d bytes in memory, want at most a chunk above %d", cache.memoryBytes, cacheMemoryBytes)
		}
		if hasFile := cache.file != nil; hasFile != wantFile || len(cached.chunks) < 3 {
			t.Errorf("the %d chunks use a file: %v, want %v", len(cached.chunks), hasFile, wantFile)
		}
	}
	f(new(rowCache), dir, false)
	f(&rowCache{memoryBytes: cacheMemoryBytes - 1}, dir, true)
	f(&rowCache{memoryBytes: cacheMemoryBytes}, filepath.Join(dir, "missing"), false)

	if entries, err := os.ReadDir(dir); len(entries) != 0 || err != nil {
		t.Errorf("the directory has %v (%v), want nothing", entries, err)
	}
}

// Without room for a copy, a pass gives the rows of the scan. It fails if the file has been rewritten since.
func TestLoader_ParsesAgainWithoutRoom(t *testing.T) {
	text := "time,node,value\n"
	for i := range 20 {
		text += fmt.Sprintf("%d,n%d,%d.5\n%[1]d,n0,broken\n", 1_795_428_000+i, i%3, i)
	}
	name := filepath.Join(t.TempDir(), "rows.csv")
	cli.Must(os.WriteFile(name, []byte(text), 0o600))

	scan := func(cache rowCache) *loadFile {
		args := &Args{files: []string{name}, dryRun: true, fileOptions: datafile.Options{Metric: "m"}}
		l := &loader{args: args, streams: cli.Streams{Err: io.Discard}, metric: "m", cache: cache, admitted: allTime}
		t.Cleanup(l.closeFiles)
		cli.Must(l.openFiles(t.Context()))
		cli.Must(l.previewAllFiles(t.Context()))
		return l.files[0]
	}
	read := func(f *loadFile) (rows []row, err error) {
		err = f.rows.each(t.Context(), 3, f.rowCount, func(r *row) error { rows = append(rows, *r); return nil })
		return rows, err
	}

	want, _ := read(scan(rowCache{}))
	f := scan(rowCache{memoryBytes: cacheMemoryBytes, isFull: true})
	if got, err := read(f); err != nil || len(got) != 17 || !reflect.DeepEqual(got, want) {
		t.Errorf("each = %v, %v, want %v", got, err, want)
	}

	for _, changed := range []string{strings.Replace(text, "7.5", "8.5", 1), text[:len(text)/2]} {
		cli.Must(os.WriteFile(name, []byte(changed), 0o600))
		if got, err := read(f); len(got) > 0 || err == nil {
			t.Errorf("each of a changed file = %d rows, %v, want only an error", len(got), err)
		}
	}
}

func FuzzCachedRows(f *testing.F) {
	seed := cachedRows{cache: new(rowCache)}
	seed.add(&row{line: 2, count: 3})
	seed.add(&row{line: 3, count: 1, width: 10, sketch: []byte("sketch")})
	f.Add(seed.data)
	f.Fuzz(func(t *testing.T, data []byte) {
		cached := cachedRows{cache: new(rowCache), chunks: []cachedChunk{{rowCount: len(data) + 1, data: append([]byte{}, data...)}}}
		if err := cached.each(t.Context(), 0, math.MaxInt, func(*row) error { return nil }); err == nil || !strings.HasPrefix(err.Error(), "decode") {
			t.Errorf("each of more rows than bytes = %v, want an error of decoding", err)
		}
	})
}
