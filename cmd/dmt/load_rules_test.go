package main

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// loadTest loads files of rows into one cluster.
type loadTest struct {
	t     *testing.T
	addr  string
	flags []string
}

// randomRows returns 600 rows of a node, one a second, that began some time ago.
func randomRows(node string, ago time.Duration, seed uint64) (rows []string) {
	r := rand.New(rand.NewPCG(seed, 0))
	start := time.Now().Add(-ago).Truncate(time.Hour).Unix()
	for i := range int64(600) {
		rows = append(rows, fmt.Sprintf("%d,%s,/cart,%d\n", start+i, node, 50+r.IntN(850)))
	}
	return rows
}

func (o loadTest) file(rows ...[]string) string {
	name := filepath.Join(o.t.TempDir(), "rows.csv")
	if err := os.WriteFile(name, []byte("time,node,route,value\n"+strings.Join(slices.Concat(rows...), "")), 0o600); err != nil {
		o.t.Fatal(err)
	}
	return name
}

// load checks that a load ingests count values, and that it fails with the text refusal unless that is empty.
func (o loadTest) load(metric string, count int, refusal string, args ...string) {
	o.t.Helper()
	code, out, stderr := runAt(o.t, o.addr, cli.Streams{}, slices.Concat([]string{"load", "--metric", metric, "--json"}, args, o.flags)...)
	if (code == cli.ExitOK) != (refusal == "") || !strings.Contains(stderr, refusal) || !strings.Contains(out, fmt.Sprintf(`"values":"%d"`, count)) {
		o.t.Errorf("load into %s exits with %d: %s%s, want %d values and the refusal %q", metric, code, out, stderr, count, refusal)
	}
}

func (o loadTest) run(args ...string) string {
	o.t.Helper()
	code, out, stderr := runAt(o.t, o.addr, cli.Streams{}, slices.Concat(args, o.flags)...)
	if code != cli.ExitOK {
		o.t.Fatalf("dmt %q exits with %d: %s", args, code, stderr)
	}
	return out
}

// succeed checks that a load ingests count values, and prints a note.
func (o loadTest) succeed(metric string, count int, note string, args ...string) {
	o.t.Helper()
	code, out, stderr := runAt(o.t, o.addr, cli.Streams{}, slices.Concat([]string{"load", "--metric", metric, "--json"}, args, o.flags)...)
	if code != cli.ExitOK || !strings.Contains(stderr, note) || !strings.Contains(out, fmt.Sprintf(`"values":"%d"`, count)) {
		o.t.Errorf("load into %s exits with %d: %s%s, want %d values and the note %q", metric, code, out, stderr, count, note)
	}
}

func (o loadTest) wantCount(selector string, want int) {
	o.t.Helper()
	if out := o.run("query", selector, "--json"); !strings.Contains(out, fmt.Sprintf(`"count":"%d"`, want)) {
		o.t.Errorf("the cluster has %s, want %d values of %s", out, want, selector)
	}
}

// deleteRows deletes the time from one row up to another.
func (o loadTest) deleteRows(selector, from, to string, flags ...string) {
	o.t.Helper()
	o.run(append([]string{"delete", selector, "--from", timeOfRow(from), "--to", timeOfRow(to), "--yes"}, flags...)...)
}

func (o loadTest) text(text string) string {
	name := filepath.Join(o.t.TempDir(), "rows.txt")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		o.t.Fatal(err)
	}
	return name
}

// through returns a test whose requests pass a proxy. before can fail one by returning false.
func (o loadTest) through(before func(procedure string) bool) loadTest {
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: o.addr})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !before(r.URL.Path) {
			http.Error(w, "cut off", http.StatusBadRequest)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	o.t.Cleanup(proxy.Close)
	o.addr = proxy.URL
	return o
}

// cutOff runs a load whose requests fail from its nth call of a procedure on.
func (o loadTest) cutOff(procedure string, n int64, args ...string) (stderr string) {
	o.t.Helper()
	var calls atomic.Int64
	proxy := o.through(func(p string) bool {
		if p == procedure {
			calls.Add(1)
		}
		return calls.Load() < n
	})
	code, out, stderr := runAt(o.t, proxy.addr, cli.Streams{}, append([]string{"load", "--metric", "m", "--timeout", "1m"}, args...)...)
	if code == cli.ExitOK {
		o.t.Fatalf("the load that is cut off succeeds: %s", out)
	}
	return stderr
}

