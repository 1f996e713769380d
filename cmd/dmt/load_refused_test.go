package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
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

// A rejection whose response was lost shows only as doubt, and --judge-new-rows must report it once.
func TestSettlePart_DoubtIsNewUntilItIsRecorded(t *testing.T) {
	record := loadRecord{isTracked: true}
	for _, want := range []uint64{10, 0} {
		var tally valueTally
		record, tally = settlePart(record, client.LoadStats{InDoubt: 10}, 0)
		if tally.inDoubt != 10 || tally.newlyInDoubt != want {
			t.Errorf("settlePart = %+v, want 10 values in doubt, %d of them newly", tally, want)
		}
	}
}

// Earlier releases sent the same batches and done markers, but wrote no record.
func TestLoad_AfterLoadWithoutRecord(t *testing.T) {
	t.Parallel()
	addrs := localCluster(t, "--members", "1", "--max-nodes", "1")[0]
	c, err := client.New([]string{addrs}, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())

	f := func(metric string, nodes []string, isDone bool, code int, want string) {
		t.Helper()
		sum, text := newContentHash(metric), "time,node,value\n"
		for _, node := range nodes {
			sum.add(datafile.Row{Unix: 1795428000, Node: node, Value: sketch.Int(7)})
			text += fmt.Sprintf("1795428000,%s,7\n", node)
		}
		name := filepath.Join(t.TempDir(), "rows.csv")
		cli.Must(os.WriteFile(name, []byte(text), 0o600))

		load, err := c.Load(t.Context(), sum.id(), client.LoadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for _, node := range nodes {
			cli.Must(load.AddInt(t.Context(), metric, node, time.Unix(1795428000, 0), 7))
		}
		cli.Must(load.Finish(t.Context()))
		if isDone {
			cli.Must(load.Mark(t.Context(), deriveProducerID(doneID, sum.id())))
		}

		for range 2 {
			wantExit(t, addrs, code, []string{"load", name, "--metric", metric}, `"values":"0"`, want)
		}
	}
	f("complete", []string{"a", "a"}, false, cli.ExitOK, "all of it was loaded before")
	f("partial", []string{"a", "b"}, false, cli.ExitRefused, `"loaded_before":"0","refused_before":"0","in_doubt":"2"`)
	f("done", []string{"a", "b"}, true, cli.ExitRefused, "the file has 2 values, and the cluster has 1")

	// The values of an earlier file hide the shortfall, but the last batch shows the rejection.
	f("complete", []string{"a", "b"}, false, cli.ExitRefused, `"in_doubt":"2"`)

	// An export is compared by the metrics in its lines.
	var values sketch.Sketch
	values.AddIntN(7, 3)
	exported := datafile.Row{Unix: 1795428000, Node: "a", Exported: &datafile.Exported{Metric: "exported", Width: 10, Sketch: &values}}
	line, err := datafile.AppendExported(nil, &exported)
	cli.Must(err)
	name := filepath.Join(t.TempDir(), "export.jsonl")
	cli.Must(os.WriteFile(name, line, 0o600))

	sum := newContentHash("")
	sum.add(exported)
	marker, err := c.Load(t.Context(), sum.id(), client.LoadOptions{})
	cli.Must(err)
	cli.Must(marker.Mark(t.Context(), deriveProducerID(doneID, sum.id())))

	wantExit(t, addrs, cli.ExitRefused, []string{"load", name}, "the file has 3 values, and the cluster has 0")
	wantExit(t, addrs, cli.ExitOK, []string{"add", "exported", "7", "7", "7", "--node", "a", "--at", "1795428000"})
	wantExit(t, addrs, cli.ExitOK, []string{"load", name}, `"loaded_before":"3"`)
}

func TestLoadRecord_SumIsExactOnlyIfBothAre(t *testing.T) {
	f := func(a, b, want loadRecord) {
		t.Helper()
		if got := a.plus(b); got != want {
			t.Errorf("%+v plus %+v = %+v, want %+v", a, b, got, want)
		}
	}
	clean, unknown := loadRecord{isTracked: true}, loadRecord{}
	some := loadRecord{isTracked: true, hasRejections: true}
	three := loadRecord{isTracked: true, hasRejections: true, rejectedValues: 3}

	f(clean, three, three)
	f(some, three, some)
	f(unknown, three, loadRecord{hasRejections: true})
	f(unknown, clean, unknown)
}

func TestLoad_ChangedFileIsNotToBeResumed(t *testing.T) {
	l := &loader{args: &loadArgs{}}
	if got := l.adviseAfterFailure(errChanged); !strings.Contains(got, "twice") {
		t.Errorf("adviseAfterFailure(errChanged) = %q, want a warning about counting twice", got)
	}
}
