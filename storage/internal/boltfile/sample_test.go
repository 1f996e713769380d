package boltfile

import (
	"encoding/binary"
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const (
	sampledPageSize = 1024
	sampledKeys     = 60_000
)

func sampledKey(i int) []byte { return binary.BigEndian.AppendUint32(make([]byte, 28), uint32(i)) }

// openSampled returns a transaction with a deep table that has overflow pages, and with an inline table.
func openSampled(t *testing.T) (*bbolt.Tx, *os.File) {
	path := filepath.Join(t.TempDir(), "any.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: sampledPageSize, NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		large, err1 := tx.CreateBucket([]byte("large"))
		inline, err2 := tx.CreateBucket([]byte("inline"))
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		for i := range sampledKeys {
			if err := large.Put(sampledKey(i), make([]byte, 100+i%10/9*1000)); err != nil {
				return err
			}
		}
		return inline.Put([]byte("key"), []byte("value"))
	})
	if err != nil {
		t.Fatal(err)
	}

	tx, err1 := db.Begin(false)
	file, err2 := os.Open(path)
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(tx.Rollback(), db.Close(), file.Close()); err != nil {
			t.Error(err)
		}
	})
	return tx, file
}

// sampleBytes estimates the size of a range of keys, and counts the pages that it reads.
func sampleBytes(tx *bbolt.Tx, file io.ReaderAt, table string, from, to []byte, limit int) (total float64, reads int, _ error) {
	s, err := NewSampler(tx, file, func() error {
		reads++
		return nil
	})
	if err != nil {
		return 0, 0, err
	}
	sample, err := s.Choose(table, from, to, limit)
	if err != nil {
		return 0, 0, err
	}

	err = s.Read(sample, func(elements []Element) error {
		for _, e := range elements {
			total += e.Bytes
		}
		return nil
	})
	return total, reads, err
}

func TestSampler_EstimatesRangesWithBoundedReads(t *testing.T) {
	testenv.Long(t)
	tx, file := openSampled(t)
	stats := tx.Bucket([]byte("large")).Stats()
	all := float64(stats.LeafAlloc)
	if stats.BranchPageN < 4*maxSampledBranches {
		t.Fatalf("the table has only %d branch pages", stats.BranchPageN)
	}

	f := func(table string, from, to []byte, limit int, want, tolerance float64, maxReads int) {
		t.Helper()
		got, reads, err := sampleBytes(tx, file, table, from, to, limit)
		if err != nil || math.Abs(got-want) > tolerance*want || reads > maxReads {
			t.Errorf("sample of %s [%x, %x) = %.0f bytes in %d reads, %v, want %.0f in at most %d", table, from, to, got, reads, err, want, maxReads)
		}
	}
	f("large", nil, nil, 200, all, 0.08, 200+3*maxSampledBranches)
	f("large", nil, sampledKey(sampledKeys/2), 200, all/2, 0.08, 200+3*maxSampledBranches)
	f("large", sampledKey(1001), sampledKey(1101), 200, all*100/sampledKeys, 0.01, 70)
	f("large", sampledKey(sampledKeys), nil, 200, 0, 0, 20)
	f("inline", nil, nil, 200, elementSize+8, 0, 0)
	f("missing", nil, nil, 200, 0, 0, 0)
}

// damagedReader changes the pages of a file as they are read.
type damagedReader struct {
	io.ReaderAt
	damage func(page []byte)
}

func (r damagedReader) ReadAt(p []byte, offset int64) (int, error) {
	n, err := r.ReaderAt.ReadAt(p, offset)
	if nativeEndian.Uint64(p) == uint64(offset/sampledPageSize) {
		r.damage(p)
	}
	return n, err
}

func TestSampler_RejectsDamagedPages(t *testing.T) {
	tx, file := openSampled(t)
	f := func(name string, flags uint16, damage func(page []byte)) {
		t.Helper()
		reader := damagedReader{file, func(p []byte) {
			if nativeEndian.Uint16(p[8:]) == flags {
				damage(p)
			}
		}}
		if _, _, err := sampleBytes(tx, reader, "large", nil, nil, 10); !errors.Is(err, fileops.ErrPages) {
			t.Errorf("sample with %s = %v, want ErrPages", name, err)
		}
	}
	f("a wrong kind of page", flagBranch, func(p []byte) { nativeEndian.PutUint16(p[8:], flagFreelist) })
	f("an element beyond its page", flagLeaf, func(p []byte) { nativeEndian.PutUint32(p[pageHeaderSize+12:], 1<<30) })
	f("a cycle", flagBranch, func(p []byte) {
		nativeEndian.PutUint16(p[10:], 1)
		copy(p[pageHeaderSize+8:], p[:8])
	})
}