func timeOfRow(row string) string { return row[:strings.IndexByte(row, ',')] }

func replaceInRows(rows []string, old, replacement string) []string {
	return lists.Map(rows, func(row string) string { return strings.Replace(row, old, replacement, 1) })
}

// describeRows returns the words with which a message names the time from one row to another.
func describeRows(node, from, to string) string {
	format := func(row string) string {
		unix, _ := strconv.ParseInt(timeOfRow(row), 10, 64)
		return time.Unix(unix, 0).UTC().Format(time.RFC3339)
	}
	return fmt.Sprintf("node %s from %s to %s", node, format(from), format(to))
}

// The subtests are the rules in the DESIGN.md of package load. Each has its own member.
func TestLoad_Rules(t *testing.T) {
	t.Parallel()
	const ingest = dmtv1connect.TrackerIngestProcedure
	rule := func(name string, test func(o loadTest, a, b []string)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, _ := startSkewedServer(t)
			test(loadTest{t: t, addr: addr}, randomRows("a", time.Hour, 1), randomRows("b", time.Hour, 2))
		})
	}

	rule("cover", func(o loadTest, a, b []string) {
		o.load("m", 600, "", o.file(a[:400], b[:200]))
		overlap := o.file(a[100:], b[150:])
		o.load("m", 0, "covers 348 rows ("+describeRows("a", a[100], a[398])+"; "+describeRows("b", b[150], b[198])+")", overlap)
		o.succeed("m", 600, "skipped 348 rows", overlap, "--only-new")
		o.load("m", 0, "add --allow-overlap", o.file(randomRows("a", time.Hour, 3)))
		o.load("m", 600, "", o.file(randomRows("a", time.Hour, 3)), "--allow-overlap")

		// The files of one command meet before any is sent.
		first := o.file(a[:400])
		o.load("together", 0, first+" of together covers", first, o.file(a[200:]))
		o.load("together", 0, first+" of together covers", first, o.file(a[200:]), "--check")
		o.load("together", 600, "", first, first, o.file(a[200:]), "--only-new")

		// Rows that the cluster rejects for their time cover nothing.
		o.load("clipped", 200, "too_new", o.file(a[200:400], []string{"4000000000,a,/,1\n", "1000000000,a,/,1\n"}))
		o.load("clipped", 400, "", o.file(a[400:]), o.file(a[:200]))

		// The advice is --only-new unless that would lose a row.
		o.load("gap", 200, "", o.file(a[:100], a[500:]))
		o.load("gap", 0, "lacks at least 100 rows", o.file(a[200:300]))
		o.succeed("gap", 0, "although the cluster lacks them", o.file(a[200:300]), "--only-new")
		o.load("gap", 100, "", o.file(a[200:300]), "--allow-overlap")
		o.loadWithInvalidRows("invalid", a, 7)
		o.load("invalid", 0, "had invalid or rejected rows", o.file(a))

		export := o.text(o.run("export", "together"))
		if code, _, stderr := runAt(o.t, o.addr, cli.Streams{}, "load", export, "--only-new"); code != cli.ExitFailure || !strings.Contains(stderr, "Export only") {
			o.t.Errorf("the load of an export into its cluster exits with %d: %s, want a refusal", code, stderr)
		}
	})

	rule("labels", func(o loadTest, a, _ []string) {
		o.load(`m{job="db"}`, 600, "", o.file(a))
		o.load(`m{job="web"}`, 600, "", o.file(a))
		o.load(`m{site="x"}`, 0, "covers", o.file(a))
		o.load(`m{job="web"}`, 0, "covers", o.file(a[1:]), "--label-column", "route")
		o.load("columns", 1200, "", o.file(a), o.file(replaceInRows(a, "/cart", "/pay")), "--label-column", "route")
		o.load("columns", 600, "", o.file(replaceInRows(a[:300], "/cart", "/x"), replaceInRows(a[300:], "/cart", "/y")), "--label-column", "route")

		for i, label := range []string{"__unit__", "__res_unit"} {
			o.load(fmt.Sprintf(`u%d{%s="ms"}`, i, label), 600, "", o.file(a))
			o.load(fmt.Sprintf(`u%d{%s="s"}`, i, label), 0, "covers", o.file(a))
		}
	})

	rule("same file", func(o loadTest, a, _ []string) {
		o.load("m", 300, "", o.file(a[:300]))
		late := o.file(a[:300], replaceInRows(a[:10], "/cart", "/late"), a[300:])
		o.succeed("m", 310, "the new rows begin at line 302", late)
		for _, flag := range []string{"--again", "--allow-overlap", "--only-new"} {
			o.succeed("m", 0, "all of it was loaded before", late, flag)
		}
		o.succeed("m", 0, "all of it was loaded before", o.file(a[:300]))

		// A last line without a newline may have been cut. But this one was whole, and a late row has taken its place.
		unterminated := o.file(a[:100], []string{strings.TrimSuffix(a[100], "\n")})
		o.load("unterminated", 101, "", unterminated)
		late = o.file(a[:100], replaceInRows(a[100:101], ",a,", ",b,"), a[100:])
		o.load("unterminated", 0, "covers", late)
		o.load("unterminated", 500, "", late, "--only-new")

		// The rest must not enter the time of another file.
		o.load("other", 600, "", o.file(a[:100]), o.file(a[100:]))
		o.load("other", 0, "covers", o.file(a[:400]))

		if advice := o.cutOff(ingest, 1, o.text("1\n"), "--node", "z", "--at", "now"); !strings.Contains(advice, "within a week, but with --at 2") {
			o.t.Errorf("the interrupted load prints %s, want its time in the advice", advice)
		}

		large := slices.Repeat(randomRows("c", time.Hour, 3), 50)
		o.cutOff(ingest, 2, o.file(large))
		o.run("load", "--metric", "m", o.file(large, randomRows("d", time.Hour, 4)))
		o.wantCount("m", 610+len(large)+600)
	})

	rule("edges", func(o loadTest, a, _ []string) {
		o.load("m", 301, "", o.file(a[:301]))
		further := strings.Replace(a[300], "/cart", "/pay", 1)
		o.succeed("m", 300, "skipped 1 row that another load begins or ends with", o.file([]string{further}, a[300:]))

		// A line that differs only in an unused cell is another row.
		o.load("cell", 301, "", o.file(a[:301]))
		o.load("cell", 300, "", o.file([]string{further}, a[301:]))

		// Each of several loads has stored some of the equal lines of a second.
		o.load("tail", 6, "", o.file(a[:6]))
		for n := 2; n <= 4; n++ {
			o.load("tail", 1, "", o.file(a[n:5], slices.Repeat(a[5:6], n)), "--only-new")
		}
	})

	rule("seams", func(o loadTest, a, _ []string) {
		other := replaceInRows(a, "/cart", "/pay")
		o.load("m", 300, "", o.file(a[:300]))
		o.load("m", 0, "covers 61 rows", o.file(other[239:]))
		o.load("m", 0, "covers", o.file(other[290:299]))
		o.succeed("m", 360, "stored 60 rows whose time is shared", o.file(other[240:]))

		o.load("matched", 300, "", o.file(a[:300]))
		o.load("matched", 0, "covers 9 rows", o.file(a[290:]))

		o.load("only_new", 300, "", o.file(a[:300]))
		o.load("only_new", 101, "", o.file(other[299:400]), "--only-new")
		o.load("only_new", 200, "", o.file(a[390:]), "--only-new")

		o.load("minutes", 2, "", o.file([]string{a[0], a[60]}))
		o.load("minutes", 0, "covers 1 row", o.file([]string{other[60], other[120]}))
	})

	rule("other values", func(o loadTest, a, b []string) {
		o.run("add", "m", "1", "--node", "a", "--at", timeOfRow(a[300]))
		o.load("m", 0, "a bucket with values of m covers 10 rows ("+describeRows("a", a[300], a[309]), o.file(a))
		o.load("m", 0, "covers", o.file(a[302:305]))
		o.succeed("m", 295, "warning", o.file(a[305:]))
		o.succeed("m", 300, "although some may be new", o.file(a[:305], replaceInRows(a[400:410], "/cart", "/pay")), "--only-new")

		o.run("add", `m{job="x"}`, "1", "--node", "b", "--at", timeOfRow(b[300]))
		o.run("quarantine", "m{*}", "--node", "b", "--reason", "test", "--yes")
		o.load("m", 0, "a bucket with values", o.file(b))
		o.load(`m{job="y"}`, 600, "", o.file(b))
	})

	rule("other flags", func(o loadTest, a, _ []string) {
		file := o.file(a)
		o.load("m", 600, "", file, "--node-column", "none", "--node", "typo")
		o.load("m", 0, "with other flags", o.file(a, a[:1]))
		o.load("m", 600, "", o.file(a[:1], randomRows("a", time.Hour, 2)[1:]), "--node-column", "none", "--node", "sensor")
		o.load("m", 600, "", file, "--node-column", "none", "--node", "copy", "--allow-overlap")
		o.run("delete", "m", "--yes")
		o.load("m", 600, "", file)

		// A few values may recur on another node, or in another run. They prove a repeat only if their times have moved.
		zeros := o.text("time,value\n" + strings.Repeat(time.Now().UTC().Add(-5*time.Hour).Format(time.DateTime)+",0\n", 50))
		o.load("few", 50, "", zeros, "--node", "a", "--tz", "UTC")
		o.load("few", 50, "", zeros, "--node", "b", "--tz", "UTC")
		o.load("few", 0, "with other flags", zeros, "--node", "b", "--tz", "+01:00")

		nine, ten := o.text("1\n2\n3\n4\n5\n6\n7\n8\n9\n9\n"), o.text("1\n2\n3\n4\n5\n6\n7\n8\n9\n10\n")
		o.load("bare", 10, "", nine, "--node", "a", "--at", timeOfRow(a[0]))
		o.load("bare", 10, "", nine, "--node", "a", "--at", timeOfRow(a[100]))
		o.load("bare", 10, "", ten, "--node", "a", "--at", timeOfRow(a[200]))
		o.load("bare", 0, "with other flags", ten, "--node", "a", "--at", timeOfRow(a[300]))
	})

	rule("units", func(o loadTest, a, b []string) {
		inUnit := func(unit string, rows []string) string {
			return o.text("time,node,route,Latency (" + unit + ")\n" + strings.Join(rows, ""))
		}
		o.load("m", 300, "", inUnit("ms", a[:300]))
		o.load("m", 0, "it is in s, but an earlier load of m in ms", inUnit("s", b))
		o.load("m", 300, "", inUnit("milliseconds", a[300:]))
		o.load("m_ms", 1200, "", inUnit("ms", a), inUnit("s", b))
		o.load("together", 0, "it is in s", inUnit("ms", a), inUnit("s", b))

		slow := o.file(replaceInRows(b[:2], "\n", "s\n"), replaceInRows(b[2:3], "\n", "ms\n"))
		o.load("m", 0, "add --unit ms", slow)
		o.load("m", 3, "", slow, "--unit", "ms")

		o.run("delete", "m", "--yes")
		o.load("m", 600, "", inUnit("s", b))
	})

	rule("delete", func(o loadTest, a, b []string) {
		o.load("m", 600, "", o.file(a[:300], b[:300]))
		o.deleteRows("m", a[100], a[200], "--node", "a")
		o.load("m", 300, "left out 100 rows in deleted time ("+describeRows("a", a[100], a[199]), o.file(a[:300], b[:300], a[300:]))
		o.load("m", 300, "", o.file(a[:300], b[:300], a[300:], b[300:]), "--judge-new-rows")
		o.load("m", 0, "left out 100 rows", o.file(a[50:250]), "--only-new")
		o.load("m", 100, "", o.file(replaceInRows(a[100:200], "/cart,", "/cart,1")))

		o.load("sides", 100, "", o.file(a[100:200]))
		o.run("delete", "sides", "--yes")
		o.load("sides", 0, "on both sides", o.file(a), "--only-new")
		o.load("sides", 400, "left out 100 rows", o.file(a[101:], a[100:101]), "--only-new")
		o.load("sides", 100, "", o.file(a[101:], a[100:101]), "--only-new", "--again")

		// A delete of some label sets frees only their rows.
		pay := replaceInRows(a, "/cart", "/pay")
		o.load("sets", 1200, "", o.file(a, pay), "--label-column", "route")
		o.run("delete", `sets{route="/pay"}`, "--yes")
		o.load("sets", 0, "covers", o.file(pay))
		o.load("sets", 0, "covers 600 rows", o.file(pay[1:], a[1:599], a[5:7]), "--label-column", "route")
		o.load("sets", 600, "", o.file(pay), "--label-column", "route")

		// The second file shares a bucket with the first.
		o.load(`one{job="x"}`, 600, "", o.file(a))
		o.run("delete", `one{job="x",only}`, "--yes")
		o.load(`one{job="x"}`, 600, "", o.file(a[:305]), o.file(a[305:]), "--label-column", "route")

		o.load(`renamed{env="prod"}`, 600, "", o.file(a))
		o.run("delete", `renamed{env="prod"}`, "--yes")
		o.load(`renamed{stage="prod"}`, 600, "", o.file(a))
	})

	rule("again", func(o loadTest, a, _ []string) {
		first, second := o.file(a[:301]), o.file(a[300:])
		o.load("m", 600, "", first, second)
		o.deleteRows("m", a[200], a[400])
		o.load("m", 100, "", second, "--again")
		o.load("m", 100, "", first, "--again")
		o.load("m", 0, "", first, second, "--again")
		o.load("m", 0, "", first, second)
		o.wantCount("m", 600)

		o.deleteRows("m", a[0], a[100])
		o.load("m", 100, "", o.file(replaceInRows(a[:100], "/cart,", "/cart,1")))
		o.load("m", 0, "If it has replaced them", first, "--again")
	})

	rule("doubt", func(o loadTest, a, b []string) {
		// The delete comes between the claim and the rows.
		var once sync.Once
		o.load("m", 600, "", o.file(b))
		racing := o.through(func(procedure string) bool {
			if procedure == ingest {
				once.Do(func() { o.run("delete", "m", "--yes") })
			}
			return true
		})
		racing.load("m", 300, "may lack some", o.file(a[:300]))
		o.load("m", 0, "may lack some of 300 rows", o.file(a[:300]), "--again")
		o.load("m", 0, "an unfinished load", o.file(a[1:300]))
		o.load("m", 300, "", o.file(a), "--judge-new-rows")
		o.deleteRows("m", a[0], a[300])
		o.load("m", 300, "", o.file(a), "--again")
		o.load("m", 0, "", o.file(a))

		c := randomRows("c", time.Hour, 3)
		o.cutOff(ingest, 1, o.file(c[:300]), "--only-new")
		o.load("m", 300, "that an unfinished load covers", o.file(c[200:]), "--only-new", "--judge-new-rows")
		o.load("m", 300, "", o.file(c[:300]), "--only-new")

		// The rest of a load is not sent after a delete.
		d := randomRows("d", time.Hour, 4)
		o.cutOff(ingest, 1, o.file(d))
		o.deleteRows("m", d[0], d[10])
		o.load("m", 0, "may lack some of 590 rows", o.file(d))

		// A load that had sent all its rows is not in doubt.
		e := randomRows("e", time.Hour, 5)
		o.cutOff(dmtv1connect.TrackerWriteLoadsProcedure, 2, o.file(e))
		o.deleteRows("m", e[0], e[10])
		o.load("m", 10, "", o.file(e), "--again")

		// Only the run that receives a rejection knows its rows.
		future := o.file([]string{"4000000000,f,/,1\n"}, slices.Repeat(randomRows("f", time.Hour, 6), 400))
		o.cutOff(ingest, 12, future)
		wantExit(o.t, o.addr, cli.ExitRefused, []string{"load", future, "--metric", "m"}, `"in_doubt":"240001"`)
	})

	rule("corrected rows", func(o loadTest, a, _ []string) {
		rejected := o.loadWithInvalidRows("m", a, 50, 80)
		o.load("m", 1, "skipped 1 of 2", o.edit(rejected, " xA", ""))
		o.load("m", 1, "", o.edit(rejected, " xB", ""))
		o.load("m", 0, "covers 2 rows", o.edit(rejected, ",/cart,", ",/cart,1"))
		o.load("m", 0, "covers", o.file(a))
		o.wantCount("m", 600)

		// The last line of a rotated log lies in the time of the next.
		rejected = o.loadWithInvalidRows("rotated", slices.Concat(a[:300], replaceInRows(a[302:303], "/cart", "/late")), 300)
		o.load("rotated", 300, "", o.file(a[300:]))
		o.load("rotated", 1, "", o.edit(rejected, " xA", ""))

		// The next day begins with the corrected row.
		rejected = o.loadWithInvalidRows("days", []string{a[0], a[60]}, 1)
		o.load("days", 1, "", o.edit(rejected, " xA", ""))
		o.load("days", 1, "", o.file([]string{a[60], a[120]}))
	})

	rule("refused values", func(o loadTest, a, _ []string) {
		o.run("add", "m", "1", "--node", "b")
		soon := fmt.Sprintf("%d,a,/,1\n", time.Now().Add(time.Hour).Unix())
		file := o.file(a, []string{soon})
		o.load("m", 600, "too_new", file)

		// The saved value moves into the time of its original.
		refused := o.edit(file+".refused.jsonl", `"start":"[^"]+"`, `"start":"`+time.Now().Add(-time.Hour).Truncate(time.Hour).UTC().Format(time.RFC3339)+`"`)
		text, _ := os.ReadFile(refused)
		another := o.text(strings.Replace(string(text), `"retry":"`, `"retry":"X`, 1))
		wantExit(o.t, o.addr, cli.ExitOK, []string{"load", refused}, `"values":"1"`)
		wantExit(o.t, o.addr, cli.ExitOK, []string{"load", refused}, `"loaded_before":"1"`)
		joined := o.text(strings.Replace(string(text), `"retry":"`, `"retry":"X`, 1) + string(text))
		wantExit(o.t, o.addr, cli.ExitFailure, []string{"load", joined}, "on its own")
		wantExit(o.t, o.addr, cli.ExitFailure, []string{"load", o.text(strings.Replace(string(text), `"node":"a"`, `"node":"b"`, 1))}, "another version")

		o.deleteRows("m", a[0], a[10])
		wantExit(o.t, o.addr, cli.ExitFailure, []string{"load", another, "--again"}, `"values":"0"`, `"deleted":"1"`)
		wantExit(o.t, o.addr, cli.ExitFailure, []string{"load", refused, "--again"}, `"values":"0"`, `"deleted":"1"`)
	})
}

