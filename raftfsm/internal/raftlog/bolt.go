package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// paddedBoltStore wraps raft-boltdb and pads its key space to reduce write amplification.
//
// bbolt rewrites a whole leaf to add a record, and keeps up to four records in a leaf, however
// large they are. So each append of a 100 KB entry would rewrite the previous three or four
// entries, and write 4.6 times its size.
//
// To avoid that, a few empty records follow the last entry of an append. The next append then
// rewrites only a leaf with these empty records. To leave keys free for them, entry i is stored
// under the key i·keysPerEntry.
//
//	entries of one append            the next one
//	+-----------------+------------+-------------+- - -
//	| 8i, 8(i+1) … 8k | 8k+1 … +4  | 8(k+1) …    |
//	+-----------------+------------+-------------+- - -
//	  pages of their own, one page   pages of their own
//
// The term field of an empty record holds the commit index.
//
// A file that an earlier version created without padding keeps a keysPerEntry of 1.
type paddedBoltStore struct {
	*raftboltdb.BoltStore
	keysPerEntry uint64
	hasJournals  bool // raft.db records that the end of the log may be in journal files

	// commitIndex is the highest index known to be committed. Appends persist it.
	commitIndex atomic.Uint64
}

const (
	pageSize           = 4096
	paddedKeysPerEntry = 8

	// hasJournalsFlag marks a raft.db whose newest entries may be in journal files. It is one bit
	// of the number stored under strideKey.
	hasJournalsFlag = 1 << 8

	// paddingRecordCount is the number of empty records written after a large append. They make
	// bbolt split the last leaf, which it does only from five records on. The next append then
	// rewrites the empty records instead of the large entries.
	paddingRecordCount = 4

	// minPaddedBytes is the entry size from which padding pays off. An append is followed by empty
	// padding records only if its last entry has at least this size.
	minPaddedBytes = 1 << 10
)

var strideKey = []byte("dmt-stride")

func openPaddedBoltStore(o raftboltdb.Options) (*paddedBoltStore, error) {
	var store *raftboltdb.BoltStore
	err := fileops.OpenBolt(o.Path, pageSize, func() (err error) {
		store, err = raftboltdb.New(o)
		return err
	})
	if err != nil {
		return nil, err
	}
	p := &paddedBoltStore{BoltStore: store}
	if err := p.readFileFormat(); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return p, nil
}

// readFileFormat loads two settings of raft.db: the distance between the bbolt keys of consecutive
// entries, and whether the log has journal files. A file without these settings is new, or is from
// a version that used consecutive keys.
func (p *paddedBoltStore) readFileFormat() error {
	b, err := p.Get(strideKey)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		last, err := p.BoltStore.LastIndex()
		p.keysPerEntry = paddedKeysPerEntry
		if last > 0 {
			p.keysPerEntry = 1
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
	if p.keysPerEntry = v &^ hasJournalsFlag; p.keysPerEntry != 1 && p.keysPerEntry != paddedKeysPerEntry {
		return fmt.Errorf("log file has the unknown key layout %x, this program uses %d keys per entry: a newer program wrote it", b, paddedKeysPerEntry)
	}
	return nil
}

// readCommitIndex loads the commit index from raft.db. It is stored in the empty padding records
// after the last entry; without such records, readCommitIndex does nothing.
func (p *paddedBoltStore) readCommitIndex() error {
	last, err := p.BoltStore.LastIndex()
	if err != nil || last%p.keysPerEntry == 0 {
		return err
	}
	var pad raft.Log
	err = p.BoltStore.GetLog(last, &pad)
	p.commitIndex.Store(pad.Term)
	return err
}

// persistHasJournalsFlag records in raft.db that the end of the log may be in journal files.
// Versions without journal support then reject raft.db, instead of silently missing the end of the
// log.
func (p *paddedBoltStore) persistHasJournalsFlag() error {
	if p.hasJournals {
		return nil
	}
	p.hasJournals = true
	return p.SetUint64(strideKey, p.keysPerEntry|hasJournalsFlag)
}

// FirstIndex returns the first index of the log, 0 for an empty one.
func (p *paddedBoltStore) FirstIndex() (uint64, error) {
	i, err := p.BoltStore.FirstIndex()
	return i / p.keysPerEntry, err
}

// LastIndex returns the last index of the log, 0 for an empty one.
func (p *paddedBoltStore) LastIndex() (uint64, error) {
	i, err := p.BoltStore.LastIndex()
	return i / p.keysPerEntry, err
}

// GetLog reads an entry.
func (p *paddedBoltStore) GetLog(index uint64, entry *raft.Log) error {
	if err := p.BoltStore.GetLog(index*p.keysPerEntry, entry); err != nil {
		return err
	}
	entry.Index = index
	return nil
}

// StoreLogs appends entries in one transaction.
func (p *paddedBoltStore) StoreLogs(entries []*raft.Log) error {
	if p.keysPerEntry == 1 || len(entries) == 0 {
		return p.BoltStore.StoreLogs(entries)
	}
	spaced := make([]raft.Log, len(entries), len(entries)+paddingRecordCount)
	for i, entry := range entries {
		spaced[i] = *entry
		spaced[i].Index *= p.keysPerEntry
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
func (p *paddedBoltStore) DeleteRange(lo, hi uint64) error {
	return p.BoltStore.DeleteRange(lo*p.keysPerEntry, hi*p.keysPerEntry+p.keysPerEntry-1)
}
