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

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// journal is a write-ahead file for the newest entries. An append costs one write and
// one fdatasync, to preallocated pages.
//
// Each append writes one frame. A frame starts on a page boundary, so a page with an
// acknowledged entry is never rewritten. The file is reset by writing a new random
// salt to its first page, which invalidates all frames with the old salt.
//
//	page 0                              page 1, and each at which a frame begins
//	+------------+--------+---------+   +--------+--------+--------+---------+-----------+---------+
//	| "dmtjrnl2" | salt   | CRC-32C |   | salt   | number | length | CRC-32C | committed | entries |
//	|            | u64 BE | u32 BE  |   | u64 BE | u32 BE | u32 BE | u32 BE  | uvarint   |         |
//	+------------+--------+---------+   +--------+--------+--------+---------+-----------+---------+
//
// Frames are numbered from 0. The length counts the bytes after the checksum. A
// checksum covers all other fields of its header or frame. Committed is the commit
// index known at the time of the append; files that begin with "dmtjrnl1" lack it. An
// entry is
//
//	+---------+---------+------+-----------------+----------------+----------------+
//	| index   | term    | type | appended at     | extensions     | data           |
//	| uvarint | uvarint | u8   | zigzag, Unix ns | uvarint, bytes | uvarint, bytes |
//	+---------+---------+------+-----------------+----------------+----------------+
type journal struct {
	file            *os.File
	salt            uint64
	frameCount      uint32
	nextFrameOffset int64
	buf             []byte
}

