package raftlog

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

// journal holds the last entries of the log until they are in raft.db. An append is
// one write and one fdatasync of pages that are there already, where a transaction of
// bbolt takes two and writes pages of its tree besides.
//
// A frame is what one append took. It begins on a page of its own, so that no page
// of an entry that was acknowledged is ever written again. The file is cleared by a
// new life in its first page: frames of another one hold nothing.
//
//	page 0                              page 1, and each at which a frame begins
//	+------------+--------+---------+   +--------+--------+--------+---------+-----------+---------+
//	| "dmtjrnl2" | life   | CRC-32C |   | life   | number | length | CRC-32C | committed | entries |
//	|            | u64 BE | u32 BE  |   | u64 BE | u32 BE | u32 BE | u32 BE  | uvarint   |         |
//	+------------+--------+---------+   +--------+--------+--------+---------+-----------+---------+
//
// Frames are numbered from 0. The length is that of what follows the checksum. A
// checksum covers all that is before it, that of a frame what follows too. Committed is
// the index up to which the log was known to be committed by then; in a file that begins
// with "dmtjrnl1" it is missing. An entry is
//
//	+---------+---------+------+-----------------+----------------+----------------+
//	| index   | term    | type | appended at     | extensions     | data           |
//	| uvarint | uvarint | u8   | zigzag, Unix ns | uvarint, bytes | uvarint, bytes |
//	+---------+---------+------+-----------------+----------------+----------------+
type journal struct {
	file   *os.File
	life   uint64
	frames uint32
	end    int64 // where the next frame begins
	buf    []byte
}

