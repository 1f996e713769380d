package main

import (
	"bytes"
	"cmp"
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

// BenchmarkLoadFormats times the command and one member for files with a value a second of each node. With two seconds,
// the ledger takes most of the time.
func BenchmarkLoadFormats(b *testing.B) {
	const csv, jsonLine = "%s,host-%d,%.3f\n", `{"time":%q,"node":"host-%d","value":%.3f}` + "\n"
	start := time.Now().Add(-3 * time.Hour).Truncate(time.Hour).UTC()
	for _, c := range []struct {
		name, line, layout string // no layout means Unix seconds
		nodes, seconds     int
	}{
		{"unix", csv, "", 1000, 500},
		{"unix", csv, "", 10_000, 50},
		{"unix", csv, "", 50_000, 2},
		{"rfc3339", csv, "2006-01-02T15:04:05.000Z07:00", 1000, 500},
		{"json", jsonLine, "2006-01-02T15:04:05.000Z07:00", 1000, 500},
	} {
		b.Run(fmt.Sprintf("%s/nodes=%d", c.name, c.nodes), func(b *testing.B) {
			var text bytes.Buffer
			if c.line == csv {
				text.WriteString("time,node,value\n")
			}
			r := rand.New(rand.NewPCG(1, 0))
			for i := range c.nodes * c.seconds {
				at := start.Add(time.Duration(i) * time.Second / time.Duration(c.nodes))
				fmt.Fprintf(&text, c.line, cmp.Or(at.Format(c.layout), fmt.Sprint(at.Unix())), i*617%c.nodes, math.Exp(3+r.NormFloat64()))
			}
			file := filepath.Join(b.TempDir(), "rows")
			if err := os.WriteFile(file, text.Bytes(), 0o600); err != nil {
				b.Fatal(err)
			}

			addr, _ := startSkewedServer(b)
			before := testenv.CPUTime()
			for round := 0; b.Loop(); round++ {
				if code, _, stderr := runAt(b, addr, cli.Streams{}, "load", file, "--metric", fmt.Sprint("m", round)); code != cli.ExitOK {
					b.Fatalf("load exits with %d: %s", code, stderr)
				}
			}
			b.ReportMetric(float64(testenv.CPUTime()-before)/float64(b.N*c.nodes*c.seconds), "cpu-ns/row")
		})
	}
}