func TestLoad_NeedsOnlyATokenThatMayWrite(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	admin, writer := filepath.Join(t.TempDir(), "admin"), filepath.Join(t.TempDir(), "writer")
	o := loadTest{t: t, addr: addr}
	o.run("token", "create", "admin", "--role", "admin", "--save", admin)
	o.run("token", "create", "writer", "--role", "write", "--node", "[ab]", "--save", writer, "--token-file", admin)
	a := randomRows("a", time.Hour, 1)

	w := loadTest{t: t, addr: addr, flags: []string{"--token-file", writer}}
	w.load("m", 600, "", o.file(a), "--label-column", "route")
	w.load("m", 0, "covers", o.file(a[1:]))
	w.load("m", 0, "may not write", o.file(randomRows("b", time.Hour, 2), randomRows("c", time.Hour, 3)))

	o.run("delete", "m{*}", "--node", "a", "--yes", "--token-file", admin)
	w.load("m", 600, "", o.file(a), "--label-column", "route", "--again")
}

// Only a delete of its own time makes a new file search for the markers of 0.11.0. Each load asks once for its own producer.
func TestLoad_NewFileSearchesNoMarkers(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}

	later := randomRows("a", 2*time.Hour, 1)
	o.load("m", 600, "", o.file(later))
	o.deleteRows("m", later[0], later[60])

	var calls atomic.Int64
	counting := o.through(func(procedure string) bool {
		if procedure == dmtv1connect.TrackerSettledProcedure {
			calls.Add(1)
		}
		return true
	})
	counting.load("m", 600, "", o.file(randomRows("a", 4*time.Hour, 2)))
	if got := calls.Load(); got != 1 {
		t.Errorf("the load calls Settled %d times, want once", got)
	}
}

