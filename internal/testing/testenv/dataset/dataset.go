// Package dataset supplies accuracy tests with five sets of measurements and
// their exact medians.
//
// The real measurements are too large for the repository. A set is read from
// NAME.csv.gz and NAME.expected.csv in ../shared/data, beside the repository.
// If it is not there, it is generated from a fixed seed, with a similar size,
// time span, number of nodes and distribution.
//
// The package imports nothing from this module, so the expected values do not
// depend on the code under test.
package dataset

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// AllNodes is the Node of a Summary that covers every node.
const AllNodes = "*"

// Row is one measurement.
type Row struct {
	Unix  int64 // Unix time in seconds
	Node  string
	Value float64
}

// Summary holds the exact statistics of the rows with From <= Unix < To.
type Summary struct {
	// Scope is the kind of summary. The kinds "global" and "node" cover all times in the data set.
	// The other kinds, such as "hour" and "day", cover a whole number of hours.
	Scope    string
	Node     string
	From, To int64

	Count        uint64
	Min, Max     float64
	Lower, Upper float64 // the two middle values, equal if Count is odd
}

// Set is one data set. Tests share it and must not modify it.
type Set struct {
	Name      string
	Rows      []Row // ordered by time
	Summaries []Summary

	path string // path of the CSV file with the rows; empty for a generated set
}

// maxQuickRows is the size of the largest set in a quick test run. Two sets exceed it, and have
// 95 % of all rows.
const maxQuickRows = 50_000

// Each runs f on every set, in parallel subtests. It skips the large sets unless [testenv.Full] is
// true. The sets are loaded once per process.
func Each(t *testing.T, f func(*testing.T, *Set)) {
	t.Helper()
	sets, err := loadOnce()
	if err != nil {
		t.Fatalf("load data sets: %v", err)
	}
	for _, s := range sets {
		t.Run(s.Name, func(t *testing.T) {
			if len(s.Rows) > maxQuickRows && !testenv.Full() {
				t.Skip("needs DMT_TEST_FULL=1")
			}
			t.Parallel()
			if s.path == "" {
				t.Logf("%d generated rows", len(s.Rows))
			} else {
				t.Logf("%d rows from %s", len(s.Rows), s.path)
			}
			f(t, s)
		})
	}
}

// Real returns the real measurements of the named set, and skips the benchmark without them.
func Real(b *testing.B, name string) *Set {
	b.Helper()
	sets, err := loadOnce()
	if err != nil {
		b.Fatalf("load data sets: %v", err)
	}

	for _, s := range sets {
		if s.Name == name && s.path != "" {
			return s
		}
	}
	b.Skipf("needs the data set %s", name)
	return nil
}

var loadOnce = sync.OnceValues(func() ([]*Set, error) {
	root, err := moduleRoot()
	if err != nil {
		return nil, err
	}
	return loadSets(filepath.Join(root, "..", "shared", "data"))
})

// loadSets reads the data sets from dir, and generates each set that has no file there.
func loadSets(dir string) ([]*Set, error) {
	var sets []*Set
	for _, m := range setModels {
		if _, err := os.Stat(filepath.Join(dir, m.name+rowsSuffix)); errors.Is(err, fs.ErrNotExist) {
			sets = append(sets, m.generate())
			continue
		}
		s, err := readSet(dir, m.name)
		if err != nil {
			return nil, err
		}
		sets = append(sets, s)
	}
	return sets, nil
}

// moduleRoot returns the nearest directory with a go.mod, at or above the
// working directory.
func moduleRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("no go.mod above the working directory: run the test in its package directory")
}
