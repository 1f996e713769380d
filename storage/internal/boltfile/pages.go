package boltfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// bbolt trusts its pages. One flipped bit in a page's length makes bbolt's own
// check run for minutes and exhaust memory. A flipped bit in an offset becomes a wild
// pointer, which crashes the process if bbolt has copied the page to the heap, as it
// does for inline tables. This file therefore validates pages first, with bounds checks
// on every field. The layout is bbolt 1's, in native byte order:
//
//	page    0          8          10         12          16
//	        +----------+----------+----------+-----------+------------------
//	        | id u64   | flags u16| count u16| overflow  | elements, data …
//	        |          |          |          | pages u32 |
//	        +----------+----------+----------+-----------+------------------
//	branch element     pos u32 | key size u32 | page u64                  flags 1
//	leaf element       flags u32 | pos u32 | key size u32 | value size u32  flags 2
//	                   flags 1: the value is a table; pos is from the element on
//	table              root u64 | sequence u64 | where root is 0: a leaf page
//	free list          page ids, u64 each, in order; where count is 0xffff   flags 16
//	                   the first is the count
//	meta, in 0 and 1   magic u32 | version u32 | page size u32 | flags u32 |
//	                   root u64 | sequence u64 | free list u64 | pages u64 |
//	                   transaction u64 | FNV-1a of all that u64               flags 4
const (
	pageHeaderSize  = 16
	elementSize     = 16
	tableHeaderSize = 16

	flagBranch       = 1
	flagLeaf         = 2
	flagFreelist     = 16
	elementFlagTable = 1

	metaSize              = 64 // the size includes the checksum
	noFreelist            = ^uint64(0)
	maxTreeDepth          = 48 // limit on the depth of a tree; far more than any valid file has
	firstDataPage         = 2  // first page after the two meta pages
	freelistCountOverflow = 0xffff
)

var nativeEndian = binary.NativeEndian

// pageChecker walks the pages that a transaction sees.
type pageChecker struct {
	file           io.ReaderAt
	pageSizeBytes  uint64
	pageCount      uint64
	usedPageBitmap []uint64
	checkAborted   func() error // if not nil, called for every page; an error ends the check

	visitTable func(name string) ValueVisitor // may be nil
	treeBuf    []byte                         // the page that checkTree is reading
}

// newPageChecker returns a checker for the pages of a transaction. It also returns the page IDs of
// the root and the free list, which it reads from the meta page.
func newPageChecker(tx *bbolt.Tx, r io.ReaderAt, stop func() error) (c *pageChecker, root, freelist uint64, err error) {
	size := tx.DB().Info().PageSize
	front, err := MetaPages(tx, 2*size)
	if err != nil && len(front) < 2*size {
		return nil, 0, 0, err
	}
	m := front[pageHeaderSize : pageHeaderSize+metaSize]
	if !hasValidMetaChecksum(m) {
		return nil, 0, 0, fmt.Errorf("%w: the meta page has a wrong checksum", fileops.ErrPages)
	}
	c = &pageChecker{file: r, pageSizeBytes: uint64(size), pageCount: nativeEndian.Uint64(m[40:]), checkAborted: stop}
	if uint64(tx.Size()) != c.pageCount*c.pageSizeBytes {
		return nil, 0, 0, fmt.Errorf("%w: meta page counts %d pages, but the size is %d bytes", fileops.ErrPages, c.pageCount, tx.Size())
	}
	c.usedPageBitmap = make([]uint64, (c.pageCount+63)/64)
	return c, nativeEndian.Uint64(m[16:]), nativeEndian.Uint64(m[32:]), nil
}

func hasValidMetaChecksum(meta []byte) bool {
	h := fnv.New64a()
	h.Write(meta[:metaSize-8]) // writing to a hash never fails
	return nativeEndian.Uint64(meta[metaSize-8:]) == h.Sum64()
}

// CheckPages checks that every page of a transaction is safe to read, and that no page is leaked,
// or both used and free. The file may have a writer: bbolt keeps the transaction's stored free list
// like any of its other pages.
func CheckPages(tx *bbolt.Tx, r io.ReaderAt, stop func() error) error {
	return ScanPages(tx, r, stop, nil)
}

