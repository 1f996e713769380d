package raftlog

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"
)

func testJournal(t rapid.TB, dir string) *journal {
	t.Helper()
	j, err := openJournal(filepath.Join(dir, journalFiles[0]), Options{OpenFile: os.OpenFile})
	if err != nil {
		t.Fatal(err)
	}
	return j
}

// imageOf returns a prefix of the journal file that covers everything the tests write.
func imageOf(t rapid.TB, j *journal) []byte {
	t.Helper()
	b := make([]byte, 100*journalPageSize)
	if _, err := j.file.ReadAt(b, 0); err != nil {
		t.Fatal(err)
	}
	return b
}

func TestJournal_LayoutIsFrozen(t *testing.T) {
	t.Parallel()
	j := testJournal(t, t.TempDir())
	defer j.file.Close()
	j.salt = 0x0102030405060708
	if err := j.append([]*raft.Log{
		{Index: 300, Term: 2, Type: raft.LogCommand, Data: []byte("data"), AppendedAt: time.Unix(0, 5)},
		{Index: 301, Term: 2, Type: raft.LogNoop, Extensions: []byte("e")},
	}, 299); err != nil {
		t.Fatal(err)
	}
	want := "0102030405060708" + "00000000" + "00000015" + "5305359b" + "ab02" + // salt, number, length, checksum, committed
		"ac02" + "02" + "00" + "0a" + "00" + "04" + "64617461" +
		"ad02" + "02" + "01" + "00" + "01" + "65" + "00"
	got := imageOf(t, j)[journalPageSize:]
	if s := hex.EncodeToString(got[:len(want)/2]); s != want {
		t.Errorf("frame\n%s, want\n%s", s, want)
	}
}

// Journals of the first format version, which lacks the commit index, are still readable.
func TestJournal_ReadsTheFirstVersion(t *testing.T) {
	t.Parallel()
	const salt, frame = "0102030405060708", "0102030405060708" + "00000000" + "00000013" + "67f9d1aa" +
		"ac02" + "02" + "00" + "0a" + "00" + "04" + "64617461" + "ad02" + "02" + "01" + "00" + "01" + "65" + "00"
	image := make([]byte, 2*journalPageSize)
	head := append([]byte("dmtjrnl1"), unhex(t, salt)...)
	copy(image, binary.BigEndian.AppendUint32(head, crc32.Checksum(head, castagnoli)))
	copy(image[journalPageSize:], unhex(t, frame))
	c, err := readJournal(image)
	if err != nil || len(c.entries) != 2 || c.commitIndex != 0 || string(c.entries[0].Data) != "data" || c.entries[1].Index != 301 {
		t.Errorf("%+v, %v", c, err)
	}
	image[7] = '3'
	if _, err := readJournal(image); err == nil {
		t.Error("a journal of a later version is read")
	}
}

func unhex(t *testing.T, s string) []byte {
	t.Helper()
	b, err := hex.DecodeString(s)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// A power failure may persist any subset of the sectors of the last write. Earlier
// appends must survive, and the last one must be complete or absent.
func TestJournal_ATornAppend(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		j := testJournal(t, dir)
		defer j.file.Close()
		var pending []*raft.Log
		index := uint64(0)
		for range rapid.IntRange(1, 12).Draw(t, "appends") {
			if rapid.IntRange(0, 4).Draw(t, "clear") == 0 {
				if err := j.reset(journalMagic); err != nil {
					t.Fatal(err)
				}
				pending = nil
			}
			before := imageOf(t, j)
			var entries []*raft.Log
			for range rapid.IntRange(1, 3).Draw(t, "entries") {
				index++
				entries = append(entries, entryOf(index, rapid.SampledFrom([]int{0, 100, 3000, 4096, 9000}).Draw(t, "size")))
			}
			if err := j.append(entries, index); err != nil {
				t.Fatal(err)
			}
			after := imageOf(t, j)
			torn := bytes.Clone(before)
			for at := 0; at < len(after); at += 512 {
				if !bytes.Equal(after[at:at+512], before[at:at+512]) && rapid.Bool().Draw(t, "written") {
					copy(torn[at:at+512], after[at:])
				}
			}
			if got, err := readJournal(torn); err != nil || len(got.entries) != len(pending)+len(entries) {
				equalLogs(t, torn, pending)
			}
			pending = append(pending, entries...)
			equalLogs(t, after, pending)
		}
	})
}

func equalLogs(t rapid.TB, image []byte, want []*raft.Log) {
	t.Helper()
	c, err := readJournal(image)
	if err != nil {
		t.Fatal(err)
	}
	got := c.entries
	if len(got) != len(want) {
		t.Fatalf("%d entries, want %d", len(got), len(want))
	}
	for i, e := range got {
		if w := want[i]; e.Index != w.Index || e.Term != w.Term || e.Type != w.Type || !bytes.Equal(e.Data, w.Data) {
			t.Fatalf("entry %d is %d of term %d with %d bytes", w.Index, e.Index, e.Term, len(e.Data))
		}
	}
}

// Corruption is reported with its position, and earlier entries remain readable.
func TestJournal_DamageIsFound(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	j := testJournal(t, dir)
	defer j.file.Close()
	for i := range uint64(4) {
		if err := j.append([]*raft.Log{entryOf(i+1, 5000)}, i); err != nil {
			t.Fatal(err)
		}
	}
	image := imageOf(t, j)
	f := func(at, entries int, want string) {
		t.Helper()
		b := bytes.Clone(image)
		b[at] ^= 1
		if err := os.WriteFile(j.file.Name(), b, 0o600); err != nil {
			t.Fatal(err)
		}
		pending, _, err := ReadJournals(dir)
		if !errors.Is(err, ErrDamagedJournal) || !strings.Contains(err.Error(), want) || len(pending) != entries {
			t.Errorf("byte %d: %d entries, %v, want %d and %q", at, len(pending), err, entries, want)
		}
	}
	f(3, 0, "invalid header page")
	f(9, 0, "invalid header page")
	f(journalPageSize, 0, "frame 0 is corrupt, but the later frame 1 is valid")
	f(journalPageSize+4000, 0, "frame 0 is corrupt, but the later frame 1 is valid")
	f(journalPageSize*5+100, 2, "frame 2 is corrupt, but the later frame 3 is valid")
}

// FuzzJournalEntries decodes arbitrary frame bodies, bypassing the checksum.
func FuzzJournalEntries(f *testing.F) {
	f.Add(appendLogEntry(appendLogEntry([]byte{7}, entryOf(1, 3)), &raft.Log{Index: 2, Term: 9, Extensions: []byte("x"), AppendedAt: time.Unix(3, 4)}))
	f.Fuzz(func(t *testing.T, b []byte) {
		var once, twice journalContent
		if once.readFrame(b, true) != nil {
			return
		}
		again := binary.AppendUvarint(nil, once.commitIndex)
		for _, e := range once.entries {
			again = appendLogEntry(again, e)
		}
		if err := twice.readFrame(again, true); err != nil || !reflect.DeepEqual(once, twice) {
			t.Errorf("%v, then %v, %v", once, twice, err)
		}
	})
}
