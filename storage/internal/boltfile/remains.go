package boltfile

import (
	"bytes"
	"cmp"
	"io"
	"iter"
	"slices"
)

// Remains reads one committed transaction of a damaged file, without bbolt. It may yield garbage, so
// the caller must verify each record. An empty record stands for an unreadable record or page.
type Remains struct {
	// IsPrevious is set if the file also has a later transaction.
	IsPrevious bool

	file                          io.ReaderAt
	id, root, freelist, pageCount uint64
}

// maxOverflowPages bounds the memory that a corrupt page header can claim. No record is that large.
const maxOverflowPages = 4096

// FindRemains returns the transactions of a file's valid meta pages. The later one comes first,
// unless only the earlier one has a well-formed list of tables.
func FindRemains(file io.ReaderAt, sizeBytes int64) (list []*Remains) {
	for page := range int64(firstDataPage) {
		m := make([]byte, metaSize)
		if _, err := file.ReadAt(m, page*PageSize+pageHeaderSize); err == nil && hasValidMetaChecksum(m) {
			list = append(list, &Remains{
				file: file, root: nativeEndian.Uint64(m[16:]), freelist: nativeEndian.Uint64(m[32:]), id: nativeEndian.Uint64(m[48:]),
				pageCount: min(nativeEndian.Uint64(m[40:]), uint64(sizeBytes/PageSize)),
			})
		}
	}
	slices.SortFunc(list, func(a, b *Remains) int { return cmp.Compare(b.id, a.id) })
	if len(list) < 2 || list[0].root == list[1].root { // both meta pages of a backup describe the same transaction
		return list[:min(1, len(list))]
	}
	hasTableList := func(r *Remains) bool { return r.newChecker().checkTree(childPage{id: r.root}, 0, false) == nil }
	list[1].IsPrevious = true
	if !hasTableList(list[0]) && hasTableList(list[1]) {
		slices.Reverse(list)
	}
	return list
}

func (r *Remains) newChecker() *pageChecker {
	return &pageChecker{file: r.file, pageSizeBytes: PageSize, pageCount: r.pageCount, usedPageBitmap: make([]uint64, r.pageCount/64+1)}
}

// Table returns the records that are reachable from a table's root, and its sequence number.
func (r *Remains) Table(name string) (records iter.Seq2[[]byte, []byte], sequence uint64) {
	for key, value := range r.tree(r.root) {
		if string(key) != name || len(value) < tableHeaderSize {
			continue
		}
		if root := nativeEndian.Uint64(value); root != 0 {
			return r.tree(root), nativeEndian.Uint64(value[8:])
		}
		return leafRecords(value[tableHeaderSize:]), nativeEndian.Uint64(value[8:])
	}
	return leafRecords(nil), 0
}

func (r *Remains) tree(root uint64) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		visited := r.newChecker()
		for queue := []uint64{root}; len(queue) > 0; queue = queue[1:] {
			p := r.readUnvisitedPage(queue[0], visited)
			if p != nil && nativeEndian.Uint16(p[8:]) == flagBranch {
				for at := range elementOffsets(p, 0) {
					queue = append(queue, nativeEndian.Uint64(p[at+8:]))
				}
				continue
			}
			for key, value := range leafRecords(p) {
				if !yield(key, value) {
					return
				}
			}
		}
	}
}

// Scan returns the records of the leaves that hold a wanted record, whether or not they are reachable.
// Leaves are in key order, because bbolt takes quadratic time to insert in any other. Free pages are
// outdated, so Scan finds nothing if the free list is unreadable.
func (r *Remains) Scan(isWanted func(key, value []byte) bool) iter.Seq2[[]byte, []byte] {
	type leaf struct {
		key []byte
		id  uint64
	}
	var leaves []leaf
	visited := r.newChecker()
	if visited.checkFreelist(r.freelist) != nil {
		return leafRecords(nil)
	}
	for id := range r.pageCount {
		for key, value := range recordsWithInlineTables(r.readUnvisitedPage(id, visited)) {
			if isWanted(key, value) {
				leaves = append(leaves, leaf{bytes.Clone(key), id})
				break
			}
		}
	}
	slices.SortFunc(leaves, func(a, b leaf) int { return bytes.Compare(a.key, b.key) })
	return func(yield func(key, value []byte) bool) {
		visited := r.newChecker()
		for _, l := range leaves {
			for key, value := range recordsWithInlineTables(r.readUnvisitedPage(l.id, visited)) {
				if !yield(key, value) {
					return
				}
			}
		}
	}
}

func recordsWithInlineTables(p []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for pages := [][]byte{p}; len(pages) > 0; pages = pages[1:] {
			for key, value := range leafRecords(pages[0]) {
				if len(pages[0]) >= PageSize && len(value) > tableHeaderSize && len(value) < PageSize && nativeEndian.Uint64(value) == 0 {
					pages = append(pages, value[tableHeaderSize:]) // the value may be an inline table
				}
				if !yield(key, value) {
					return
				}
			}
		}
	}
}

// readUnvisitedPage returns a page with its overflow pages, or nil if it is unreadable or was visited.
func (r *Remains) readUnvisitedPage(id uint64, visited *pageChecker) []byte {
	if id < firstDataPage || id >= r.pageCount || visited.markUsed(id, 1) != nil {
		return nil
	}
	p := make([]byte, PageSize)
	if _, err := r.file.ReadAt(p, int64(id*PageSize)); err != nil {
		return nil
	}
	hasHeader := nativeEndian.Uint64(p) == id || nativeEndian.Uint16(p[8:]) == flagLeaf // an overflow page has none
	if more := int(nativeEndian.Uint32(p[12:])); hasHeader && more > 0 && more <= maxOverflowPages {
		p = append(p, make([]byte, more*PageSize)...)
		n, _ := r.file.ReadAt(p[PageSize:], int64((id+1)*PageSize)) // keep the readable part
		p = p[:PageSize+n]
	}
	return p
}

// elementOffsets yields the offsets of a page's element headers. Their number is in the page header,
// and also follows from the position of the first key, which is at posOffset in the first element.
func elementOffsets(p []byte, posOffset int) iter.Seq[int] {
	return func(yield func(int) bool) {
		if len(p) < pageHeaderSize+elementSize {
			return
		}
		n := max(int(nativeEndian.Uint16(p[10:])), int(nativeEndian.Uint32(p[pageHeaderSize+posOffset:])/elementSize))
		for i := range min(n, (len(p)-pageHeaderSize)/elementSize) {
			if !yield(pageHeaderSize + i*elementSize) {
				return
			}
		}
	}
}

func leafRecords(p []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		if isLeaf := len(p) >= pageHeaderSize && nativeEndian.Uint16(p[8:]) == flagLeaf; !isLeaf && !yield(nil, nil) {
			return
		}
		for at := range elementOffsets(p, 4) {
			keySize, size := uint64(nativeEndian.Uint32(p[at+8:])), uint64(nativeEndian.Uint32(p[at+12:]))
			var key, value []byte
			if from := uint64(at) + uint64(nativeEndian.Uint32(p[at+4:])); keySize > 0 && from+keySize+size <= uint64(len(p)) {
				key, value = p[from:][:keySize], p[from+keySize:][:size]
			}
			if !yield(key, value) {
				return
			}
		}
	}
}
