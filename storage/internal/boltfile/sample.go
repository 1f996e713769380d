package boltfile

import (
	"bytes"
	"io"
	"math/rand/v2"
	"slices"

	"go.etcd.io/bbolt"
)

// Sampler reads a random sample of a table's leaf pages, at a cost that does not depend on the size of
// the table. It reads through the file, so the pages do not become resident memory. The same file
// always gives the same sample.
type Sampler struct {
	tx     *bbolt.Tx
	pages  *pageChecker
	random *rand.Rand
}

// NewSampler returns a sampler for a read transaction of file. It calls stop before each page, and
// fails with its error.
func NewSampler(tx *bbolt.Tx, file io.ReaderAt, stop func() error) (*Sampler, error) {
	pages, _, _, err := newPageChecker(tx, file, stop)
	if err != nil {
		return nil, err
	}
	return &Sampler{tx, pages, rand.New(rand.NewPCG(1, 1))}, nil
}

// Sample is some pages of one level of a table, in key order.
type Sample struct {
	Table    string
	from, to []byte
	pages    []uint64 // 0 stands for the content of an inline table
	weight   float64  // number of pages that each one represents
}

// Len returns the number of pages in the sample.
func (s *Sample) Len() int { return len(s.pages) }

// Population estimates the number of pages from which the sample was drawn.
func (s *Sample) Population() float64 { return s.weight * float64(len(s.pages)) }

// maxSampledBranches limits the branch pages that are read on each level. They differ little, so a larger
// value would cost reads and gain almost no accuracy.
const maxSampledBranches = 256

// Choose samples up to limit of the leaves that may have keys in [from, to). A nil bound is open. The
// sample of a missing table is empty.
func (s *Sampler) Choose(table string, from, to []byte, limit int) (*Sample, error) {
	sample := &Sample{Table: table, from: from, to: to, weight: 1}
	bucket := s.tx.Bucket([]byte(table))
	if bucket == nil {
		return sample, nil
	}

	sample.pages = []uint64{uint64(bucket.Root())}
	for depth := 0; len(sample.pages) > 0 && sample.pages[0] != 0; depth++ {
		first, err := s.readPage(sample.pages[0])
		if err != nil {
			return nil, err
		}
		if nativeEndian.Uint16(first[8:]) == flagLeaf { // all leaves are on one level
			break
		}
		if depth > maxTreeDepth {
			return nil, pageError(sample.pages[0], "tree depth %d exceeds the limit", depth)
		}

		s.Thin(sample, maxSampledBranches)
		if err := s.descend(sample); err != nil {
			return nil, err
		}
	}

	s.Thin(sample, limit)
	return sample, nil
}

// descend replaces branch pages with their children in the range of the sample.
func (s *Sampler) descend(sample *Sample) error {
	var next []uint64
	for _, id := range sample.pages {
		p, err := s.readPageWithFlags(id, flagBranch)
		if err != nil {
			return err
		}
		children, err := s.pages.checkBranch(id, p, nil, nil)
		if err != nil {
			return err
		}

		for _, c := range children {
			endsBefore := c.upperKey != nil && bytes.Compare(c.upperKey, sample.from) <= 0
			beginsAfter := sample.to != nil && bytes.Compare(c.lowerKey, sample.to) >= 0
			if !endsBefore && !beginsAfter {
				next = append(next, c.id)
			}
		}
	}

	sample.pages = next
	return nil
}

// Thin reduces a sample to at most limit pages. It draws one page from each of limit equal parts, because
// a fixed stride could coincide with the period in which the metrics of a table repeat.
func (s *Sampler) Thin(sample *Sample, limit int) {
	if len(sample.pages) <= limit {
		return
	}

	stride := float64(len(sample.pages)) / float64(limit)
	kept := make([]uint64, limit)
	for i := range kept {
		at := int((float64(i) + s.random.Float64()) * stride)
		kept[i] = sample.pages[min(at, len(sample.pages)-1)]
	}

	sample.pages = kept
	sample.weight *= stride
}

// Element is a key and value of a sampled page.
type Element struct {
	Key, Value []byte
	// Bytes is the part of the file that the element represents, including unused space in pages.
	Bytes float64
}

// Read calls visit for each page of a sample, with its elements in the range of the sample.
func (s *Sampler) Read(sample *Sample, visit func([]Element) error) error {
	for _, id := range sample.pages {
		elements, err := s.readLeaf(sample.Table, id)
		if err != nil {
			return err
		}

		elements = slices.DeleteFunc(elements, func(e Element) bool {
			return bytes.Compare(e.Key, sample.from) < 0 || sample.to != nil && bytes.Compare(e.Key, sample.to) >= 0
		})
		for i := range elements {
			elements[i].Bytes *= sample.weight
		}
		if err := visit(elements); err != nil {
			return err
		}
	}
	return nil
}

func newElement(key, value []byte) Element {
	return Element{key, value, float64(elementSize + len(key) + len(value))}
}

// readLeaf returns the elements of a page, which share its size in proportion to their own.
func (s *Sampler) readLeaf(table string, id uint64) (elements []Element, _ error) {
	if id == 0 {
		err := s.tx.Bucket([]byte(table)).ForEach(func(key, value []byte) error {
			elements = append(elements, newElement(key, value))
			return nil
		})
		return elements, err
	}

	p, err := s.readPageWithFlags(id, flagLeaf)
	if err != nil {
		return nil, err
	}
	if _, err := s.pages.checkLeaf(childPage{id: id}, p, false); err != nil {
		return nil, err
	}

	usedBytes := 0.0
	for i := range int(nativeEndian.Uint16(p[10:])) {
		header := p[pageHeaderSize+i*elementSize:]
		data := header[nativeEndian.Uint32(header[4:]):]
		keySize, valueSize := nativeEndian.Uint32(header[8:]), nativeEndian.Uint32(header[12:])

		elements = append(elements, newElement(data[:keySize], data[keySize:][:valueSize]))
		usedBytes += elements[i].Bytes
	}

	for i := range elements {
		elements[i].Bytes *= float64(len(p)) / usedBytes
	}
	return elements, nil
}

func (s *Sampler) readPageWithFlags(id uint64, want uint16) ([]byte, error) {
	p, err := s.readPage(id)
	if err != nil {
		return nil, err
	}
	if flags := nativeEndian.Uint16(p[8:]); flags != want {
		return nil, pageError(id, "has flags %#x, want %#x", flags, want)
	}
	return p, nil
}

// readPage is like pageChecker.readPage, but may read a page again.
func (s *Sampler) readPage(id uint64) ([]byte, error) {
	p, err := s.pages.readPage(id, nil)
	for i := range uint64(len(p)) / s.pages.pageSizeBytes {
		s.pages.usedPageBitmap[(id+i)/64] = 0
	}
	return p, err
}
