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
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// overlapTest loads files of rows into one cluster.
type overlapTest struct {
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

func (o overlapTest) file(rows ...[]string) string {
	name := filepath.Join(o.t.TempDir(), "rows.csv")
	if err := os.WriteFile(name, []byte("time,node,route,value\n"+strings.Join(slices.Concat(rows...), "")), 0o600); err != nil {
		o.t.Fatal(err)
	}
	return name
}

// load checks that a load ingests count values, and that it fails with the text refusal unless that is empty.
func (o overlapTest) load(metric string, count int, refusal string, args ...string) {
	o.t.Helper()
	code, out, stderr := runAt(o.t, o.addr, cli.Streams{}, slices.Concat([]string{"load", "--metric", metric, "--json"}, args, o.flags)...)
	if (code == cli.ExitOK) != (refusal == "") || !strings.Contains(stderr, refusal) || !strings.Contains(out, fmt.Sprintf(`"values":"%d"`, count)) {
		o.t.Errorf("load into %s exits with %d: %s%s, want %d values and the refusal %q", metric, code, out, stderr, count, refusal)
	}
}

func (o overlapTest) run(args ...string) string {
	o.t.Helper()
	code, out, stderr := runAt(o.t, o.addr, cli.Streams{}, slices.Concat(args, o.flags)...)
	if code != cli.ExitOK {
		o.t.Fatalf("dmt %q exits with %d: %s", args, code, stderr)
	}
	return out
}

func TestLoad_RefusesStoredRows(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	a, b, otherProcess := randomRows("a", time.Hour, 1), randomRows("b", time.Hour, 2), randomRows("b", time.Hour, 3)

	o.load("m", 305, "", o.file(b[:305]))
	o.load("m", 0, "node b in lines 602 to 631 repeat those that the cluster has for m", o.file(a, b[280:]))
	o.load("m", 295, "", o.file(b[305:]))
	o.load("m", 600, "", o.file(otherProcess))
	o.load("m", 0, "repeat those", o.file(b)) // its start is known, and the rest came from another file
	o.load("m", 0, "repeat those", o.file(otherProcess), "--label-column", "route")
	o.load("m", 599, "", o.file(b[1:]), "--allow-overlap")

	o.run("quarantine", "m", "--node", "b", "--reason", "test", "--yes")
	o.load("m", 0, "repeat those", o.file(otherProcess[1:]))
}

func TestLoad_OtherLabelSetsHideNoRepeat(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}

	var dense, few []string
	start := time.Now().Unix()/10*10 - 600
	for i := range int64(3000) {
		dense = append(dense, fmt.Sprintf("%d,a,/,%d\n", start+i/100, i%3))
		if i%100 == 0 {
			few = append(few, strings.Replace(dense[i], ",/,", ",/cart,", 1))
		}
	}
	o.load("m", 3000, "", o.file(dense), "--label-column", "route")
	o.load("m", 30, "", o.file(few), "--label-column", "route")
	o.load("m", 0, "--allow-overlap", o.file(few[1:]), "--label-column", "route")
}

func TestLoad_ComparesItsFilesBeforeSendingAny(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	a, otherProcess := randomRows("a", time.Hour, 1), randomRows("a", time.Hour, 2)

	first, second := o.file(a[:400]), o.file(a[395:])
	o.load("m", 0, "lines 2 to 6 repeat those that "+first+" has", first, second)
	o.load("m", 0, "repeat those that "+first+" has", first, second, "--check")
	o.load("m", 1200, "", first, first, o.file(a[400:]), o.file(otherProcess))
}

func TestLoad_RefusesRolledUpRowsAndExports(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}

	for i, ago := range []time.Duration{time.Hour, 24 * time.Hour, 30 * 24 * time.Hour, 200 * 24 * time.Hour} {
		metric, a := fmt.Sprint("m", i), randomRows("a", ago, 1)
		o.load(metric, 400, "", o.file(a[:400]), "--label-column", "route")
		o.load(metric, 0, "repeat those", o.file(a[100:]))
		o.load(metric, 200, "", o.file(a[400:]))
		o.load(metric, 600, "", o.file(randomRows("a", ago, 2)))

		export := cli.Streams{In: strings.NewReader(o.run("export", metric+"{*}"))}
		if code, _, stderr := runAt(t, addr, export, "load", "-"); code != cli.ExitFailure || !strings.Contains(stderr, "repeat those") {
			t.Errorf("the load of an export of %s exits with %d: %s, want a refusal", metric, code, stderr)
		}
	}
}

