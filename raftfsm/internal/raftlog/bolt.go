package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// pagedStore is raft-boltdb with room between the records.
//
// bbolt splits no leaf of four records or fewer, however large they are, and
// writes a leaf that gets one more record whole. So entries of a hundred
// kilobytes, appended one by one, take the three or four before them to the disk
// again: 4.6 bytes for one. Here the record of entry i is number i·stride, and
// behind the last entry of an append follow a few empty records. The leaf that
// the next append goes on with holds only those.
//
//	entries of one append            the next one
//	+-----------------+------------+-------------+- - -
//	| 8i, 8(i+1) … 8k | 8k+1 … +4  | 8(k+1) …    |
//	+-----------------+------------+-------------+- - -
//	  pages of their own, one page   pages of their own
//
// The term of an empty record is the index up to which the log was known to be
// committed.
//
// A file that began without strides goes on without.
type pagedStore struct {
	*raftboltdb.BoltStore
	stride    uint64
	journaled bool // journals belong to it

	// committed is the last entry that is known to be committed. What is appended
	// brings it to the disk.
	committed atomic.Uint64
}

const (
	pageStride = 8

	// withJournal is added to the stride in the file.
	withJournal = 1 << 8

	// pagePads empty records make bbolt split what is before them off: of five
	// records the first two go into pages of their own.
	pagePads = 4

	// padFrom bytes of an entry are worth the pads.
	padFrom = 1 << 10
)

var strideKey = []byte("dmt-stride")

func newPagedStore(o raftboltdb.Options) (*pagedStore, error) {
	store, err := raftboltdb.New(o)
	if err != nil {
		return nil, err
	}
	p := &pagedStore{BoltStore: store}
	if err := p.readStride(); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return p, nil
}

// readStride finds out how a file began. A new one has no key yet.
func (p *pagedStore) readStride() error {
	b, err := p.Get(strideKey)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		last, err := p.BoltStore.LastIndex()
		if p.stride = pageStride; last > 0 {
			p.stride = 1
		}
		return err
	}
	if err != nil {
		return err
	}
	v := uint64(0)
	if len(b) == 8 {
		v = binary.BigEndian.Uint64(b)
	}
	p.journaled = v&withJournal != 0
	if p.stride = v &^ withJournal; p.stride != 1 && p.stride != pageStride {
		return fmt.Errorf("records are spaced by %x, this program spaces them by %d: a newer one wrote it", b, pageStride)
	}
	return nil
}

// readCommitted reads what an append of large entries left behind them.
func (p *pagedStore) readCommitted() error {
	last, err := p.BoltStore.LastIndex()
	if err != nil || last%p.stride == 0 {
		return err
	}
	var pad raft.Log
	err = p.BoltStore.GetLog(last, &pad)
	p.committed.Store(pad.Term)
	return err
}

// markJournal says in the file that journals belong to it. Programs that know none
// refuse it then: they would not see its end.
func (p *pagedStore) markJournal() error {
	if p.journaled {
		return nil
	}
	p.journaled = true
	return p.SetUint64(strideKey, p.stride|withJournal)
}

// FirstIndex returns the first index of the log, 0 for an empty one.
func (p *pagedStore) FirstIndex() (uint64, error) {
	i, err := p.BoltStore.FirstIndex()
	return i / p.stride, err
}

// LastIndex returns the last index of the log, 0 for an empty one.
func (p *pagedStore) LastIndex() (uint64, error) {
	i, err := p.BoltStore.LastIndex()
	return i / p.stride, err
}

// GetLog reads an entry.
func (p *pagedStore) GetLog(index uint64, entry *raft.Log) error {
	if err := p.BoltStore.GetLog(index*p.stride, entry); err != nil {
		return err
	}
	entry.Index = index
	return nil
}

// StoreLogs appends entries in one transaction.
func (p *pagedStore) StoreLogs(entries []*raft.Log) error {
	if p.stride == 1 || len(entries) == 0 {
		return p.BoltStore.StoreLogs(entries)
	}
	spaced := make([]raft.Log, len(entries), len(entries)+pagePads)
	for i, entry := range entries {
		spaced[i] = *entry
		spaced[i].Index *= p.stride
	}
	if last := &spaced[len(entries)-1]; len(last.Data) >= padFrom {
		for k := range uint64(pagePads) {
			spaced = append(spaced, raft.Log{Index: last.Index + 1 + k, Term: p.committed.Load(), Type: raft.LogNoop})
		}
	}
	records := make([]*raft.Log, len(spaced))
	for i := range spaced {
		records[i] = &spaced[i]
	}
	return p.BoltStore.StoreLogs(records)
}

// DeleteRange removes the entries lo to hi.
func (p *pagedStore) DeleteRange(lo, hi uint64) error {
	return p.BoltStore.DeleteRange(lo*p.stride, hi*p.stride+p.stride-1)
}
