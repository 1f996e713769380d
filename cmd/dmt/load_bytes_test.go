package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

func TestLoad_SearchForEarlierLoadsIsSmall(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)

	var sentBytes, requests atomic.Int64
	var rejectsValues atomic.Bool
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == dmtv1connect.TrackerSettledProcedure:
			sentBytes.Add(r.ContentLength)
			requests.Add(1)
		case r.URL.Path == dmtv1connect.TrackerIngestProcedure && r.ContentLength > 100 && rejectsValues.Load():
			w.WriteHeader(http.StatusForbidden)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()

	g := newGrowingLog(t, proxy.URL, "m")
	start := time.Now().Unix() - 3600
	rows := func(n int) string { return strings.Repeat(fmt.Sprintf("%d,%s,1\n", start, strings.Repeat("n", 60)), n) }
	for _, n := range []int{500, 500, 1000, 2000, 3000, 4000, 5000, 6000} {
		sentBytes.Store(0)
		requests.Store(0)
		g.load(rows(n), n, "")
		if sentBytes.Load() > 1000 || requests.Load() > 15 {
			t.Errorf("%d rows: the search sent %d bytes in %d requests, want at most 1000 in 15", n, sentBytes.Load(), requests.Load())
		}
	}

	// This load writes its hint but no values, so the next one must look further back.
	rejectsValues.Store(true)
	g.write(rows(8000))
	if code, _, _ := runAt(t, proxy.URL, cli.Streams{}, "load", g.name, "--metric", "m"); code == cli.ExitOK {
		t.Fatal("the load succeeded, want it to be interrupted")
	}
	rejectsValues.Store(false)
	g.load(rows(9000), 9000, "skipped 6000 values")
}
