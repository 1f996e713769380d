package raftfsm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/hashicorp/raft"
)

var errSuspended = errors.New("raftfsm: replication suspended: the member is low on disk space")

// lowDiskAdvice is the next step given in messages about low disk space.
const lowDiskAdvice = "free disk space there, or start the member with a lower --min-free-disk"

// checkDiskSpace suspends replication to voters with less than Options.MinFreeDisk free, so that
// they can still store their term and vote and flush their head. If the other voters are not a
// quorum, it rejects ingestion instead and keeps replicating, because commands that free space must
// go through the log.
func (n *Node) checkDiskSpace(servers []raft.Server) {
	first, err := n.logs.FirstIndex()
	if err != nil {
		return // an unreadable log stops the process elsewhere
	}
	short := make(map[raft.ServerID]string)
	var shortages []string
	voters, withSpace := 0, 0
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		h, responding := n.members.get(s.ID)
		if s.ID == n.localID {
			h.Heartbeat, responding = n.HandleHeartbeat(), true
		}
		needs := cmp.Or(h.MinFreeDisk, n.o.MinFreeDisk)
		if n.members.isSuspended(s.ID) && h.AppliedIndex < first {
			needs += n.db.SizeBytes() // it needs a snapshot, which is stored next to its state file until complete
		}
		switch {
		case !responding, n.needsUpgrade(s.ID):
		case h.FreeDiskBytes < 0 || h.FreeDiskBytes >= needs:
			withSpace++
		default:
			const mebibyte = 1 << 20
			short[s.ID] = fmt.Sprintf("has %.1f MiB of disk free and needs %.1f MiB", float64(h.FreeDiskBytes)/mebibyte, float64(needs)/mebibyte)
			id, _ := splitServerID(s.ID)
			shortages = append(shortages, id+" "+short[s.ID])
		}
	}
	var full error
	if len(short) > 0 && withSpace < voters/2+1 {
		full = fmt.Errorf("%w: %s; %s", ErrDiskFull, strings.Join(shortages, ", "), lowDiskAdvice)
	}
	if n.members.setLowDisk(short, full) {
		n.log.Warn("set of voters low on disk space changed", "voters", shortages, "refuses_values", full != nil)
	}
	if n.members.isSuspended(n.localID) {
		n.tryTransfer("")
	}
}

// setLowDisk records the voters that are low on disk space and the error with which writes are
// rejected, if any. It reports whether either has changed.
func (t *memberTable) setLowDisk(short map[raft.ServerID]string, full error) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	same := func(string, string) bool { return true }
	changed = !maps.EqualFunc(t.lowDisk, short, same) || (t.diskFullErr == nil) != (full == nil)
	t.lowDisk, t.diskFullErr = short, full
	return changed
}

// diskFullError returns the error with which writes are rejected for lack of disk space, or nil.
func (t *memberTable) diskFullError() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.diskFullErr
}

// lowDiskText describes a voter's shortage of disk space, or returns "" if it has enough.
func (t *memberTable) lowDiskText(id raft.ServerID) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lowDisk[id]
}

// isSuspended reports whether replication to a voter is suspended because it is low on disk space.
func (t *memberTable) isSuspended(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.diskFullErr == nil && t.lowDisk[id] != ""
}

// isLowOnDisk reports whether this member has less than Options.MinFreeDisk free.
func (n *Node) isLowOnDisk() bool {
	free := n.o.freeDisk(n.dir)
	return free >= 0 && free < n.o.MinFreeDisk
}

// isTooFullForTotals reports whether less than twice Options.MinFreeDisk is free. Storage then
// stops building totals, so that they never use up the reserve.
func (n *Node) isTooFullForTotals() bool {
	free := n.o.freeDisk(n.dir)
	return free >= 0 && free/2 < n.o.MinFreeDisk
}