// --judge-new-rows also applies beside --again: an invalid row fails only the first load.
func TestLoad_AgainJudgesNewRows(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}

	rows := randomRows("a", time.Hour, 1)
	file := o.file(rows[:300], []string{timeOfRow(rows[300]) + ",a,/cart,broken\n"}, rows[300:])
	o.load("m", 600, "skipped 1 of 601 rows", file, "--judge-new-rows")
	o.deleteRows("m", rows[0], rows[60])
	o.load("m", 60, "", file, "--again", "--judge-new-rows")
	o.load("m", 0, "skipped 1 of 601 rows", file, "--again")
}

// The covers of many nodes take several writes, and the command is cut off between them.
func TestLoad_WideFileSurvivesAnInterruptedClaim(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}

	var rows []string
	for i := range 2100 {
		rows = append(rows, fmt.Sprintf("%d,n%d,/,1\n", time.Now().Unix()-600, i))
	}
	o.cutOff(dmtv1connect.TrackerWriteLoadsProcedure, 3, o.file(rows))
	o.load("m", 0, "an unfinished load", o.file(rows[1:]))
	o.load("m", len(rows), "", o.file(rows))
	o.load("m", 0, "", o.file(rows))
}

// The covers of a wide file are read and written by several requests at a time.
func TestLoad_WideFileMeetsCoversOfAllNodes(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}

	const nodes = 6500 // four requests
	start := time.Now().Unix()/60*60 - 600
	sample := func(minute int64) (rows []string) {
		for i := range nodes {
			rows = append(rows, fmt.Sprintf("%d,n%d,/,%d\n", start+60*minute, i, minute))
		}
		return rows
	}
	o.load("m", 2*nodes, "", o.file(sample(0), sample(2)))
	o.load("m", 0, fmt.Sprintf("%s more nodes", cli.WithThousands(nodes-10)), o.file(sample(1), sample(3)))
	o.load("m", nodes, "", o.file(sample(2), sample(3)))
}

