package main

import (
	"bytes"
	"encoding/csv"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestLoad_DocumentedTools runs the commands for common tools in docs/load.md. Every sample has
// the same three measurements, which begin at 2026-11-23T10:00:00Z.
func TestLoad_DocumentedTools(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const samples = "../../docs/samples"
	addrs := bulkCluster(t)
	dmt := func(args ...string) (stdout string) {
		t.Helper()
		var out, stderr bytes.Buffer
		code := run(t.Context(), append(args, "--addr", addrs, "-o", "csv"), cli.Streams{Out: &out, Err: &stderr})
		if code != cli.ExitOK || strings.Contains(stderr.String(), "warning") {
			t.Fatalf("dmt %q exits with %d: %s", args, code, &stderr)
		}
		return out.String()
	}
	var loaded []string
	for _, b := range blocksOf(t, "../../docs/load.md") {
		for _, line := range b.lines {
			args := strings.Fields(line)
			if b.language != "text" || !strings.HasPrefix(line, "dmt load ") {
				continue
			}
			loaded = append(loaded, args[2])
			args[2] = filepath.Join(samples, args[2])
			dmt(args[1:]...)
			metric := args[slices.Index(args, "--metric")+1]
			rows, err := csv.NewReader(strings.NewReader(dmt("query", metric+"{*}"))).ReadAll()
			want := []string{"2026-11-23T10:00:00Z", "2026-11-23T10:00:10Z", "*", "1", "3", "80", "950", "0.5", "120"}
			if err != nil || len(rows) != 2 || !slices.Equal(rows[1][:len(want)], want) {
				t.Errorf("%s gives %q, %v; want %q", line, rows, err, want)
			}
		}
	}
	files, err := os.ReadDir(samples)
	if err != nil || len(files) != len(loaded) {
		t.Errorf("the page loads %q; the samples are %v, %v", loaded, files, err)
	}
	if got := dmt("query", "k6_ms{*}", "--group-by", "status"); strings.Count(got, "\n") != 3 {
		t.Errorf("by status:\n%s\nwant a line for 200 and one for 500", got)
	}
}
