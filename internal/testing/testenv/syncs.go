package testenv

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// ErrSync is the error of a sync that a test has failed on purpose.
var ErrSync = errors.New("injected sync failure")

// CheckSyncs checks that an operation makes exactly the wanted syncs, in that order. It then repeats
// the operation to fail each sync in turn. The operation must return ErrSync, and must not rename a
// file whose sync has failed. For each run, prepare fills a new directory and returns the operation.
//
// The lines of want name paths relative to that directory, and show the order of syncs and renames:
//
//	a.N.partial             a file was synced while it had this name; N stands for a random number
//	sub/ [a b]              a directory was synced while it had these entries
//	a changed after sync    at the end, a file differs from its content at its last observed sync
func CheckSyncs(t *testing.T, prepare func(dir string) (operation func() error), want ...string) {
	t.Helper()
	run := func(failAt int) ([]string, error) {
		r := &syncRecorder{t: t, dir: MemoryDir(t), failAt: failAt, filesByPath: make(map[string]syncedFile)}
		return r.record(prepare(r.dir))
	}

	got, err := run(0)
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("the operation = %v, with the syncs\n\t%s\nwant nil, with\n\t%s", err, strings.Join(got, "\n\t"), strings.Join(want, "\n\t"))
	}

	for i, line := range want {
		if strings.HasSuffix(line, changedSuffix) {
			break
		}
		if _, err := run(i + 1); !errors.Is(err, ErrSync) {
			t.Errorf("the operation = %v after a failure of sync %d (%s), want %v", err, i+1, line, ErrSync)
		}
	}
}

const changedSuffix = " changed after sync"

var partialNumber = regexp.MustCompile(`\.\d+\.partial`)

// syncRecorder observes one run of an operation.
type syncRecorder struct {
	t      *testing.T
	dir    string
	failAt int // number of the sync that fails, from 1; 0 for none

	mu          sync.Mutex // guards the fields below
	lines       []string
	filesByPath map[string]syncedFile
}

// syncedFile stays open, so that it can be read after a rename.
type syncedFile struct {
	*os.File
	checksum uint32
}

func (r *syncRecorder) record(operation func() error) ([]string, error) {
	stop := fileops.ObserveSyncs(r.dir, r.observe)
	err := operation()
	stop()

	r.mu.Lock()
	defer r.mu.Unlock()

	var changed []string
	for path, f := range r.filesByPath {
		if r.failAt == 0 && r.checksum(f.File) != f.checksum {
			changed = append(changed, r.relative(path)+changedSuffix)
		}
		if r.failAt > 0 {
			r.checkNotRenamed(f.File)
		}
		_ = f.Close() // the file was only read
	}
	slices.Sort(changed)
	return append(r.lines, changed...), err
}

func (r *syncRecorder) observe(path string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	entries, err := os.ReadDir(path)
	isDir := err == nil
	line := r.relative(path)
	if isDir {
		var names []string
		for _, e := range entries {
			names = append(names, e.Name())
		}
		line = fmt.Sprintf("%s/ %v", line, names)
	}
	r.lines = append(r.lines, line)

	fails := len(r.lines) == r.failAt
	if !isDir && (fails || r.failAt == 0) {
		r.keepFile(path)
	}
	if fails {
		return ErrSync
	}
	return nil
}

func (r *syncRecorder) keepFile(path string) {
	f, err := os.Open(path)
	if err != nil {
		r.t.Errorf("%s was renamed or removed before its sync: %v", r.relative(path), err)
		return
	}

	if earlier, ok := r.filesByPath[path]; ok {
		_ = earlier.Close() // the file was only read
	}
	r.filesByPath[path] = syncedFile{File: f, checksum: r.checksum(f)}
}

func (r *syncRecorder) checkNotRenamed(f *os.File) {
	failed, err := f.Stat()
	if err != nil {
		r.t.Error(err)
		return
	}

	err = filepath.Walk(r.dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && path != f.Name() && os.SameFile(info, failed) {
			r.t.Errorf("%s was renamed to %s although its sync failed", r.relative(f.Name()), r.relative(path))
		}
		return err
	})
	if err != nil {
		r.t.Error(err)
	}
}

func (r *syncRecorder) checksum(f *os.File) uint32 {
	sum := crc32.NewIEEE()
	if _, err := io.Copy(sum, io.NewSectionReader(f, 0, math.MaxInt64)); err != nil {
		r.t.Error(err)
	}
	return sum.Sum32()
}

func (r *syncRecorder) relative(path string) string {
	name, _ := filepath.Rel(r.dir, path) // an observed path is within r.dir
	return partialNumber.ReplaceAllString(filepath.ToSlash(name), ".N.partial")
}