// ValueVisitor receives the values of a table in key order. Its arguments are valid only during the call.
type ValueVisitor func(key, value []byte)

// ScanPages is CheckPages, and also passes the values of each table to the visitor that visitTable returns for it.
// visitTable may be nil.
func ScanPages(tx *bbolt.Tx, r io.ReaderAt, stop func() error, visitTable func(name string) ValueVisitor) error {
	c, root, freelist, err := newPageChecker(tx, r, stop)
	if err != nil {
		return err
	}

	c.visitTable = visitTable
	if err := c.checkTree(childPage{id: root}, 0, true); err != nil {
		return err
	}
	if freelist == noFreelist {
		return nil
	}
	if err := c.checkFreelist(freelist); err != nil {
		return err
	}
	for id := uint64(firstDataPage); id < c.pageCount; id++ {
		if c.usedPageBitmap[id/64]&(1<<(id%64)) == 0 {
			return pageError(id, "is neither used nor free")
		}
	}
	return nil
}

// checkTableList checks only the pages of bbolt's root bucket, which lists the tables. Small tables
// are stored inline in these pages, so they are checked too. A corrupt inline table could crash the
// process.
func checkTableList(tx *bbolt.Tx, r io.ReaderAt) error {
	c, root, _, err := newPageChecker(tx, r, nil)
	if err != nil {
		return err
	}
	return c.checkTree(childPage{id: root}, 0, false)
}

// ErrAllocation marks page errors that could make bbolt reuse pages that still hold data.
var ErrAllocation = errors.New("a write could destroy further data")

func allocationError(id uint64, format string, args ...any) error {
	return fmt.Errorf("%w; %w", pageError(id, format, args...), ErrAllocation)
}

func pageError(id uint64, format string, args ...any) error {
	return fmt.Errorf("%w: page %d: %s", fileops.ErrPages, id, fmt.Sprintf(format, args...))
}

// readError returns the error for a failed read of a page, which is corruption unless it is a system error.
func readError(id uint64, err error) error {
	if fileops.IsSystemError(err) {
		return err
	}
	return pageError(id, "%v", err)
}

// markUsed marks n pages as used, and fails if one already is.
func (c *pageChecker) markUsed(id, n uint64) error {
	for ; n > 0; id, n = id+1, n-1 {
		if c.usedPageBitmap[id/64]&(1<<(id%64)) != 0 {
			return allocationError(id, "is used twice")
		}
		c.usedPageBitmap[id/64] |= 1 << (id % 64)
	}
	return nil
}

// readPage returns a page together with its overflow pages. It reuses buf, which may be nil.
func (c *pageChecker) readPage(id uint64, buf []byte) ([]byte, error) {
	if c.checkAborted != nil {
		if err := c.checkAborted(); err != nil {
			return nil, err
		}
	}
	if id < firstDataPage || id >= c.pageCount {
		return nil, pageError(id, "is out of range: the file has %d pages", c.pageCount)
	}
	p := slices.Grow(buf[:0], int(c.pageSizeBytes))[:c.pageSizeBytes]
	if _, err := c.file.ReadAt(p, int64(id*c.pageSizeBytes)); err != nil {
		return nil, readError(id, err)
	}
	if got := nativeEndian.Uint64(p); got != id {
		return nil, allocationError(id, "header has page id %d", got)
	}
	more := uint64(nativeEndian.Uint32(p[12:]))
	if more >= c.pageCount-id {
		return nil, allocationError(id, "has %d overflow pages, but only %d follow", more, c.pageCount-id-1)
	}
	if err := c.markUsed(id, 1+more); err != nil {
		return nil, err
	}
	if more > 0 {
		p = append(p, make([]byte, more*c.pageSizeBytes)...)
		if _, err := c.file.ReadAt(p[c.pageSizeBytes:], int64((id+1)*c.pageSizeBytes)); err != nil {
			return nil, readError(id, err)
		}
	}
	return p, nil
}

