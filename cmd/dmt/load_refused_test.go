package main

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// wantExit runs dmt, and checks its exit code and that its output contains each of the texts.
func wantExit(t *testing.T, addrs string, code int, args []string, texts ...string) {
	t.Helper()
	var out bytes.Buffer
	got := run(t.Context(), append(args, "--addr", addrs, "--json"), cli.Streams{Out: &out, Err: &out})
	if got != code {
		t.Fatalf("dmt %q exits with %d, want %d: %s", args, got, code, &out)
	}

	for _, text := range texts {
		if !strings.Contains(out.String(), text) {
			t.Errorf("dmt %q prints %s, want %q", args, &out, text)
		}
	}
}

func TestLoad_RefusedValuesAreAddedOnce(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	dir := t.TempDir()
	addrs, stop, err := startCluster(dir, "--members", "1", "--max-nodes", "2")
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := stop(); err != nil {
			t.Error(err)
		}
	}()

	g := newGrowingLog(t, addrs, "m")
	load := []string{"load", g.name, "--metric", "m"}
	saved := func(suffix string) []string { return []string{"load", g.name + ".refused" + suffix + ".jsonl"} }

	// The third node is rejected, and a repeated load says so, also from the done marker.
	g.write(logRows(0, 30))
	wantExit(t, addrs, cli.ExitRefused, load, `"values":"20"`, `{"max_nodes":"10"}`, "--max-nodes", saved("")[1])
	for range 2 {
		wantExit(t, addrs, cli.ExitRefused, load, `"loaded_before":"20","refused_before":"10","in_doubt":"0"`)
	}

	// Only the new rejections of a grown file are saved. The old ones are not forgotten.
	g.write(logRows(0, 36))
	wantExit(t, addrs, cli.ExitRefused, load, `"values":"4"`, `"refused_before":"10"`, saved("-2")[1])
	g.write(logRows(0, 37))
	wantExit(t, addrs, cli.ExitRefused, load, `"values":"1"`, `"loaded_before":"24","refused_before":"12"`)

	// Saved values that are rejected again go to the next file.
	wantExit(t, addrs, cli.ExitRefused, saved(""), `{"max_nodes":"10"}`, saved("-3")[1])

	// A file that was rejected whole does not start over when it grows.
	whole := newGrowingLog(t, addrs, "whole")
	loadWhole := []string{"load", whole.name, "--metric", "whole"}
	whole.write(logRows(2, 3))
	wantExit(t, addrs, cli.ExitRefused, loadWhole)

	if err := stop(); err != nil {
		t.Fatal(err)
	}
	addrs, stopAgain, err := startCluster(dir, "--members", "1")
	if err != nil {
		stop = func() error { return nil }
		t.Fatal(err)
	}
	stop = stopAgain

	wantExit(t, addrs, cli.ExitRefused, load, `"values":"0"`, `"refused_before":"12"`)
	wantExit(t, addrs, cli.ExitRefused, saved(""), `"values":"0"`)
	wantExit(t, addrs, cli.ExitOK, saved("-2"), `"values":"2"`)
	wantExit(t, addrs, cli.ExitOK, saved("-3"), `"values":"10"`)
	wantExit(t, addrs, cli.ExitOK, saved("-3"), `"loaded_before":"10"`)

	// The result equals that of a load without rejections.
	wantExit(t, addrs, cli.ExitOK, []string{"load", g.name, "--metric", "direct"})
	g.addrs = addrs
	want, _ := g.dmt("query", "direct", "--by", "node", "--step", "10s")
	if got, _ := g.dmt("query", "m", "--by", "node", "--step", "10s"); got != want {
		t.Errorf("the cluster has\n%s\nwant\n%s", got, want)
	}

	whole.write(logRows(2, 4))
	wantExit(t, addrs, cli.ExitRefused, loadWhole, `"values":"1"`, `"refused_before":"1"`)

	// A delete and a complete second load cancel the rejections.
	wantExit(t, addrs, cli.ExitRefused, append(loadWhole, "--again"), `"values":"0"`)
	wantExit(t, addrs, cli.ExitOK, []string{"delete", "whole", "--yes"})
	wantExit(t, addrs, cli.ExitOK, append(loadWhole, "--again"))
	wantExit(t, addrs, cli.ExitOK, loadWhole, `"loaded_before":"2"`)
}

func TestLoad_JudgeNewRowsIgnoresEarlierFaults(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addr, _ := startSkewedServer(t)
	g, rows := newGrowingLog(t, addr, "m"), ""
	f := func(added string, judged, usual int) {
		t.Helper()
		rows += added
		g.write(rows)
		wantExit(t, addr, judged, []string{"load", g.name, "--metric", "m", "--judge-new-rows"})
		wantExit(t, addr, usual, []string{"load", g.name, "--metric", "m"})
	}
	valid := fmt.Sprintf("%d,a,1\n", time.Now().Unix())
	const tooOld, invalid = "1000000000,a,1\n", "1000000000,a,x\n"

	f(valid+tooOld+valid, cli.ExitRefused, cli.ExitRefused)
	f("", cli.ExitOK, cli.ExitRefused)
	f(valid, cli.ExitOK, cli.ExitRefused)
	f(tooOld, cli.ExitRefused, cli.ExitRefused)
	f(invalid+valid, cli.ExitFailure, cli.ExitFailure)
	f(valid, cli.ExitOK, cli.ExitFailure)

	// No valid row shows that these were seen.
	f(invalid, cli.ExitFailure, cli.ExitFailure)
	f("", cli.ExitOK, cli.ExitFailure)
	f(invalid, cli.ExitFailure, cli.ExitFailure)
	f(valid, cli.ExitOK, cli.ExitFailure)
	wantExit(t, addr, cli.ExitOK, []string{"query", "m"}, `"count":"6"`)

	// Another file has the same valid rows, and another invalid one in the same place.
	before := rows
	f(invalid, cli.ExitFailure, cli.ExitFailure)
	rows = before
	f("1000000000,a,y\n", cli.ExitFailure, cli.ExitFailure)
}

func TestLoad_JudgeNewRowsKnowsAFileWithoutValidRows(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	g := newGrowingLog(t, addr, "m")
	load := []string{"load", g.name, "--metric", "m", "--judge-new-rows"}

	const invalid = "1000000000,a,x\n"
	g.write(invalid)
	wantExit(t, addr, cli.ExitFailure, load)

	g.write(fmt.Sprintf("%s%d,a,1\n", invalid, time.Now().Unix()))
	wantExit(t, addr, cli.ExitOK, load)
}
