package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// largestWrite is a writer that records the size of its largest write.
type largestWrite int

func (w *largestWrite) Write(p []byte) (int, error) {
	*w = max(*w, largestWrite(len(p)))
	return len(p), nil
}

// An export that is loaded into an empty cluster exports identically from there, and both clusters
// return the same query results.
func TestExport_RoundTrips(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	dir := t.TempDir()
	old, empty := bulkCluster(t), bulkCluster(t)
	dmt := func(code int, args ...string) (out, errs string) {
		t.Helper()
		var stdout, stderr bytes.Buffer
		if got := run(t.Context(), args, cli.Streams{Out: &stdout, Err: &stderr}); got != code {
			t.Fatalf("dmt %q exits with %d, want %d:\n%s%s", args, got, code, stdout.String(), stderr.String())
		}
		return stdout.String(), stderr.String()
	}
	file := func(name, text string) string {
		path := filepath.Join(dir, name)
		writeFile(t, path, text)
		return path
	}
	rowCount := testenv.Rounds(3000, 20_000)
	rows := writeRows(t, rowCount)
	dmt(0, "load", rows, "--metric", "m", "--addr", old)
	dmt(0, "load", rows, "--metric", `m{of="other"}`, "--allow-overlap", "--addr", old)
	dmt(0, "load", file("large.csv", "time,node,value\n1795428000,large,9223372036854775807\n1795428001,large,-0.1\n"), "--metric", "m", "--addr", old)

	saved := filepath.Join(dir, "m.jsonl")
	want, _ := dmt(0, "export", "m{*}", "--bins", "--addr", old)
	dmt(0, "export", "m{*}", "--save", saved, "--addr", old)
	withoutBins := regexp.MustCompile(`,"bins":\[.*\]`).ReplaceAllString(want, "")
	if b, err := os.ReadFile(saved); err != nil || string(b) != withoutBins || !strings.Contains(want, `"upper":"9223372036854775807","count":"1"}],"sketch":"`) {
		t.Fatalf("the file has %d bytes, %v; stdout %d: %.600s", len(b), err, len(want), want)
	}
	lines := strings.SplitAfter(want, "\n")
	most := new(largestWrite)
	if run(t.Context(), []string{"export", "m{*}", "--bins", "--addr", old}, cli.Streams{Out: most, Err: io.Discard}) != 0 || *most > 2*exportBufferBytes || len(want) < 4*exportBufferBytes {
		t.Errorf("the largest write has %d of %d bytes", *most, len(want))
	}
	for _, line := range lines[:len(lines)-1] {
		if !json.Valid([]byte(line)) {
			t.Fatalf("no JSON: %s", line)
		}
	}

	dmt(0, "load", saved, "--addr", empty)
	if out, _ := dmt(0, "load", saved, "--addr", empty, "-o", "csv"); !strings.Contains(out, fmt.Sprintf("\nvalues,0\nloaded_before,%d\n", 2*rowCount+2)) {
		t.Errorf("loaded again: %s", out)
	}
	if got, _ := dmt(0, "export", "m{*}", "--bins", "--addr", empty); got != want {
		t.Errorf("the other cluster exports %d bytes, %.300s\nwant %d, %.300s", len(got), got, len(want), want)
	}
	query := []string{"query", "m{*}", "--by", "node", "-q", "0,0.5,0.99", "-o", "csv", "--addr"}
	answer, _ := dmt(0, append(query, old)...)
	if got, _ := dmt(0, append(query, empty)...); got != answer {
		t.Errorf("the other cluster answers\n%s\nwant\n%s", got, answer)
	}

	lines[1] = strings.Replace(lines[1], `"sketch":"`, `"sketch":"AAAA`, 1)
	lines[2] = lines[2][:100] + "\n"
	lines[3] = strings.Replace(lines[3], `"count":"`, `"count":"1`, 1)
	out, errs := dmt(1, "load", file("damaged.jsonl", strings.Join(lines[:5], "")), "--addr", empty, "--check", "-o", "csv")
	if !strings.Contains(out, "rows,5\n") || !strings.Contains(out, "broken,3\n") {
		t.Errorf("3 damaged lines of 5: %s", out)
	}
	for _, line := range []string{"line 2: ", "line 3: ", "line 4: "} {
		if !strings.Contains(errs, line) {
			t.Errorf("%s is missing from %s", line, errs)
		}
	}
	dmt(2, "load", saved, "--metric", "m", "--addr", empty)
	dmt(3, "export", "m", "--node", "nobody", "--addr", old)
}

func TestExport_TruncatedOutputCannotBeLoaded(t *testing.T) {
	values := new(sketch.Sketch)
	values.AddIntN(7, 3)
	parts := func(yield func([]clienthook.StoredSketch, error) bool) {
		yield([]clienthook.StoredSketch{{Metric: "m", Node: "a", Start: time.Unix(1795428000, 0), Width: 10 * time.Second, Sketch: values}}, nil)
		yield(nil, client.ErrUnavailable)
	}

	var out bytes.Buffer
	stall := cli.StallLimit{Timeout: cli.DefaultStallTimeout}
	err := stall.Run(t.Context(), cli.Streams{Err: io.Discard}, func(_ context.Context, op *cli.Operation) error {
		return new(exportArgs).writeLines(op, &out, parts)
	})
	if !errors.Is(err, client.ErrUnavailable) {
		t.Errorf("writeLines = %v, want the error of the stream", err)
	}

	var notes bytes.Buffer
	code := run(t.Context(), []string{"load", "-", "--check"}, cli.Streams{In: &out, Out: io.Discard, Err: &notes})
	if code != cli.ExitFailure || !strings.Contains(notes.String(), "line 2: the export failed here") {
		t.Errorf("dmt load exits with %d, want 1 for the last line: %s", code, &notes)
	}
}

// BenchmarkExport writes the sketches of ten seconds and of an hour, with one value a second.
func BenchmarkExport(b *testing.B) {
	for _, count := range []int{10, 3600} {
		values, r := new(sketch.Sketch), rand.New(rand.NewPCG(1, 1))
		for range count {
			values.Add(20 * math.Exp(r.NormFloat64()))
		}
		row := datafile.Row{Unix: 1795428000, Node: "web-1", Exported: &datafile.Exported{Metric: "m", Width: window.Width(count), Sketch: values}}

		for _, withBins := range []bool{false, true} {
			b.Run(fmt.Sprintf("values=%d/bins=%v", count, withBins), func(b *testing.B) {
				var line []byte
				for b.Loop() {
					line, _ = datafile.AppendExported(line[:0], &row, withBins)
				}
				b.ReportMetric(float64(len(line)), "B/line")
			})
		}
	}
}
