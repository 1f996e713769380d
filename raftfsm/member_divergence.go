package raftfsm

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
)

// Raft takes it for granted that a member never forgets, so that entries with one
// index and term are one entry. After a member came back with an old copy of its
// directory two members may hold different entries there, both committed, and Raft
// would overwrite one of them. So members tell each other the last entry that they
// know to be committed, whenever one connects to another and with every heartbeat,
// and whoever has the entry at that index compares. A term may have come twice by then,
// so that Raft takes different entries for the same: entries that are not known to be
// committed are compared too, as far as their terms are equal. What the log has cut already
// is compared by the batches that were counted, when a snapshot comes (storage's Replace).
//
// Members that differ do not talk Raft with each other. So those that agree and
// are a quorum go on, and the others stop, see member_eviction.go.

// EntryMark tells an entry of the log from another one at the same index. The zero
// mark is of an entry that is not known.
type EntryMark struct {
	Index, Term uint64
	Sum         uint32 // CRC-32C of the data
}

// String formats the mark as it appears in the headers of a Raft connection.
func (m EntryMark) String() string { return transport.Fingerprint(m).String() }

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func markOf(e *raft.Log) EntryMark {
	m := EntryMark{Index: e.Index, Term: e.Term}
	if n := len(e.Data) - crc32.Size; e.Type == raft.LogCommand && n >= 0 {
		m.Sum = binary.BigEndian.Uint32(e.Data[n:]) // that of all before it, see package codec
	} else {
		m.Sum = crc32.Checksum(e.Data, castagnoli)
	}
	return m
}

// markAt returns the mark of the entry at index, or of the last one applied if that is
// before it.
func (n *Node) markAt(index uint64) EntryMark {
	swaps := n.logs.swaps.Load() // while a snapshot is swapped in, the log holds what it replaces
	applied, _ := n.db.Applied()
	var e raft.Log
	if n.logs.Store.GetLog(min(index, applied), &e) != nil || swaps%2 == 1 || swaps != n.logs.swaps.Load() {
		return EntryMark{}
	}
	return markOf(&e)
}

// tail returns the marks of the first entries behind the last one that is known to be
// committed.
func (n *Node) tail() (marks []transport.Fingerprint) {
	swaps := n.logs.swaps.Load()
	applied, _ := n.db.Applied()
	for i := applied + 1; len(marks) < transport.MaxTail; i++ {
		var e raft.Log
		if n.logs.Store.GetLog(i, &e) != nil {
			break
		}
		marks = append(marks, transport.Fingerprint(markOf(&e)))
	}
	if swaps%2 == 1 || swaps != n.logs.swaps.Load() {
		return nil
	}
	return marks
}

// differs compares the mark of another member with the entry here. A difference is
// remembered: it does not end while both have their logs.
func (n *Node) differs(server raft.ServerID, theirs EntryMark) bool {
	ours := n.markAt(theirs.Index)
	if theirs.Index > 0 && ours.Index == theirs.Index && ours != theirs {
		id, _ := splitServerID(server)
		n.differ(server, fmt.Sprintf("%s and %s hold different log entries at %d, both committed (terms %d and %d): one of them came back with an old copy of its directory; "+
			"the one that stops keeps what the others lack, for \"dmt salvage\"",
			id, n.ident.ID, ours.Index, theirs.Term, ours.Term))
	}
	return n.differences.has(server)
}

// tailDiffers compares entries that another member does not know to be committed. They
// may have other terms than those here, and give way then. Those of one term are the same,
// unless the term came twice.
func (n *Node) tailDiffers(server raft.ServerID, tail []transport.Fingerprint) bool {
	for _, theirs := range tail {
		var e raft.Log
		if n.logs.Store.GetLog(theirs.Index, &e) != nil || n.logs.swaps.Load()%2 == 1 {
			break
		}
		if ours := markOf(&e); ours.Term == theirs.Term && ours != EntryMark(theirs) {
			id, _ := splitServerID(server)
			n.differ(server, fmt.Sprintf("%s and %s hold different log entries at %d, of one term (%d): one of them came back with an old copy of its directory; "+
				"the one that stops keeps what the others lack, for \"dmt salvage\"", id, n.ident.ID, ours.Index, ours.Term))
			break
		}
	}
	return n.differences.has(server)
}

// differ notes a difference and keeps the two apart from here on.
func (n *Node) differ(server raft.ServerID, text string) {
	if n.differences.add(server, text) {
		n.log.Error("members differ", "text", text)
	}
	if n.stream != nil {
		n.stream.Disconnect(server)
	}
}

// behind notes that a member has applied more than the log of this one holds, which
// leads: a leader has all that was ever committed, unless it forgot some, or does not
// know yet that it leads no more.
func (n *Node) behind(ctx context.Context, server raft.ServerID, applied uint64) bool {
	term, last := n.raft.CurrentTerm(), n.raft.LastIndex()
	if applied <= last {
		return false
	}
	if r, err := n.ReadIndex(ctx); err != nil || r.Term != term {
		return false
	}
	id, _ := splitServerID(server)
	n.differ(server, fmt.Sprintf("%s has applied entry %d, the log of %s, which leads, ends at %d", id, applied, n.ident.ID, last))
	return true
}

// forgotten is called when the snapshot of a leader lacks batches that are counted here.
func (n *Node) forgotten(err error) {
	_, leader := n.raft.LeaderWithID()
	id, _ := splitServerID(leader)
	n.differ(leader, fmt.Sprintf("%s leads with a state that lacks what %s holds (%v)", id, n.ident.ID, err))
}

// contradicted is called when a leader has other entries from lo on than those that
// were committed here. The error keeps them.
func (n *Node) contradicted(lo uint64) error {
	_, leader := n.raft.LeaderWithID()
	id, _ := splitServerID(leader)
	err := fmt.Errorf("%w: %s leads, and has other entries from %d on", ErrForgotten, id, lo)
	n.differ(leader, fmt.Sprintf("%s holds entries from %d on that %s, which leads, has forgotten", n.ident.ID, lo, id))
	return err
}

// differences are the members that hold another log, each with a text for people.
type differences struct {
	mu   sync.Mutex // guards text
	text map[raft.ServerID]string
}

// add returns whether the member was not there yet.
func (d *differences) add(server raft.ServerID, text string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.text[server] != "" {
		return false
	}
	if d.text == nil {
		d.text = make(map[raft.ServerID]string)
	}
	d.text[server] = text
	return true
}

func (d *differences) has(server raft.ServerID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.text[server] != ""
}

// all returns the texts, of members that are in the configuration.
func (d *differences) all(servers []raft.Server) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.text, func(id raft.ServerID, _ string) bool {
		return !slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id })
	})
	return slices.Sorted(maps.Values(d.text))
}
