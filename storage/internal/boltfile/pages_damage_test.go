package boltfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const imageRecordCount = 100

// fileImage is a copy of a file for a test to damage. The file has one table, which is a branch
// page above several leaves. Its values begin with "new", and those in free pages with "old".
type fileImage struct {
	content            []byte
	branchID, freelist uint64
}

// newFileImage returns an image, and a transaction on the original file.
func newFileImage(t *testing.T) (fileImage, *bbolt.Tx) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	path := filepath.Join(testenv.MemoryDir(t), "any.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: PageSize})
	must(err)
	t.Cleanup(func() { db.Close() })

	for _, version := range []string{"old", "new"} {
		must(db.Update(func(tx *bbolt.Tx) error {
			table, err := tx.CreateBucketIfNotExists([]byte("table"))
			must(err)
			for i := range imageRecordCount {
				must(table.Put(fmt.Appendf(nil, "key%03d", i), fmt.Appendf(nil, "%-400s", version)))
			}
			return nil
		}))
	}

	tx, err := db.Begin(false)
	must(err)
	t.Cleanup(func() { tx.Rollback() })

	content, err := os.ReadFile(path)
	must(err)
	_, _, freelist, err := newPageChecker(tx, nil, nil)
	must(err)
	return fileImage{content, uint64(tx.Bucket([]byte("table")).Root()), freelist}, tx
}

func (m fileImage) clone() fileImage {
	m.content = bytes.Clone(m.content)
	return m
}

func (m fileImage) page(id uint64) []byte { return m.content[id*PageSize:][:PageSize] }

func (m fileImage) branch() []byte { return m.page(m.branchID) }

// childID returns the bytes of the branch page that hold the page ID of a child.
func (m fileImage) childID(i int) []byte { return m.branch()[pageHeaderSize+i*elementSize+8:][:8] }

func (m fileImage) leaf(i int) []byte { return m.page(nativeEndian.Uint64(m.childID(i))) }

func setPageFlags(page []byte, flags uint16) { nativeEndian.PutUint16(page[8:], flags) }

func setElementCount(page []byte, n uint16) { nativeEndian.PutUint16(page[10:], n) }

// firstKey returns the bytes of a page that hold its lowest key.
func firstKey(page []byte) []byte { return page[bytes.Index(page, []byte("key")):] }

func TestCheckPages_NamesEachKindOfDamage(t *testing.T) {
	intact, tx := newFileImage(t)
	if err := CheckPages(tx, bytes.NewReader(intact.content), nil); err != nil {
		t.Fatalf("CheckPages of the intact file = %v, want nil", err)
	}

	// isAllocation is set if a write to the damaged file could overwrite a page in use.
	f := func(want string, isAllocation bool, damage func(fileImage)) {
		t.Helper()
		m := intact.clone()
		damage(m)

		err := CheckPages(tx, bytes.NewReader(m.content), nil)
		if !errors.Is(err, fileops.ErrPages) || !strings.Contains(err.Error(), want) || errors.Is(err, ErrAllocation) != isAllocation {
			t.Errorf("CheckPages = %v, want ErrPages with %q, and ErrAllocation: %v", err, want, isAllocation)
		}
	}

	f("header has page id", true, func(m fileImage) { m.leaf(0)[0]++ })
	f("overflow pages, but only", true, func(m fileImage) { nativeEndian.PutUint32(m.leaf(0)[12:], 1000) })
	f("has flags 0x10", false, func(m fileImage) { setPageFlags(m.leaf(0), flagFreelist) })

	f("is a branch without children", false, func(m fileImage) { setElementCount(m.branch(), 0) })
	f("cannot hold 2000 elements", false, func(m fileImage) { setElementCount(m.branch(), 2000) })
	f("points past the end", false, func(m fileImage) { nativeEndian.PutUint32(m.branch()[pageHeaderSize:], PageSize) })
	f("keys out of order", false, func(m fileImage) { copy(firstKey(m.branch()), "z") })
	f("page 1: is out of range", false, func(m fileImage) { nativeEndian.PutUint64(m.childID(0), 1) })
	f("page 1000: is out of range", false, func(m fileImage) { nativeEndian.PutUint64(m.childID(0), 1000) })
	f("is used twice", true, func(m fileImage) { copy(m.childID(1), m.childID(0)) })

	f("cannot hold 2000 elements", false, func(m fileImage) { setElementCount(m.leaf(0), 2000) })
	f("points past the end", false, func(m fileImage) { nativeEndian.PutUint32(m.leaf(0)[pageHeaderSize+12:], PageSize) })
	f("keys out of order", false, func(m fileImage) { copy(firstKey(m.leaf(0)), "key001") })
	f("outside the range of its parent", false, func(m fileImage) { copy(firstKey(m.leaf(1)), "a") })
	f("an element has flags 0x2", false, func(m fileImage) { nativeEndian.PutUint32(m.leaf(0)[pageHeaderSize:], 2) })

	setFirstFreePage := func(id uint64) func(fileImage) {
		return func(m fileImage) { nativeEndian.PutUint64(m.page(m.freelist)[pageHeaderSize:], id) }
	}
	f("is not a free list page", false, func(m fileImage) { setPageFlags(m.page(m.freelist), flagLeaf) })
	f("cannot have 3000 pages", false, func(m fileImage) { setElementCount(m.page(m.freelist), 3000) })
	f("is neither used nor free", false, func(m fileImage) { setElementCount(m.page(m.freelist), 0) })
	f("free page 1 is out of range", true, setFirstFreePage(1))
	f("free page 1000 is out of range", true, setFirstFreePage(1000))
	f("is used twice", true, setFirstFreePage(intact.branchID))
}