const (
	journalMagic  = "dmtjrnl2"
	journalMagic1 = "dmtjrnl1"

	// journalSize is the fixed size of a journal file. A larger journal is moved to raft.db less
	// often, but needs more memory, because all its entries are cached.
	journalSize = 4 << 20

	journalPageSize      = 4 << 10
	journalHeaderSize    = len(journalMagic) + 8 + crc32.Size
	frameHeaderSize      = 8 + 4 + 4 + crc32.Size
	maxEntryFramingBytes = 5*binary.MaxVarintLen64 + 1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var journalFiles = [2]string{"raft.journal-0", "raft.journal-1"}

// ErrDamagedJournal reports a journal that is corrupt, truncated or missing.
var ErrDamagedJournal = errors.New("damaged journal")

// openJournal opens or creates a journal and discards its content.
func openJournal(path string, o Options) (*journal, error) {
	file, err := o.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	j := &journal{file: file}
	if size := fileops.Size(path); size < journalSize {
		// Write the blocks instead of only allocating them. Otherwise each fdatasync
		// would also wait for file system metadata.
		if _, err = file.WriteAt(make([]byte, journalSize-size), size); err == nil {
			err = fileops.Sync(file)
		}
	}
	if err = errors.Join(err, j.reset(journalMagic)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return j, nil
}

// reset discards the journal's content by writing a new header. magic selects the format version.
func (j *journal) reset(magic string) error {
	salt := rand.Uint64()
	b := binary.BigEndian.AppendUint64([]byte(magic), salt)
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	if _, err := j.file.WriteAt(b, 0); err != nil {
		return err
	}
	if err := fileops.Datasync(j.file); err != nil {
		return err
	}
	j.salt, j.frameCount, j.nextFrameOffset = salt, 0, journalPageSize
	return nil
}

// wipe discards the journal's content, and overwrites it with zeros.
func (j *journal) wipe() error {
	// After a crash, a zeroed frame before a valid one would count as damage. The new salt leaves no valid frame.
	if err := j.reset(journalMagic); err != nil {
		return err
	}
	if _, err := j.file.WriteAt(make([]byte, journalSize-journalPageSize), journalPageSize); err != nil {
		return err
	}
	return fileops.Datasync(j.file)
}

// maxFrameSize returns an upper bound on the journal space that an append of entries takes,
// including the padding to a whole page.
func maxFrameSize(entries []*raft.Log) (n int64) {
	n = int64(frameHeaderSize + binary.MaxVarintLen64 + journalPageSize)
	for _, e := range entries {
		n += int64(maxEntryFramingBytes + len(e.Extensions) + len(e.Data))
	}
	return n
}

// hasCapacity reports whether the journal has size bytes left for another append.
func (j *journal) hasCapacity(size int64) bool { return j.nextFrameOffset+size <= journalSize }

// append durably writes entries and the commit index to the journal, as one checksummed frame.
func (j *journal) append(entries []*raft.Log, committed uint64) error {
	b := binary.BigEndian.AppendUint64(j.buf[:0], j.salt)
	b = binary.BigEndian.AppendUint32(b, j.frameCount)
	b = append(b, make([]byte, frameHeaderSize-len(b))...)
	b = binary.AppendUvarint(b, committed)
	for _, e := range entries {
		b = appendLogEntry(b, e)
	}
	binary.BigEndian.PutUint32(b[12:], uint32(len(b)-frameHeaderSize))
	binary.BigEndian.PutUint32(b[16:], frameChecksum(b))
	b = append(b, make([]byte, -len(b)&(journalPageSize-1))...)
	j.buf = b
	if _, err := j.file.WriteAt(b, j.nextFrameOffset); err != nil {
		return err
	}
	if err := fileops.Datasync(j.file); err != nil {
		return err
	}
	j.frameCount++
	j.nextFrameOffset += int64(len(b))
	return nil
}

func frameChecksum(frame []byte) uint32 {
	return crc32.Update(crc32.Checksum(frame[:16], castagnoli), castagnoli, frame[frameHeaderSize:])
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

// ReadJournals returns the entries in the journals of dir, in order, and the highest
// commit index recorded there. It does not need raft.db. Along with ErrDamagedJournal
// it returns the entries that are still readable.
func ReadJournals(dir string) (pending []*raft.Log, committed uint64, err error) {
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
			rerr = fmt.Errorf("file has %d bytes, want %d", len(b), journalSize)
		}
		if rerr != nil {
			err = errors.Join(err, fmt.Errorf("%w %s: %w", ErrDamagedJournal, name, rerr))
		}
		pending, committed = append(pending, some.entries...), max(committed, some.commitIndex)
	}
	slices.SortFunc(pending, func(a, b *raft.Log) int { return cmp.Compare(a.Index, b.Index) })
	for i := 1; i < len(pending); i++ {
		if before := pending[i-1].Index; pending[i].Index != before+1 {
			return pending[:i], committed, errors.Join(err, fmt.Errorf("%w: entry %d follows entry %d", ErrDamagedJournal, pending[i].Index, before))
		}
	}
	return pending, committed, err
}

// journalContent is a decoded journal.
type journalContent struct {
	entries     []*raft.Log
	commitIndex uint64 // highest commit index that any append recorded
}

// readJournal decodes the journal file b up to the first corruption. The result aliases b.
//
// Each append is stored as one checksummed record, a frame. If the last frame is invalid, a crash
// interrupted an append that was never acknowledged, which is not an error. If an earlier frame is
// invalid, the file is corrupt.
func readJournal(b []byte) (c journalContent, err error) {
	sum := journalHeaderSize - crc32.Size
	if len(b) < journalPageSize || binary.BigEndian.Uint32(b[sum:]) != crc32.Checksum(b[:sum], castagnoli) {
		return c, errors.New("invalid header page")
	}
	magic, salt, number := string(b[:len(journalMagic)]), b[len(journalMagic):sum], uint32(0)
	if magic != journalMagic && magic != journalMagic1 {
		return c, fmt.Errorf("unknown magic %q: a newer program wrote it", magic)
	}
	for b = b[journalPageSize:]; len(b) >= journalPageSize; number++ {
		frame := validFrame(b, salt, number)
		if frame == nil {
			break
		}
		if err = c.readFrame(frame[frameHeaderSize:], magic == journalMagic); err != nil {
			return c, fmt.Errorf("frame %d: %w", number, err)
		}
		b = b[min(len(b), (len(frame)+journalPageSize-1)&^(journalPageSize-1)):]
	}
	for ; len(b) >= journalPageSize; b = b[journalPageSize:] {
		if later := binary.BigEndian.Uint32(b[8:]); bytes.Equal(b[:8], salt) && later > number {
			return c, fmt.Errorf("journal frame %d is corrupt, but the later frame %d is valid", number, later)
		}
	}
	return c, nil
}

// validFrame returns the frame (the bytes of one append) at the start of b, or nil if its salt,
// number, length or checksum is wrong.
func validFrame(b, salt []byte, number uint32) []byte {
	if !bytes.Equal(b[:8], salt) || binary.BigEndian.Uint32(b[8:]) != number {
		return nil
	}
	length := binary.BigEndian.Uint32(b[12:])
	if uint64(length) > uint64(len(b)-frameHeaderSize) {
		return nil
	}
	frame := b[:frameHeaderSize+int(length)]
	if binary.BigEndian.Uint32(b[16:]) != frameChecksum(frame) {
		return nil
	}
	return frame
}

func (c *journalContent) readFrame(b []byte, hasCommitIndex bool) error {
	r := binread.Reader{Rest: b, AllowOverlong: true}
	if hasCommitIndex {
		c.commitIndex = max(c.commitIndex, r.Number("committed", 1<<63))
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
