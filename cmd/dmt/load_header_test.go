package main

import (
	"encoding/hex"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// pandasRows returns a series as pandas saves it. Row i has the value 1000+i.
func pandasRows(n int) string {
	var text strings.Builder
	text.WriteString(",0\n")
	for i := range n {
		fmt.Fprintf(&text, "%d,%d\n", i, 1000+i)
	}
	return text.String()
}

// loadUntimed loads a file without times, and checks the numbers of ingested and of skipped values.
func (g *growingLog) loadUntimed(text string, values, skipped int, flags ...string) {
	g.t.Helper()
	cli.Must(os.WriteFile(g.name, []byte(text), 0o600))
	args := append([]string{"load", g.name, "--metric", g.metric, "--node", "a", "--at", "1795428000", "--value-column", "2"}, flags...)
	wantExit(g.t, g.addrs, cli.ExitOK, args, fmt.Sprintf(`"values":"%d"`, values), fmt.Sprintf(`"loaded_before":"%d"`, skipped))
}

// With --no-header, a load has the rows and the IDs that it had in 0.5.0.
func TestLoad_AdoptsALoadWithAnotherHeader(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addrs := bulkCluster(t)

	for _, rows := range []int{5, blockRows, 2*blockRows + 1} {
		g := newGrowingLog(t, addrs, fmt.Sprint("same_", rows))
		g.loadUntimed(pandasRows(rows), rows+1, 0, "--no-header")
		g.loadUntimed(pandasRows(rows), 0, rows)
		g.loadUntimed(pandasRows(rows+1), 1, rows, "--header")

		// The other reading overtakes the present one.
		g.loadUntimed(pandasRows(rows+4), 3, rows+2, "--no-header")
		g.loadUntimed(pandasRows(rows+9), 5, rows+4)
	}

	g := newGrowingLog(t, addrs, "concatenated")
	g.loadUntimed(pandasRows(5)+pandasRows(3), 10, 0, "--no-header")
	g.loadUntimed(pandasRows(5)+pandasRows(3)+pandasRows(2), 2, 8, "--header")

	// The third row shows that the first is data.
	g = newGrowingLog(t, addrs, "guess_changes")
	g.loadUntimed("run,16\n1,20\n", 1, 0)
	g.loadUntimed("run,16\n1,20\nrun,21\n", 1, 2)

	// With --header, 0 is the name of the second column, and 2 that of the fourth.
	g = newGrowingLog(t, addrs, "columns")
	const table = ",0,1,2\n0,5,6,7\n1,8,9,4\n"
	g.loadUntimed(table, 3, 0, "--no-header")
	g.loadUntimed(table, 0, 2, "--header", "--value-column", "0")
	g.loadUntimed(table, 2, 0, "--header")

	g = newGrowingLog(t, addrs, "deleted_first")
	g.loadUntimed(pandasRows(5), 6, 0, "--no-header")
	g.dmt("delete", g.metric, "--node", "*", "--yes")
	g.loadUntimed(pandasRows(5), 5, 0)
}

func TestLoad_SeeksNoOtherReadingInAnEmptyRange(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addr, _, _ := strings.Cut(bulkCluster(t), ",")
	member := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})

	// The search in a reading begins with an empty filter, which is smaller than any ID.
	var searches atomic.Int64
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/Settled") && r.ContentLength < 16 {
			searches.Add(1)
		}
		member.ServeHTTP(w, r)
	}))
	defer proxy.Close()

	newGrowingLog(t, proxy.Listener.Addr().String(), "one_reading").loadUntimed(pandasRows(blockRows), blockRows, 0)
	if got := searches.Load(); got != 1 {
		t.Errorf("the first load of a metric searches %d readings, want 1", got)
	}
}

func TestLoad_FinishesAnInterruptedLoadWithAnotherHeader(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	g := newGrowingLog(t, bulkCluster(t), "interrupted_header")
	c, err := client.New(strings.Split(g.addrs, ","), client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())

	// Releases up to 0.5.0 derive these IDs for the load and the resume hint of pandasRows(rows). One batch was sent.
	const rows, batch = 20_100, 20_000
	ids, err := hex.DecodeString("becaecf853fc6b4cac666a4849121dcd" + "a51742af24b942e36833d4dcda569d31")
	cli.Must(err)
	load, err := c.Load(t.Context(), [16]byte(ids), client.LoadOptions{})
	cli.Must(err)
	cli.Must(clienthook.MarkLoad(t.Context(), load, [16]byte(ids[16:])))

	at := time.Unix(1795428000, 0)
	cli.Must(load.AddInt(t.Context(), g.metric, "a", at, 0))
	for i := range int64(batch - 1) {
		cli.Must(load.AddInt(t.Context(), g.metric, "a", at, 1000+i))
	}
	cli.Must(load.Finish(t.Context()))

	g.loadUntimed(pandasRows(rows+7), rows+7-(batch-1), batch-1)
	g.loadUntimed(pandasRows(rows+7), 0, rows+7)
	wantExit(t, g.addrs, cli.ExitOK, []string{"query", g.metric}, fmt.Sprintf(`"count":"%d"`, rows+7+1))
}
