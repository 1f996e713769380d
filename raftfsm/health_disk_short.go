package raftfsm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/hashicorp/raft"
)

var errAside = errors.New("raftfsm: the member is short of disk, and gets no entries")

// makeRoom is what to do about a disk that is short.
const makeRoom = "make room there, or start the member with a lower --min-free-disk"

// guardDisks sets voters aside that have less disk free than Options.MinFreeDisk: the
// leader sends them no entries, so that what is left is for their term and vote, and for
// what they have in memory. Where the others are fewer than a quorum nobody is set aside,
// and values are refused: what an operator does to make room needs the log.
func (n *Node) guardDisks(servers []raft.Server) {
	first, err := n.logs.FirstIndex()
	if err != nil {
		return // a log that cannot be read stops the process elsewhere
	}
	short := make(map[raft.ServerID]string)
	var who []string
	voters, room := 0, 0
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		h, answers := n.members.get(s.ID)
		if s.ID == n.server {
			h.Heartbeat, answers = n.HandleHeartbeat(), true
		}
		needs := cmp.Or(h.MinFreeDisk, n.o.MinFreeDisk)
		if n.members.isAside(s.ID) && h.AppliedIndex < first {
			needs += n.db.SizeBytes() // for a snapshot, which lies beside its state until it is whole
		}
		switch {
		case !answers, n.needsUpgrade(s.ID):
		case h.FreeDiskBytes < 0 || h.FreeDiskBytes >= needs:
			room++
		default:
			const mebibyte = 1 << 20
			short[s.ID] = fmt.Sprintf("has %.1f MiB of disk free and needs %.1f MiB", float64(h.FreeDiskBytes)/mebibyte, float64(needs)/mebibyte)
			id, _ := splitServerID(s.ID)
			who = append(who, id+" "+short[s.ID])
		}
	}
	var full error
	if len(short) > 0 && room < voters/2+1 {
		full = fmt.Errorf("%w: %s; %s", ErrDiskFull, strings.Join(who, ", "), makeRoom)
	}
	if n.members.setShort(short, full) {
		n.log.Warn("voters that are short of disk", "voters", who, "refuses_values", full != nil)
	}
	if n.members.isAside(n.server) {
		n.handOver("")
	}
}

// setShort says who is short of disk, and why values are refused, nil if they are not.
func (t *memberTable) setShort(short map[raft.ServerID]string, full error) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	same := func(string, string) bool { return true }
	changed = !maps.EqualFunc(t.short, short, same) || (t.full == nil) != (full == nil)
	t.short, t.full = short, full
	return changed
}

// diskFull is why values are refused, nil while they are not.
func (t *memberTable) diskFull() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.full
}

// shortOf says by how much a voter is short of disk; it is empty for one that is not.
func (t *memberTable) shortOf(id raft.ServerID) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.short[id]
}

// isAside says whether a voter gets no entries.
func (t *memberTable) isAside(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.full == nil && t.short[id] != ""
}

// shortOfDisk is what this member knows of itself.
func (n *Node) shortOfDisk() bool {
	free := n.o.freeDisk(n.dir)
	return free >= 0 && free < n.o.MinFreeDisk
}

// lacksRoomForTotals stops the building of totals at twice the reserve, so that it is never
// the reason for which the member is short of disk.
func (n *Node) lacksRoomForTotals() bool {
	free := n.o.freeDisk(n.dir)
	return free >= 0 && free/2 < n.o.MinFreeDisk
}