// childPage is a child of a branch page, or the root of a table. Its keys must lie in [lowerKey,
// upperKey); a nil upperKey is unbounded.
type childPage struct {
	id                 uint64
	lowerKey, upperKey []byte
	visit              ValueVisitor // may be nil
}

// checkTree checks a page and its descendants. If deep is false, it skips the nested tables that
// have pages of their own.
func (c *pageChecker) checkTree(page childPage, depth int, deep bool) error {
	id := page.id
	if depth > maxTreeDepth {
		return pageError(id, "tree depth %d exceeds the limit", depth)
	}
	p, err := c.readPage(id, c.treeBuf)
	if err != nil {
		return err
	}
	c.treeBuf = p

	var below []childPage
	flags := nativeEndian.Uint16(p[8:])
	switch flags {
	case flagBranch:
		below, err = c.checkBranch(id, p, page.lowerKey, page.upperKey)
		for i := range below {
			below[i].visit = page.visit
		}
	case flagLeaf:
		below, err = c.checkLeaf(page, p, true)
	default:
		return pageError(id, "has flags %#x", flags)
	}
	if err != nil || flags == flagLeaf && !deep {
		return err
	}
	for _, b := range below {
		if err := c.checkTree(b, depth+1, deep); err != nil {
			return err
		}
	}
	return nil
}

// elementCount returns the number of elements in a page, and checks that their headers fit.
func elementCount(id uint64, p []byte) (int, error) {
	n := int(nativeEndian.Uint16(p[10:]))
	if pageHeaderSize+n*elementSize > len(p) {
		return 0, pageError(id, "%d bytes cannot hold %d elements", len(p), n)
	}
	return n, nil
}

// elementBytes returns p[at+pos:][:size], or an error if that lies outside the page p. The
// element's header is at offset at, and pos is relative to that header.
func elementBytes(id uint64, p []byte, at int, pos, size uint64) ([]byte, error) {
	from := uint64(at) + pos
	if from+size > uint64(len(p)) {
		return nil, pageError(id, "an element points past the end of the page")
	}
	return p[from : from+size], nil
}

// checkKeyOrder checks that key lies in [low, high). Unless it is the page's first key, it must
// also be greater than the previous key.
func checkKeyOrder(id uint64, first bool, before, key, low, high []byte) error {
	switch {
	case !first && bytes.Compare(before, key) >= 0:
		return pageError(id, "keys out of order")
	case bytes.Compare(key, low) < 0, high != nil && bytes.Compare(key, high) >= 0:
		return pageError(id, "a key is outside the range of its parent")
	}
	return nil
}

// checkBranch checks a branch page and returns its children. The first key is not a lower bound,
// because bbolt does not update it when a lower key is inserted.
func (c *pageChecker) checkBranch(id uint64, p, low, high []byte) (below []childPage, err error) {
	n, err := elementCount(id, p)
	if err != nil {
		return nil, err
	}
	if n == 0 {
		return nil, pageError(id, "is a branch without children")
	}
	var before []byte
	for i := range n {
		at := pageHeaderSize + i*elementSize
		key, err := elementBytes(id, p, at, uint64(nativeEndian.Uint32(p[at:])), uint64(nativeEndian.Uint32(p[at+4:])))
		if err == nil {
			err = checkKeyOrder(id, i == 0, before, key, nil, high)
		}
		if err != nil {
			return nil, err
		}
		key = bytes.Clone(key)
		if i > 0 {
			below[i-1].upperKey = key
		}
		b := childPage{id: nativeEndian.Uint64(p[at+8:]), lowerKey: key, upperKey: high}
		if i == 0 {
			b.lowerKey = low
		}
		below, before = append(below, b), key
	}
	return below, nil
}

