package datafile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func BenchmarkRead(b *testing.B) {
	const rows = 100_000
	for _, c := range []struct{ name, header, row string }{
		{"unix", "timestamp,node,value\n", "%d,web-%d,%d.25\n"},
		{"decimal comma", "timestamp;node;value\n", "%d;web-%d;%d,25\n"},
		{"type", "timestamp,node,value,type\n", "%d,web-%d,%d.25,cpu\n"},
		{"JSON", "", `{"time":%d,"host":"web-%d","value":%d.25}` + "\n"},
	} {
		b.Run(c.name, func(b *testing.B) {
			name := filepath.Join(b.TempDir(), "rows")
			text := []byte(c.header)
			for i := range rows {
				text = fmt.Appendf(text, c.row, 1795428000+i/1000, i%100, i)
			}
			if err := os.WriteFile(name, text, 0o600); err != nil {
				b.Fatal(err)
			}
			f, err := Open(name, nil, Options{})
			if err != nil {
				b.Fatal(err)
			}
			for b.Loop() {
				r, err := f.Rows(io.Discard)
				if err != nil {
					b.Fatal(err)
				}
				n := 0
				for ; err == nil; n++ {
					_, err = r.Read()
				}
				if !errors.Is(err, io.EOF) || n != rows+1 {
					b.Fatal(n, err)
				}
				r.Close()
			}
			b.ReportMetric(rows*float64(b.N)/b.Elapsed().Seconds(), "rows/s")
		})
	}
}
