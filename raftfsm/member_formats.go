package raftfsm

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A member that meets an entry which it cannot read stops. So an entry of a kind
// that came after the first release is only written once every member, with a
// vote or without, has said that it reads it: with every heartbeat members say
// which formats they read, by name. The leader asks every two seconds; the others
// ask whom they have not heard of, so that a new leader knows them all.

// gatedKind is a kind of entry that not every version reads.
type gatedKind struct {
	name   string // in heartbeats, errors and status
	format uint32 // of the body; a member reads this one and those before it

	// written reports whether the state has something of such entries. Then all members
	// read them: those of that time had said so, and no other server can join since.
	written func(*storage.DB) bool
}

// gatedKinds has a row for each kind that came after the first release. The
// others are read by every member that there can be.
var gatedKinds = map[byte]gatedKind{
	codec.KindCoarse: {"coarse", 1, func(db *storage.DB) bool { return len(db.Coarse()) > 0 }},
	codec.KindToken:  {"token", 1, func(db *storage.DB) bool { return len(db.Tokens()) > 0 }},
	codec.KindMarked: {"marked", 1, func(db *storage.DB) bool { return db.MarkCount() > 0 }},
}

// firstFormats are what members of the first release want to hear of the others before
// they write such entries.
var firstFormats = []string{"verify", "delete", "quarantine", "set_clock", "sums"}

// stateFileFormat names the format of the state file in heartbeats.
const stateFileFormat = "state_file"

// requestsFormat is of members that look for a request under storage.PlaceRequest. No
// entry depends on it, but who does not look there counts a retry again.
const requestsFormat = "requests"

// SharesRequests reports whether requests may be counted at places that
// storage.PlaceRequest gives: not while a member has said that it does not look there.
func (n *Node) SharesRequests() bool {
	for _, s := range n.servers() {
		if read, _, known := n.formatsOf(s.ID); known && read[requestsFormat] == 0 {
			return false
		}
	}
	return true
}

// FormatError says that a member is too old for an entry, or that it is not known
// whether it is. Nothing was written.
type FormatError struct {
	Entry   string // what was asked for: "coarse"
	Member  string // id
	Address string
	Version string // of its program, as far as known

	// Silent says that the member has not answered since this one was started, and no
	// such entry was written before, so that what it reads is not known.
	Silent bool
}

func (e *FormatError) Error() string {
	if e.Silent {
		return fmt.Sprintf("raftfsm: %q entries: member %q at %s has not said yet whether it reads them; start it, or remove it", e.Entry, e.Member, e.Address)
	}
	return fmt.Sprintf("raftfsm: %q entries: member %q at %s is too old for them (version %q): update it first", e.Entry, e.Member, e.Address, e.Version)
}

// formats are what this member reads, by name.
func (n *Node) formats() map[string]uint32 {
	if n.o.formats != nil {
		return n.o.formats
	}
	read := map[string]uint32{stateFileFormat: storage.FormatVersion, requestsFormat: 1}
	for _, name := range firstFormats {
		read[name] = 1
	}
	for _, g := range gatedKinds {
		read[g.name] = g.format
	}
	return read
}

// checkKind refuses a kind of entry that some member does not read.
func (n *Node) checkKind(kind byte) error {
	g, ok := gatedKinds[kind]
	if !ok {
		return nil
	}
	for _, s := range n.servers() {
		if err := n.unreadBy(s, g); err != nil {
			return err
		}
	}
	return nil
}

// unreadBy says why a member keeps a kind of entry from being written, nil if it does not.
func (n *Node) unreadBy(s raft.Server, g gatedKind) *FormatError {
	read, version, known := n.formatsOf(s.ID)
	if read[g.name] >= g.format || !known && g.written(n.db) {
		return nil
	}
	id, _ := splitServerID(s.ID)
	return &FormatError{Entry: g.name, Member: id, Address: string(s.Address), Version: version, Silent: !known}
}

func (n *Node) formatsOf(server raft.ServerID) (read map[string]uint32, version string, known bool) {
	if server == n.server {
		return n.formats(), n.o.Version, true
	}
	h, ok := n.readers.Load(server)
	if !ok {
		return nil, "", false
	}
	return h.(Heartbeat).Formats, h.(Heartbeat).Version, true
}

// HeldBack is a kind of entry that is not written, because of some members.
type HeldBack struct {
	Entry   string   // name of the kind
	Members []string // ids of those that do not read it, or did not say, sorted
}

// heldBack lists the kinds that checkKind refuses, by name.
func (n *Node) heldBack() []HeldBack {
	var list []HeldBack
	for _, g := range gatedKinds {
		held := HeldBack{Entry: g.name}
		for _, s := range n.servers() {
			if err := n.unreadBy(s, g); err != nil {
				held.Members = append(held.Members, err.Member)
			}
		}
		if len(held.Members) > 0 {
			slices.Sort(held.Members)
			list = append(list, held)
		}
	}
	slices.SortFunc(list, func(a, b HeldBack) int { return strings.Compare(a.Entry, b.Entry) })
	return list
}

// oldMember says whether some member said that it does not read a kind.
func (n *Node) oldMember() bool {
	for _, g := range gatedKinds {
		if n.isUnread(g) {
			return true
		}
	}
	return false
}

func (n *Node) isUnread(g gatedKind) bool {
	return slices.ContainsFunc(n.servers(), func(s raft.Server) bool {
		read, _, known := n.formatsOf(s.ID)
		return known && read[g.name] < g.format
	})
}

// checkNewcomer refuses a server that does not read what the members may have written: it would
// stop at it.
func (n *Node) checkNewcomer(j Join, h Heartbeat) error {
	for _, kind := range slices.Sorted(maps.Keys(gatedKinds)) {
		if g := gatedKinds[kind]; h.Formats[g.name] < g.format && !n.isUnread(g) {
			return &FormatError{Entry: g.name, Member: j.ID, Address: j.Address, Version: h.Version}
		}
	}
	return nil
}

// learnFormats asks, while this member does not lead, those of whom it does not
// know what they read. A leader asks everybody anyway.
func (n *Node) learnFormats() {
	servers := n.servers()
	n.readers.Range(func(id, _ any) bool {
		if !slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id }) {
			n.readers.Delete(id)
		}
		return true
	})
	if n.o.Peers == nil || n.raft.State() == raft.Leader {
		return
	}
	var wg sync.WaitGroup
	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	for _, s := range servers {
		if _, _, known := n.formatsOf(s.ID); known {
			continue
		}
		wg.Go(func() {
			h, err := n.o.Peers.Heartbeat(ctx, string(s.Address))
			if id, _ := splitServerID(s.ID); err == nil && h.ID == id { // else it is asked again
				n.readers.Store(s.ID, h)
			}
		})
	}
	wg.Wait()
}
