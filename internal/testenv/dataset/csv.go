package dataset

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// The two files of a set, and the columns that they begin with.
const (
	rowsSuffix      = ".csv.gz"
	rowsHeader      = "timestamp,node,value"
	summariesSuffix = ".expected.csv"
	summariesHeader = "scope,node,from,to_exclusive,n,min,max,median_lower,median_upper"
)

// File returns the path of a compressed CSV file with the rows of s, in the
// columns timestamp, node and value. It exists until the test ends.
func (s *Set) File(t testing.TB) string {
	t.Helper()
	if s.path != "" {
		return s.path
	}
	text := []byte(rowsHeader + "\n")
	for _, r := range s.Rows {
		text = fmt.Appendf(text, "%d,%s,%s\n", r.Unix, r.Node, strconv.FormatFloat(r.Value, 'f', -1, 64))
	}
	var compressed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed) // the level is valid
	_, err := w.Write(text)
	path := filepath.Join(t.TempDir(), s.Name+rowsSuffix)
	if err := errors.Join(err, w.Close(), os.WriteFile(path, compressed.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	return path
}

func readSet(dir, name string) (*Set, error) {
	s := &Set{Name: name, path: filepath.Join(dir, name+rowsSuffix)}
	err := readCSV(s.path, rowsHeader, func(r *record) {
		s.Rows = append(s.Rows, Row{Unix: r.int(0), Node: r.fields[1], Value: r.float(2)})
	})
	if err != nil {
		return nil, fmt.Errorf("read rows of %s: %w", name, err)
	}
	if !slices.IsSortedFunc(s.Rows, compareTimes) {
		return nil, fmt.Errorf("%s is not ordered by time", s.path)
	}
	err = readCSV(filepath.Join(dir, name+summariesSuffix), summariesHeader, func(r *record) {
		s.Summaries = append(s.Summaries, Summary{
			Scope: r.fields[0], Node: r.fields[1], From: r.int(2), To: r.int(3),
			Count: uint64(r.int(4)), Min: r.float(5), Max: r.float(6), Lower: r.float(7), Upper: r.float(8),
		})
	})
	if err != nil {
		return nil, fmt.Errorf("read summaries of %s: %w", name, err)
	}
	if len(s.Summaries) == 0 {
		return nil, fmt.Errorf("%s has no summaries", name)
	}
	return s, nil
}

func compareTimes(a, b Row) int { return cmp.Compare(a.Unix, b.Unix) }

// readCSV checks the header of a plain or compressed file and calls visit for
// each record after it.
func readCSV(path, header string, visit func(*record)) error {
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var in io.Reader = bytes.NewReader(content)
	if strings.HasSuffix(path, ".gz") {
		if in, err = gzip.NewReader(in); err != nil {
			return err
		}
	}
	lines := csv.NewReader(in)
	lines.ReuseRecord = true
	var r record
	if r.fields, r.err = lines.Read(); r.err != nil || !strings.HasPrefix(strings.Join(r.fields, ","), header) {
		return errors.Join(fmt.Errorf("header does not begin with %q", header), r.err)
	}
	for r.err == nil {
		if r.fields, r.err = lines.Read(); r.err == nil {
			visit(&r)
		}
	}
	if errors.Is(r.err, io.EOF) {
		return nil
	}
	return r.err
}

// record parses the fields of one line and keeps the first error.
type record struct {
	fields []string
	err    error
}

func (r *record) int(column int) int64 {
	v, err := strconv.ParseInt(r.fields[column], 10, 64)
	r.err = cmp.Or(r.err, err)
	return v
}

func (r *record) float(column int) float64 {
	v, err := strconv.ParseFloat(r.fields[column], 64)
	r.err = cmp.Or(r.err, err)
	return v
}
