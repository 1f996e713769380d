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

// File name suffixes of a data set's two CSV files, and the columns that each file begins with.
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
	w, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed) // cannot fail for a valid compression level
	_, err := w.Write(text)
	path := filepath.Join(t.TempDir(), s.Name+rowsSuffix)
	if err := errors.Join(err, w.Close(), os.WriteFile(path, compressed.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	return path
}

func readSet(dir, name string) (*Set, error) {
	s := &Set{Name: name, path: filepath.Join(dir, name+rowsSuffix)}
	err := readCSV(s.path, rowsHeader, func(r *csvRecord) {
		s.Rows = append(s.Rows, Row{Unix: r.parseInt(0), Node: r.fields[1], Value: r.parseFloat(2)})
	})
	if err != nil {
		return nil, fmt.Errorf("read rows of %s: %w", name, err)
	}
	if !slices.IsSortedFunc(s.Rows, compareTimes) {
		return nil, fmt.Errorf("%s is not ordered by time", s.path)
	}
	err = readCSV(filepath.Join(dir, name+summariesSuffix), summariesHeader, func(r *csvRecord) {
		s.Summaries = append(s.Summaries, Summary{
			Scope: r.fields[0], Node: r.fields[1], From: r.parseInt(2), To: r.parseInt(3),
			Count: uint64(r.parseInt(4)), Min: r.parseFloat(5), Max: r.parseFloat(6), Lower: r.parseFloat(7), Upper: r.parseFloat(8),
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
func readCSV(path, header string, visit func(*csvRecord)) error {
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
	var r csvRecord
	if r.fields, r.err = lines.Read(); r.err != nil || !strings.HasPrefix(strings.Join(r.fields, ","), header) {
		return errors.Join(fmt.Errorf("CSV header does not begin with %q", header), r.err)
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

// csvRecord parses the fields of one CSV line, and keeps the first error.
type csvRecord struct {
	fields []string
	err    error
}

func (r *csvRecord) parseInt(column int) int64 {
	v, err := strconv.ParseInt(r.fields[column], 10, 64)
	r.err = cmp.Or(r.err, err)
	return v
}

func (r *csvRecord) parseFloat(column int) float64 {
	v, err := strconv.ParseFloat(r.fields[column], 64)
	r.err = cmp.Or(r.err, err)
	return v
}
