package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

// paddedStore wraps raft-boltdb and pads its key space to reduce write amplification.
//
// bbolt never splits a leaf with four records or fewer, however large they are, and rewrites a
// whole leaf to add a record. Appending entries of 100 KB one at a time therefore rewrites the
// previous three or four, an amplification of 4.6. To avoid that, entry i is stored under the key
// i·keyStride, and a few empty records follow the last entry of an append. The leaf that the next
// append rewrites holds only those empty records.
//
//	entries of one append            the next one
//	+-----------------+------------+-------------+- - -
//	| 8i, 8(i+1) … 8k | 8k+1 … +4  | 8(k+1) …    |
//	+-----------------+------------+-------------+- - -
//	  pages of their own, one page   pages of their own
//
// The term field of an empty record holds the commit index.
//
// A file that an earlier version created without padding keeps a keyStride of 1.
type paddedStore struct {
	*raftboltdb.BoltStore
	keyStride   uint64
	hasJournals bool // raft.db records that the end of the log may be in journal files

	// commitIndex is the highest index known to be committed. Appends persist it.
	commitIndex atomic.Uint64
}

const (
	pageSize        = 4096
	paddedKeyStride = 8

	// hasJournalsFlag is a bit in the number stored under strideKey. It is set if the end of the
	// log may be in journal files.
	hasJournalsFlag = 1 << 8

	// paddingRecordCount is the number of empty records after a large append. They make bbolt move
	// the preceding entries to pages of their own, because bbolt splits a leaf of five records
	// after the second record.
	paddingRecordCount = 4

	// minPaddedBytes is the size of an append's last entry from which it is worth adding empty
	// records.
	minPaddedBytes = 1 << 10
)

var strideKey = []byte("dmt-stride")

func openPaddedStore(o raftboltdb.Options) (*paddedStore, error) {
	var store *raftboltdb.BoltStore
	err := fileops.OpenBolt(o.Path, pageSize, func() (err error) {
		store, err = raftboltdb.New(o)
		return err
	})
	if err != nil {
		return nil, err
	}
	p := &paddedStore{BoltStore: store}
	if err := p.readKeyStride(); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return p, nil
}

// readKeyStride loads the spacing of the entries' keys, and whether the log has journal files. A
// file that stores neither is new, or was written before keys were spaced.
func (p *paddedStore) readKeyStride() error {
	b, err := p.Get(strideKey)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		last, err := p.BoltStore.LastIndex()
		if p.keyStride = paddedKeyStride; last > 0 {
			p.keyStride = 1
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
	p.hasJournals = v&hasJournalsFlag != 0
	if p.keyStride = v &^ hasJournalsFlag; p.keyStride != 1 && p.keyStride != paddedKeyStride {
		return fmt.Errorf("log file spaces its keys %x apart, this program uses %d: a newer program wrote it", b, paddedKeyStride)
	}
	return nil
}

// readCommitIndex loads the commit index from the empty records that follow the last entry, if
// there are any.
func (p *paddedStore) readCommitIndex() error {
	last, err := p.BoltStore.LastIndex()
	if err != nil || last%p.keyStride == 0 {
		return err
	}
	var pad raft.Log
	err = p.BoltStore.GetLog(last, &pad)
	p.commitIndex.Store(pad.Term)
	return err
}

// markHasJournals records in raft.db that the end of the log may be in journal files. Versions
// without journal support then reject raft.db, instead of silently missing the end of the log.
func (p *paddedStore) markHasJournals() error {
	if p.hasJournals {
		return nil
	}
	p.hasJournals = true
	return p.SetUint64(strideKey, p.keyStride|hasJournalsFlag)
}

// FirstIndex returns the first index of the log, 0 for an empty one.
func (p *paddedStore) FirstIndex() (uint64, error) {
	i, err := p.BoltStore.FirstIndex()
	return i / p.keyStride, err
}

// LastIndex returns the last index of the log, 0 for an empty one.
func (p *paddedStore) LastIndex() (uint64, error) {
	i, err := p.BoltStore.LastIndex()
	return i / p.keyStride, err
}

// GetLog reads an entry.
func (p *paddedStore) GetLog(index uint64, entry *raft.Log) error {
	if err := p.BoltStore.GetLog(index*p.keyStride, entry); err != nil {
		return err
	}
	entry.Index = index
	return nil
}

// StoreLogs appends entries in one transaction.
func (p *paddedStore) StoreLogs(entries []*raft.Log) error {
	if p.keyStride == 1 || len(entries) == 0 {
		return p.BoltStore.StoreLogs(entries)
	}
	spaced := make([]raft.Log, len(entries), len(entries)+paddingRecordCount)
	for i, entry := range entries {
		spaced[i] = *entry
		spaced[i].Index *= p.keyStride
	}
	if last := &spaced[len(entries)-1]; len(last.Data) >= minPaddedBytes {
		for k := range uint64(paddingRecordCount) {
			spaced = append(spaced, raft.Log{Index: last.Index + 1 + k, Term: p.commitIndex.Load(), Type: raft.LogNoop})
		}
	}
	records := make([]*raft.Log, len(spaced))
	for i := range spaced {
		records[i] = &spaced[i]
	}
	return p.BoltStore.StoreLogs(records)
}

// DeleteRange removes the entries lo to hi.
func (p *paddedStore) DeleteRange(lo, hi uint64) error {
	return p.BoltStore.DeleteRange(lo*p.keyStride, hi*p.keyStride+p.keyStride-1)
}