// checkLeaf checks a leaf page, and returns the root pages of the tables that it lists. The
// argument tables allows nested tables. It is false for the page of an inline table.
func (c *pageChecker) checkLeaf(page childPage, p []byte, tables bool) (roots []childPage, err error) {
	id := page.id
	n, err := elementCount(id, p)
	if err != nil {
		return nil, err
	}
	var before []byte
	for i := range n {
		at := pageHeaderSize + i*elementSize
		flags, pos := nativeEndian.Uint32(p[at:]), uint64(nativeEndian.Uint32(p[at+4:]))
		keySize, size := uint64(nativeEndian.Uint32(p[at+8:])), uint64(nativeEndian.Uint32(p[at+12:]))
		both, err := elementBytes(id, p, at, pos, keySize+size)
		if err != nil {
			return nil, err
		}
		key, value := both[:keySize], both[keySize:]
		if err := checkKeyOrder(id, i == 0, before, key, page.lowerKey, page.upperKey); err != nil {
			return nil, err
		}
		before = key
		switch {
		case flags == 0:
			if page.visit != nil {
				page.visit(key, value)
			}
		case flags == elementFlagTable && tables:
			var visit ValueVisitor
			if c.visitTable != nil {
				visit = c.visitTable(string(key))
			}

			root, err := c.checkTable(id, value, visit)
			if err != nil {
				return nil, err
			}
			if root != 0 {
				roots = append(roots, childPage{id: root, visit: visit})
			}
		default:
			return nil, pageError(id, "an element has flags %#x", flags)
		}
	}
	return roots, nil
}

// checkTable checks an inline table, or returns the root page of a larger one.
func (c *pageChecker) checkTable(id uint64, value []byte, visit ValueVisitor) (root uint64, err error) {
	if len(value) < tableHeaderSize {
		return 0, pageError(id, "table header has only %d bytes", len(value))
	}
	if root = nativeEndian.Uint64(value); root != 0 {
		return root, nil
	}
	inline := value[tableHeaderSize:]
	if len(inline) < pageHeaderSize || nativeEndian.Uint16(inline[8:]) != flagLeaf {
		return 0, pageError(id, "an inline table is not a leaf page")
	}
	_, err = c.checkLeaf(childPage{id: id, visit: visit}, inline, false)
	return 0, err
}

// checkFreelist checks the free list, and marks its pages as accounted for.
func (c *pageChecker) checkFreelist(id uint64) error {
	p, err := c.readPage(id, nil)
	if err != nil {
		return err
	}
	if nativeEndian.Uint16(p[8:]) != flagFreelist {
		return pageError(id, "is not a free list page")
	}
	n, ids := uint64(nativeEndian.Uint16(p[10:])), p[pageHeaderSize:]
	if n == freelistCountOverflow {
		n, ids = nativeEndian.Uint64(ids), ids[8:]
	}
	if n > uint64(len(ids)/8) {
		return pageError(id, "a free list of %d bytes cannot have %d pages", len(p), n)
	}
	for ; n > 0; n, ids = n-1, ids[8:] {
		free := nativeEndian.Uint64(ids)
		if free < firstDataPage || free >= c.pageCount {
			return allocationError(id, "free page %d is out of range: the file has %d pages", free, c.pageCount)
		}
		if err := c.markUsed(free, 1); err != nil {
			return err
		}
	}
	return nil
}

// MetaPages returns bbolt's two meta pages as they were when tx began. They cannot be read from the
// file, because later commits overwrite them.
func MetaPages(tx *bbolt.Tx, size int) ([]byte, error) {
	w := &truncatingWriter{limitBytes: size}
	_, err := tx.WriteTo(w)
	if len(w.prefix) < size {
		return nil, errors.Join(errors.New("cannot read the meta pages"), err)
	}
	return w.prefix, nil
}

// truncatingWriter keeps the first limitBytes bytes, and then returns an error to end the copy.
type truncatingWriter struct {
	prefix     []byte
	limitBytes int
}

var errPrefixComplete = errors.New("prefix is complete")

func (w *truncatingWriter) Write(p []byte) (int, error) {
	if len(w.prefix) >= w.limitBytes {
		return 0, errPrefixComplete
	}
	w.prefix = append(w.prefix, p...)
	return len(p), nil
}
