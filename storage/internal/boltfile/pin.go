package boltfile

import (
	"slices"
	"sync/atomic"

	"go.etcd.io/bbolt"
)

// Pin measures the disk space that a long read transaction keeps from being reused.
//
// bbolt reports only the sum of the pages that wait for any reader. A Pin therefore leaves out the pages
// that were already waiting when it began, until a write transaction has found no older Pin.
type Pin struct {
	file          *File
	sizeBytes     int64        // of the file in the transaction
	bytesOfOthers atomic.Int64 // an upper bound on the pending pages that only older readers need
}

// Pin starts to measure a read transaction of f. Call Release when the transaction ends.
func (f *File) Pin(tx *bbolt.Tx) *Pin {
	p := &Pin{file: f, sizeBytes: tx.Size()}
	_, pending := f.FreeBytes()
	p.bytesOfOthers.Store(pending)

	f.mu.Lock()
	defer f.mu.Unlock()
	f.pins = append(f.pins, p)
	return p
}

// Release ends the measurement. It is idempotent.
func (p *Pin) Release() {
	f := p.file
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pins = slices.DeleteFunc(f.pins, func(o *Pin) bool { return o == p })
}

// Bytes returns the size of the freed pages that the transaction pins, or that of its whole file if that
// has been replaced.
func (p *Pin) Bytes() int64 {
	f := p.file
	f.mu.Lock()
	isRetired := f.closeAfterLastReader
	f.mu.Unlock()
	if isRetired {
		return p.sizeBytes
	}

	others := p.bytesOfOthers.Load() // first, because a commit clears it after it has updated the sum
	_, pending := f.FreeBytes()
	return max(0, pending-others)
}

// IsOldest reports whether no older Pin of the file is left. Ending any other reader frees few pages.
func (p *Pin) IsOldest() bool { return p.file.oldestPin() == p }

func (f *File) oldestPin() *Pin {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.pins) == 0 {
		return nil
	}
	return f.pins[0]
}