const (
	journalMagic  = "dmtjrnl2"
	journalMagic1 = "dmtjrnl1"

	// journalSize is the size of the file. A larger one is moved less often, and what
	// it holds is in memory.
	journalSize = 4 << 20

	journalPage  = 4 << 10
	journalHead  = len(journalMagic) + 8 + crc32.Size
	frameHead    = 8 + 4 + 4 + crc32.Size
	entryFraming = 5*binary.MaxVarintLen64 + 1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var journalFiles = [2]string{"raft.journal-0", "raft.journal-1"}

// ErrDamagedJournal says that a journal is not what was written.
var ErrDamagedJournal = errors.New("damaged journal")

// openJournal makes an empty journal, of what is there or anew.
func openJournal(path string, o Options) (*journal, error) {
	file, err := o.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	j := &journal{file: file}
	if size := fileops.Size(path); size < journalSize {
		// Written, not only allocated: else an fdatasync waits for the file system too.
		if _, err = file.WriteAt(make([]byte, journalSize-size), size); err == nil {
			err = file.Sync()
		}
	}
	if err = errors.Join(err, j.clear(journalMagic)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return j, nil
}

// clear forgets all frames, and begins anew in a version.
func (j *journal) clear(magic string) error {
	life := rand.Uint64()
	b := binary.BigEndian.AppendUint64([]byte(magic), life)
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	if _, err := j.file.WriteAt(b, 0); err != nil {
		return err
	}
	if err := fileops.Datasync(j.file); err != nil {
		return err
	}
	j.life, j.frames, j.end = life, 0, journalPage
	return nil
}

// framed is at most what entries take in the journal.
func framed(entries []*raft.Log) (n int64) {
	n = int64(frameHead + binary.MaxVarintLen64 + journalPage)
	for _, e := range entries {
		n += int64(entryFraming + len(e.Extensions) + len(e.Data))
	}
	return n
}

// takes says whether there is room for entries of that size, framed.
func (j *journal) takes(size int64) bool { return j.end+size <= journalSize }

// append returns once entries are on the disk, with the index up to which the log is
// committed.
func (j *journal) append(entries []*raft.Log, committed uint64) error {
	b := binary.BigEndian.AppendUint64(j.buf[:0], j.life)
	b = binary.BigEndian.AppendUint32(b, j.frames)
	b = append(b, make([]byte, frameHead-len(b))...)
	b = binary.AppendUvarint(b, committed)
	for _, e := range entries {
		b = appendLogEntry(b, e)
	}
	binary.BigEndian.PutUint32(b[12:], uint32(len(b)-frameHead))
	binary.BigEndian.PutUint32(b[16:], frameSum(b))
	b = append(b, make([]byte, -len(b)&(journalPage-1))...)
	j.buf = b
	if _, err := j.file.WriteAt(b, j.end); err != nil {
		return err
	}
	if err := fileops.Datasync(j.file); err != nil {
		return err
	}
	j.frames++
	j.end += int64(len(b))
	return nil
}

func frameSum(frame []byte) uint32 {
	return crc32.Update(crc32.Checksum(frame[:16], castagnoli), castagnoli, frame[frameHead:])
}

func appendLogEntry(b []byte, e *raft.Log) []byte {
	b = binary.AppendUvarint(b, e.Index)
	b = binary.AppendUvarint(b, e.Term)
	b = append(b, byte(e.Type))
	at := int64(0)
	if !e.AppendedAt.IsZero() {
		at = e.AppendedAt.UnixNano()
	}
	b = binary.AppendVarint(b, at)
	b = append(binary.AppendUvarint(b, uint64(len(e.Extensions))), e.Extensions...)
	return append(binary.AppendUvarint(b, uint64(len(e.Data))), e.Data...)
}

// ReadJournals returns the entries that the journals of a directory hold, in order,
// and up to which index the log was known to be committed. With an error, ErrDamagedJournal,
// they are those that can be read.
func ReadJournals(dir string) (held []*raft.Log, committed uint64, err error) {
	for _, name := range journalFiles {
		b, rerr := os.ReadFile(filepath.Join(dir, name))
		if rerr != nil && !errors.Is(rerr, fs.ErrNotExist) {
			return nil, 0, rerr
		}
		var some journalContent
		if rerr == nil {
			some, rerr = readJournal(b)
		}
		if rerr == nil && len(b) != journalSize {
			rerr = fmt.Errorf("%d bytes of %d", len(b), journalSize)
		}
		if rerr != nil {
			err = errors.Join(err, fmt.Errorf("%w %s: %w", ErrDamagedJournal, name, rerr))
		}
		held, committed = append(held, some.entries...), max(committed, some.committed)
	}
	slices.SortFunc(held, func(a, b *raft.Log) int { return cmp.Compare(a.Index, b.Index) })
	for i := 1; i < len(held); i++ {
		if before := held[i-1].Index; held[i].Index != before+1 {
			return held[:i], committed, errors.Join(err, fmt.Errorf("%w: entry %d follows entry %d", ErrDamagedJournal, held[i].Index, before))
		}
	}
	return held, committed, err
}

// journalContent is what a journal holds.
type journalContent struct {
	entries   []*raft.Log
	committed uint64 // the greatest of its frames
}

// readJournal returns the content of a journal, which aliases b, and the first thing
// that is wrong with it. A frame that is not whole is where a crash cut an append
// off, which nobody was told of; where others follow, it was whole once.
func readJournal(b []byte) (c journalContent, err error) {
	sum := journalHead - crc32.Size
	if len(b) < journalPage || binary.BigEndian.Uint32(b[sum:]) != crc32.Checksum(b[:sum], castagnoli) {
		return c, errors.New("its first page")
	}
	magic, life, number := string(b[:len(journalMagic)]), b[len(journalMagic):sum], uint32(0)
	if magic != journalMagic && magic != journalMagic1 {
		return c, fmt.Errorf("it begins with %q: a newer program wrote it", magic)
	}
	for b = b[journalPage:]; len(b) >= journalPage; number++ {
		frame := wholeFrame(b, life, number)
		if frame == nil {
			break
		}
		if err = c.readFrame(frame[frameHead:], magic == journalMagic); err != nil {
			return c, fmt.Errorf("frame %d: %w", number, err)
		}
		b = b[min(len(b), (len(frame)+journalPage-1)&^(journalPage-1)):]
	}
	for ; len(b) >= journalPage; b = b[journalPage:] {
		if later := binary.BigEndian.Uint32(b[8:]); bytes.Equal(b[:8], life) && later > number {
			return c, fmt.Errorf("frame %d, and frame %d follows", number, later)
		}
	}
	return c, nil
}

// wholeFrame is the frame at the beginning of b, nil if that is not the one looked for.
func wholeFrame(b, life []byte, number uint32) []byte {
	if !bytes.Equal(b[:8], life) || binary.BigEndian.Uint32(b[8:]) != number {
		return nil
	}
	length := binary.BigEndian.Uint32(b[12:])
	if uint64(length) > uint64(len(b)-frameHead) {
		return nil
	}
	frame := b[:frameHead+int(length)]
	if binary.BigEndian.Uint32(b[16:]) != frameSum(frame) {
		return nil
	}
	return frame
}

func (c *journalContent) readFrame(b []byte, committed bool) error {
	r := binread.Reader{Rest: b, AllowOverlong: true}
	if committed {
		c.committed = max(c.committed, r.Number("committed", 1<<63))
	}
	for len(r.Rest) > 0 {
		e := &raft.Log{Index: r.Number("index", 1<<63), Term: r.Number("term", 1<<63)}
		e.Type = raft.LogType(r.Byte("type"))
		if at := r.Varint("appended at"); at != 0 {
			e.AppendedAt = time.Unix(0, at).UTC()
		}
		e.Extensions = r.Bytes("extensions", journalSize)
		e.Data = r.Bytes("data", journalSize)
		c.entries = append(c.entries, e)
	}
	return r.Err
}