// A record in a free page has a valid checksum, so only the free list shows that it is outdated.
func TestRemains_ScanYieldsNoOutdatedRecord(t *testing.T) {
	intact, _ := newFileImage(t)
	if !bytes.Contains(intact.content, []byte("old")) {
		t.Fatal("the file has no outdated record")
	}

	f := func(desc string, wantCount int, damage func(fileImage)) {
		t.Helper()
		m := intact.clone()
		damage(m)
		remains := FindRemains(bytes.NewReader(m.content), int64(len(m.content)))[0]

		counts := make(map[string]int)
		for _, value := range remains.Scan(func(key, _ []byte) bool { return bytes.HasPrefix(key, []byte("key")) }) {
			counts[string(bytes.TrimSpace(value))]++
		}
		if counts["new"] != wantCount || counts["old"] != 0 {
			t.Errorf("%s: Scan yields %d current and %d outdated records, want %d and 0", desc, counts["new"], counts["old"], wantCount)
		}
	}
	f("intact", imageRecordCount, func(fileImage) {})
	f("destroyed branch", imageRecordCount, func(m fileImage) { clear(m.branch()) })
	f("destroyed free list", 0, func(m fileImage) { clear(m.page(m.freelist)) })
}

// failingReader fails the read at one offset.
type failingReader struct {
	io.ReaderAt
	offset int64
	cause  error
}

func (r failingReader) ReadAt(p []byte, offset int64) (int, error) {
	if offset == r.offset {
		return 0, r.cause
	}
	return r.ReaderAt.ReadAt(p, offset)
}

func TestReadPage_OnlyAnUnreadableSectorIsDamage(t *testing.T) {
	// Page 2 has one overflow page.
	content := make([]byte, 4*PageSize)
	nativeEndian.PutUint64(content[2*PageSize:], 2)
	nativeEndian.PutUint32(content[2*PageSize+12:], 1)

	for cause, wantDamage := range map[error]bool{syscall.EIO: true, syscall.ENOMEM: false} {
		for _, page := range []int64{2, 3} {
			file := failingReader{bytes.NewReader(content), page * PageSize, cause}
			c := &pageChecker{file: file, pageSizeBytes: PageSize, pageCount: 4, usedPageBitmap: make([]uint64, 1)}
			if _, err := c.readPage(2, nil); err == nil || errors.Is(err, fileops.ErrPages) != wantDamage {
				t.Errorf("readPage with %v in page %d = %v, want an error, and damage: %v", cause, page, err, wantDamage)
			}
		}
	}
}
