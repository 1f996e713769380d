package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

func TestLoad_StoresADeletedFileOnceMore(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	a, b := randomRows("a", time.Hour, 1), randomRows("b", time.Hour, 2)

	o.load("m", 600, "", o.file(b))
	o.load("m", 400, "", o.file(a[:400]))
	o.load("m", 200, "", o.file(a))

	for _, rows := range [][]string{a, a, slices.Concat(a[:500], a[501:])} {
		o.run("delete", "m", "--node", "a", "--yes")
		o.load("m", len(rows), "", o.file(rows))
		o.load("m", 0, "", o.file(rows))
	}
}

func TestLoad_ResumesTheLoadOfADeletedFile(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}

	// The proxy fails once the first batch of values is stored.
	var isBroken atomic.Bool
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == dmtv1connect.TrackerIngestProcedure && r.ContentLength > 1000 && isBroken.Swap(true) {
			http.Error(w, "broken", http.StatusBadRequest)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()

	rows := slices.Repeat(randomRows("a", time.Hour, 1), 50)
	file := o.file(rows)
	o.load("m", len(rows), "", file)

	for _, flag := range []string{"--again=false", "--again"} {
		o.run("delete", "m", "--yes")
		isBroken.Store(false)
		if code, _, _ := runAt(t, proxy.URL, cli.Streams{}, "load", file, "--metric", "m", "--timeout", "1s"); code == cli.ExitOK {
			t.Fatal("the load through the proxy succeeds")
		}

		if flag == "--again" {
			o.run("delete", "m", "--yes")
		}
		o.run("load", file, "--metric", "m", flag)
		o.load("m", 0, "", file)
		if out := o.run("query", "m", "-o", "csv"); !strings.Contains(out, ",30000,") {
			t.Errorf("after a load with %s, the cluster has %s, want 30000 values", flag, out)
		}
	}
}

func TestLoad_RefusesAPartlyDeletedFile(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	a, b := randomRows("a", time.Hour, 1), randomRows("b", time.Hour, 2)
	first, grown := o.file(a, b[:300]), o.file(a, b)

	o.load("m", 900, "", first)
	o.run("delete", "m", "--node", "a", "--yes")
	o.load("m", 0, "lacks some of the rows", first)
	o.load("m", 0, "lacks some of the rows", grown, "--allow-overlap")
	o.load("m", 300, "", grown, "--judge-new-rows")

	o.run("delete", "m", "--node", "b", "--yes")
	o.load("m", 1200, "", grown, "--again")
	o.load("m", 0, "", grown)

	from, _, _ := strings.Cut(a[200], ",")
	to, _, _ := strings.Cut(a[210], ",")
	o.run("delete", "m", "--node", "a", "--from", from, "--to", to, "--yes")
	o.load("m", 0, "lacks some of the rows", grown)
}

// The many nodes of this file are searched in wide buckets, which the values of an earlier file share.
func TestLoad_FindsADeleteInWideBuckets(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	var earlier, rows []string
	for node := range uint64(40) {
		all := randomRows(fmt.Sprint("n", node), time.Hour, node)
		earlier, rows = append(earlier, all[:100]...), append(rows, all[100:]...)
	}
	file := o.file(rows)

	o.load("m", len(earlier), "", o.file(earlier))
	o.load("m", len(rows), "", file)
	o.load("m", 0, "", file)

	from, _, _ := strings.Cut(rows[0], ",")
	to, _, _ := strings.Cut(rows[10], ",")
	o.run("delete", "m", "--node", "n0", "--from", from, "--to", to, "--yes")
	o.load("m", 0, "lacks some of the rows", file)

	o.run("delete", "m", "--from", from, "--yes")
	o.load("m", len(rows), "", file)

	// This node extends the search to the earlier values of the others.
	longer := o.file(rows, randomRows("longer", time.Hour, 40))
	o.load("m", 600, "", longer)
	o.run("delete", "m", "--from", from, "--yes")
	o.run("delete", "m", "--node", "longer", "--yes")
	o.load("m", len(rows)+600, "", longer)
}

func TestLoad_OtherValuesDoNotPassForDeletedOnes(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	file, other := o.file(randomRows("a", time.Hour, 1)), o.file(randomRows("a", time.Hour, 2))

	o.load(`m{job="a"}`, 600, "", file)
	o.load(`m{job="b"}`, 600, "", other)
	o.run("delete", `m{job="a"}`, "--yes")
	o.load(`m{job="a"}`, 600, "", file)

	o.run("delete", `m{job="a"}`, "--yes")
	o.load(`m{job="a"}`, 600, "", o.file(randomRows("a", time.Hour, 3)))
	o.load(`m{job="a"}`, 0, "lacks some of the rows", file)
}

func TestLoad_ExpiredRowsAreNotMissing(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	old, recent := randomRows("a", 20*24*time.Hour, 1), randomRows("a", time.Hour, 2)

	o.load("m", 900, "", o.file(old, recent[:300]))
	o.run("retention", "limit", "m", "7d", "--yes")
	o.load("m", 300, "", o.file(old, recent))
}