func TestLoad_ConstantRowsLoadIfTheyAreKnownToBeNew(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	row := fmt.Sprintf("%d,a,/cart,1\n", time.Now().Unix()-60)

	o.load("m", 2, "", o.file([]string{row, row}))
	name := o.file([]string{row, row, row, row, strings.Replace(row, ",1\n", ",x\n", 1)})
	o.load("m", 2, "skipped 1 of 5 rows", name)
	o.load("m", 0, "cannot be told from", name, "--label-column", "route")

	rejected, err := os.ReadFile(name + ".rejected.csv")
	if err == nil {
		err = os.WriteFile(name, []byte(strings.Replace(string(rejected), ",x\n", ",1\n", 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	o.load("m", 1, "", name)
}

// constantRows returns rows with a route in place of /cart, and the value 1.
func constantRows(route string) (rows []string) {
	for _, row := range randomRows("a", time.Hour, 1) {
		start, _, _ := strings.Cut(row, "/cart")
		rows = append(rows, start+route+",1\n")
	}
	return rows
}

func TestLoad_RefusesAnAppendedOverlap(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}

	a := randomRows("a", time.Hour, 1)
	o.load("m", 405, "", o.file(a[:405]))
	o.load("m", 0, "lines 407 to 611 repeat those that an earlier load", o.file(a[:405], a[200:405]))
	o.load("m", 0, "repeat those that an earlier load", o.file(a[:405], a[380:]))
	o.load("m", 195, "", o.file(a))

	// A log that only goes back by seconds may have the same values by nature.
	constant := constantRows("/")
	o.load("c", 400, "", o.file(constant[:400]))
	o.load("c", 0, "cannot be told from", o.file(constant[:400], constant[200:]))
	o.load("c", 220, "", o.file(constant[:400], constant[380:]))
}

func TestLoad_OtherSeriesNeedStrongEvidence(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	db, web := constantRows("/db"), constantRows("/web")

	o.load(`up{job="db"}`, 600, "", o.file(db))
	o.load(`up{job="web"}`, 600, "", o.file(db))
	o.load(`up{job="web",site="a"}`, 0, "ingested. If they are other measurements, add --allow-overlap. Otherwise", o.file(db))
	o.load("together", 1200, "", o.file(db), o.file(web), "--label-column", "route")

	a := o.file(randomRows("a", time.Hour, 1))
	o.load(`m{job="db"}`, 600, "", a)
	o.load(`m{job="web"}`, 0, "repeat those", a)
}

// proxyWithoutCompareLoad forwards to addr, but answers CompareLoad with an error.
func proxyWithoutCompareLoad(t *testing.T, addr string) string {
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == dmtv1connect.TrackerCompareLoadProcedure {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusBadRequest)
			_, _ = w.Write([]byte(`{"code":"failed_precondition"}`))
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

func TestLoad_FailedComparisonIsARefusal(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: proxyWithoutCompareLoad(t, addr)}

	name := o.file(randomRows("a", time.Hour, 1))
	o.load("m", 0, "cannot check whether the rows are stored already", name)
	o.load("m", 600, "", name, "--allow-overlap")
}

func TestLoad_ComparesForATokenThatMayOnlyWrite(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	admin, writer := filepath.Join(t.TempDir(), "admin"), filepath.Join(t.TempDir(), "writer")
	o := overlapTest{t: t, addr: addr}
	o.run("token", "create", "admin", "--role", "admin", "--save", admin)
	o.run("token", "create", "writer", "--role", "write", "--node", "[ab]", "--save", writer, "--token-file", admin)
	o.flags = []string{"--token-file", writer}
	a := randomRows("a", time.Hour, 1)

	o.load("m", 600, "", o.file(a), "--label-column", "route")
	o.load("m", 0, "repeat those", o.file(a[1:]))

	o.load("m", 600, "", o.file(randomRows("a", time.Hour, 2)))
}