// A node of a wide load keeps only a few covers, and the others are joined.
func TestLoad_JoinedCoversLeaveTheirGapsFree(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}

	const nodes, minutes = 1500, 20
	start := time.Now().Unix()/60*60 - 3600
	files := make([]string, minutes)
	for minute := range files {
		var rows []string
		for i := range nodes {
			rows = append(rows, fmt.Sprintf("%d,n%d,/,1\n", start+60*int64(minute), i))
		}
		files[minute] = o.file(rows)
	}

	for first := range 2 {
		for minute := first; minute < minutes; minute += 2 {
			o.load("m", nodes, "", files[minute])
		}
	}
	o.load("m", 0, "", files...)
	o.load("m", 0, "covers", o.file([]string{fmt.Sprintf("%d,n7,/,2\n", start+120)}))

	// A deleted row stays so, although its cover is joined with later ones.
	var rows []string
	for minute := range int64(9) {
		for i := range nodes {
			rows = slices.Insert(rows, 0, fmt.Sprintf("%d,n%d,/,1\n", start+60*minute, i))
		}
		o.load("newest_first", nodes, "", o.file(rows), "--only-new", "--judge-new-rows")
		o.run("delete", "newest_first", "--node", fmt.Sprint("n", minute), "--yes")
	}
}

