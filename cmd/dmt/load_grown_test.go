package main

import (
	"bytes"
	"context"
	"encoding/csv"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// growingLog loads successive prefixes of one log file.
type growingLog struct {
	t                   *testing.T
	addrs, name, metric string
}

func newGrowingLog(t *testing.T, addrs, metric string) *growingLog {
	return &growingLog{t, addrs, filepath.Join(t.TempDir(), "log.csv"), metric}
}

// logRows returns rows first to end-1. Row i has the value 1000+i.
func logRows(first, end int) string {
	var text strings.Builder
	for i := first; i < end; i++ {
		fmt.Fprintf(&text, "%d,web-%d,%d\n", 1795428000+i, i%3, 1000+i)
	}
	return text.String()
}

func (g *growingLog) write(rows string) {
	if err := os.WriteFile(g.name, []byte("time,node,value\n"+rows), 0o600); err != nil {
		g.t.Fatal(err)
	}
}

func (g *growingLog) dmt(args ...string) (stdout, stderr string) {
	g.t.Helper()
	var out, notes bytes.Buffer
	if code := run(g.t.Context(), append(args, "--addr", g.addrs, "-o", "csv"), cli.Streams{Out: &out, Err: &notes}); code != cli.ExitOK {
		g.t.Fatalf("dmt %q exits with %d: %s", args, code, &notes)
	}
	return out.String(), notes.String()
}

// load loads rows, and checks the resulting value count and that stderr contains output.
func (g *growingLog) load(rows string, count int, output string, flags ...string) {
	g.t.Helper()
	g.write(rows)
	_, notes := g.dmt(append([]string{"load", g.name, "--metric", g.metric}, flags...)...)
	if !strings.Contains(notes, output) || strings.Contains(notes, "warning") != strings.HasPrefix(output, "warning") {
		g.t.Errorf("%s: stderr = %q, want %q", g.metric, notes, output)
	}
	out, _ := g.dmt("query", g.metric)
	if table, err := csv.NewReader(strings.NewReader(out)).ReadAll(); err != nil || table[1][4] != strconv.Itoa(count) {
		g.t.Errorf("%s: after %d lines the cluster has %s, want %d values", g.metric, strings.Count(rows, "\n"), out, count)
	}
}

func TestLoad_GrownFileCountsOnlyNewRows(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addrs := bulkCluster(t)

	g := newGrowingLog(t, addrs, "grown")
	g.load(logRows(0, 1), 1, "")
	previous := 1
	for _, rows := range []int{2, 100, 25_500} {
		g.load(logRows(0, rows), rows, fmt.Sprintf("skipped %d values that were loaded before; the new rows begin at line %d.", previous, previous+2))
		g.load(logRows(0, rows), rows, "all of it was loaded before")
		previous = rows
	}
	g.load(logRows(0, 100), previous, "all of it was loaded before") // an older, shorter copy of the file
	g.load(logRows(0, 100), previous, "all of it was loaded before", "--again")

	for _, rows := range []int{2, 10} {
		g = newGrowingLog(t, addrs, fmt.Sprint("half_written_", rows))
		whole := logRows(0, rows)
		g.load(whole[:len(whole)-len("00\n")], rows, "")
		g.load(logRows(0, rows+5), rows+5, fmt.Sprintf("warning: %s: line %d had no newline", g.name, rows+1))
		g.load(logRows(0, rows+9), rows+9, "the file has grown")
	}

	g = newGrowingLog(t, addrs, "no_line_end")
	g.load(strings.TrimSuffix(logRows(0, 10), "\n"), 10, "")
	g.load(logRows(0, 15), 15, "the file has grown")

	g = newGrowingLog(t, addrs, "again_first")
	g.load(logRows(0, 20), 20, "", "--again")
	g.load(logRows(0, 30), 30, "the file has grown")

	g = newGrowingLog(t, addrs, "deleted")
	g.load(logRows(0, 10), 10, "")
	g.dmt("delete", g.metric, "--node", "*", "--yes")
	g.load(logRows(0, 20), 20, "", "--again")
	g.load(logRows(0, 30), 30, "the file has grown")

	g = newGrowingLog(t, addrs, "quarantined")
	g.load(logRows(0, 10), 10, "")
	g.dmt("quarantine", g.metric, "--node", "*", "--reason", "test", "--yes")
	g.write(logRows(0, 20))
	g.dmt("load", g.name, "--metric", g.metric)
	g.dmt("release", g.metric, "--node", "*", "--yes")
	g.load(logRows(0, 20), 20, "all of it was loaded before")
}

// The log grows after every load, and most loads are killed with SIGKILL at a random moment.
func TestLoad_GrownAndKilledCountsOnce(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	seed := testenv.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	addrs := bulkCluster(t)
	g, whole := newGrowingLog(t, addrs, "killed"), newGrowingLog(t, addrs, "whole")
	const step = 21_500 // larger than one batch
	rounds := testenv.Rounds(3, 5)

	start := time.Now()
	whole.load(logRows(0, rounds*step), rounds*step, "")
	took := time.Since(start)
	for round := 1; round < rounds; round++ {
		rows := logRows(0, round*step)
		g.write(rows[:len(rows)-random.IntN(2)]) // with or without the final newline
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(random.Int64N(int64(took))))
		err := exec.CommandContext(ctx, "dmt", "load", g.name, "--metric", g.metric, "--addr", addrs).Run()
		cancel()
		t.Logf("round %d: %v", round, err)
	}
	g.write(logRows(0, rounds*step))
	g.dmt("load", g.name, "--metric", g.metric)
	want, _ := g.dmt("query", whole.metric, "--by", "node", "--step", "1h")
	if got, _ := g.dmt("query", g.metric, "--by", "node", "--step", "1h"); got != want {
		t.Errorf("the cluster has\n%.1000s\nwant\n%.1000s", got, want)
	}
}
