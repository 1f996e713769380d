package raftlog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// writeJournals returns the directory of an empty log, with one entry in each journal.
func writeJournals(t *testing.T, indexes [2]uint64) string {
	t.Helper()
	dir := testenv.MemoryDir(t)
	if err := testLog(t, dir).Close(); err != nil {
		t.Fatal(err)
	}

	for i, name := range journalFiles {
		j, err := openJournal(filepath.Join(dir, name), Options{OpenFile: os.OpenFile})
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(j.append([]*raft.Log{{Index: indexes[i], Term: 1}}, 0), j.file.Close()); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestReadJournals_StopsAtAGap(t *testing.T) {
	f := func(indexes [2]uint64, wantEntries int, wantErr error) {
		t.Helper()
		entries, _, err := ReadJournals(writeJournals(t, indexes))
		if len(entries) != wantEntries || !errors.Is(err, wantErr) {
			t.Errorf("ReadJournals of %v = %d entries, %v; want %d, %v", indexes, len(entries), err, wantEntries, wantErr)
		}
	}

	f([2]uint64{2, 1}, 2, nil)
	f([2]uint64{1, 3}, 1, ErrDamagedJournal)
	f([2]uint64{1, 1}, 1, ErrDamagedJournal)
}

// A recovery drops the entries of a damaged journal. Those of an unreadable one may be intact.
func TestReadJournals_FailedReadIsNotDamage(t *testing.T) {
	dir := writeJournals(t, [2]uint64{1, 2})
	path := filepath.Join(dir, journalFiles[1])
	if err := errors.Join(os.Remove(path), os.Mkdir(path, 0o700)); err != nil {
		t.Fatal(err)
	}

	if _, _, err := ReadJournals(dir); err == nil || errors.Is(err, ErrDamagedJournal) {
		t.Errorf("ReadJournals = %v, want an error other than %v", err, ErrDamagedJournal)
	}
	if err := View(dir, func(Reader, error) error { return nil }); err == nil {
		t.Error("View = nil, want an error")
	}
}

func TestReadJournal_ChecksTheMagicAndTheFrameLength(t *testing.T) {
	f := func(desc string, change func(image []byte), wantEntries int, wantErr bool) {
		t.Helper()
		image, err := os.ReadFile(filepath.Join(writeJournals(t, [2]uint64{1, 2}), journalFiles[0]))
		if err != nil {
			t.Fatal(err)
		}
		change(image)

		got, err := readJournal(image)
		if len(got.entries) != wantEntries || (err != nil) != wantErr {
			t.Errorf("readJournal of %s = %d entries, %v; want %d, and an error: %v", desc, len(got.entries), err, wantEntries, wantErr)
		}
	}
	laterFormat := func(image []byte) {
		const checksumAt = journalHeaderSize - crc32.Size
		copy(image, "dmtjrnl9")
		binary.BigEndian.PutUint32(image[checksumAt:], crc32.Checksum(image[:checksumAt], castagnoli))
		clear(image[journalPageSize:]) // its frames may look like none
	}
	tornLength := func(image []byte) {
		binary.BigEndian.PutUint32(image[journalPageSize+12:], math.MaxInt32)
	}

	f("an intact file", func([]byte) {}, 1, false)
	f("a later format", laterFormat, 0, true)
	f("a frame that ends after the file", tornLength, 0, false)
}