func TestLoad_GoesOnWhenANewMessageAppears(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}
	a := randomRows("a", time.Hour, 1)
	log := func(rows ...[]string) string {
		return o.text("time,node,type,value\n" + strings.Join(slices.Concat(rows...), ""))
	}
	grown := log(a[:300], replaceInRows(a[300:], "/cart", "failed"))

	o.load("first", 0, "--label-column none", grown)
	o.load("m", 300, "", log(a[:300]))
	o.succeed("m", 300, "continues an earlier load", grown)
}

func TestLoad_OnlyNewLeavesOutACutLineOfStdin(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	a := randomRows("a", time.Hour, 1)

	f := func(text, want string) {
		t.Helper()
		code, out, stderr := runAt(t, addr, cli.Streams{In: strings.NewReader(text)}, "load", "-", "--metric", "m", "--only-new", "--json",
			"--value-column", "4", "--node-column", "2")
		if code != cli.ExitOK || !strings.Contains(out+stderr, want) {
			t.Errorf("the load exits with %d: %s%s, want %q", code, out, stderr, want)
		}
	}
	whole := strings.Join(a[:100], "")
	f(whole[:len(whole)-2], "leaves it out")
	f(strings.Join(a[50:200], ""), `"values":"101"`)
	f(strings.Join(a[150:300], "")+a[160], "not in the order of time")
}

func TestLoad_WaitsForTheFormatOfTheLedger(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	o := loadTest{t: t, addr: localCluster(t, "--members", "1")[0]}

	// A member of 0.11.0 does not know the method.
	var calls atomic.Int64
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: o.addr})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == dmtv1connect.TrackerReadLoadsProcedure && calls.Add(-1) >= 0 {
			r.URL.Path += "Unknown"
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	o.addr = proxy.URL
	file := o.file(randomRows("a", time.Hour, 1))

	calls.Store(1000)
	wantExit(t, o.addr, cli.ExitUnavailable, []string{"load", file, "--metric", "m", "--timeout", "2s"}, "load with dmt 0.11.0")
	calls.Store(3)
	o.load("m", 600, "", file, "--timeout", "1m")
}
