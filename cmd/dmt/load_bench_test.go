package main

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// writeHourOfRows writes heavy-tailed values of 20 nodes, in the hour from start.
func writeHourOfRows(b *testing.B, start int64, rows int) (name string) {
	r := rand.New(rand.NewPCG(uint64(start%7200), 0))
	text := bytes.NewBufferString("time,node,value\n")
	for i := range rows {
		fmt.Fprintf(text, "%d,web-%d,%.5g\n", start+int64(i*3600/rows), r.IntN(20), math.Pow(1-r.Float64(), -1.1))
	}

	name = filepath.Join(b.TempDir(), "rows.csv")
	if err := os.WriteFile(name, text.Bytes(), 0o600); err != nil {
		b.Fatal(err)
	}
	return name
}

// BenchmarkLoad times the command and one member. The file is the first of its metric, shares all its buckets with
// other stored values, or has been loaded before.
func BenchmarkLoad(b *testing.B) {
	start := time.Now().Add(-21 * 24 * time.Hour).Truncate(2 * time.Hour).Unix()
	for _, rows := range []int{2000, 600_000} {
		file := writeHourOfRows(b, start, rows)
		for _, c := range []struct{ name, earlier string }{{"new", ""}, {"shared", writeHourOfRows(b, start+1, rows)}, {"repeated", file}} {
			b.Run(fmt.Sprintf("rows=%d/%s", rows, c.name), func(b *testing.B) {
				addr, _ := startSkewedServer(b)
				load := func(file string, round int) {
					if code, _, stderr := runAt(b, addr, cli.Streams{}, "load", file, "--metric", fmt.Sprint("m", round), "--allow-overlap"); code != cli.ExitOK {
						b.Fatalf("load exits with %d: %s", code, stderr)
					}
				}

				var cpu time.Duration
				for round := 0; b.Loop(); round++ {
					if c.earlier != "" {
						load(c.earlier, round)
					}
					before := testenv.CPUTime()
					load(file, round)
					cpu += testenv.CPUTime() - before
				}
				b.ReportMetric(0, "ns/op") // it includes the earlier load
				b.ReportMetric(cpu.Seconds()*1000/float64(b.N), "cpu-ms/load")
			})
		}
	}
}
