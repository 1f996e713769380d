package main

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window/sketch"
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

	// A complete second load cancels the rejections.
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

func TestLoad_AgainJudgesAllInvalidRows(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	g := newGrowingLog(t, addr, "m")
	load := []string{"load", g.name, "--metric", "m", "--judge-new-rows"}

	const invalid = "1000000000,a,x\n"
	g.write(invalid)
	wantExit(t, addr, cli.ExitFailure, load)

	g.write(fmt.Sprintf("%s%d,a,1\n", invalid, time.Now().Unix()))
	wantExit(t, addr, cli.ExitOK, load)
	wantExit(t, addr, cli.ExitFailure, append(load, "--again"))
}

// Earlier releases sent the same batches and done markers, but wrote no record.
func TestLoad_AfterLoadWithoutRecord(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addrs := localCluster(t, "--members", "1", "--max-nodes", "1")[0]
	c, err := client.New([]string{addrs}, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())

	// The IDs are those that the earlier releases derive from each file.
	parseID := func(text string) [16]byte {
		id, err := hex.DecodeString(text)
		cli.Must(err)
		return [16]byte(id)
	}
	f := func(metric string, nodes []string, loadID, doneID string, code int, want string) {
		t.Helper()
		text := "time,node,value\n"
		for _, node := range nodes {
			text += fmt.Sprintf("1795428000,%s,7\n", node)
		}
		name := filepath.Join(t.TempDir(), "rows.csv")
		cli.Must(os.WriteFile(name, []byte(text), 0o600))

		load, err := c.Load(t.Context(), parseID(loadID), client.LoadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for _, node := range nodes {
			cli.Must(load.AddInt(t.Context(), metric, node, time.Unix(1795428000, 0), 7))
		}
		cli.Must(load.Finish(t.Context()))
		if doneID != "" {
			cli.Must(clienthook.MarkLoad(t.Context(), load, parseID(doneID)))
		}

		for range 2 {
			wantExit(t, addrs, code, []string{"load", name, "--metric", metric}, `"values":"0"`, want)
		}
	}
	f("complete", []string{"a", "a"}, "e975a73da7b35ca898f99203a2cb024b", "", cli.ExitOK, "all of it was loaded before")
	f("partial", []string{"a", "b"}, "eaf44c08b8933c4cbfa0aaa4c3baeba1", "",
		cli.ExitRefused, `"loaded_before":"0","refused_before":"0","in_doubt":"2"`)
	f("done", []string{"a", "b"}, "f27fad802a75b3acd995ca2371469d38", "2708956dfdf41f09011b33d162a3494a",
		cli.ExitRefused, "the file has 2 values, and the cluster has 1")

	// The values of an earlier file hide the shortfall, but the last batch shows the rejection.
	f("complete", []string{"a", "b"}, "ebf30bce0d54539d910031c9f65f8847", "", cli.ExitRefused, `"in_doubt":"2"`)

	// An export is compared by the metrics in its lines.
	var values sketch.Sketch
	values.AddIntN(7, 3)
	exported := datafile.Row{Unix: 1795428000, Node: "a", Exported: &datafile.Exported{Metric: "exported", Width: 10, Sketch: &values}}
	line, err := datafile.AppendExported(nil, &exported)
	cli.Must(err)
	name := filepath.Join(t.TempDir(), "export.jsonl")
	cli.Must(os.WriteFile(name, line, 0o600))

	marker, err := c.Load(t.Context(), parseID("f3ac119179b5d81363724f516f5ec9ac"), client.LoadOptions{})
	cli.Must(err)
	cli.Must(clienthook.MarkLoad(t.Context(), marker, parseID("ee12747f95379e453d0468944351097f")))

	wantExit(t, addrs, cli.ExitOK, []string{"add", "exported", "7", "--node", "a", "--at", "1795428000"})
	wantExit(t, addrs, cli.ExitRefused, []string{"load", name}, "the file has 3 values, and the cluster has 1")
	wantExit(t, addrs, cli.ExitOK, []string{"add", "exported", "7", "7", "--node", "a", "--at", "1795428000"})
	wantExit(t, addrs, cli.ExitOK, []string{"load", name}, `"loaded_before":"3"`)
}
