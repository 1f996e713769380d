package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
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
