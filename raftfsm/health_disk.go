package raftfsm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// Raft does not notice a bad disk, so the leader checks for three faults:
//
//   - Full: replication to a voter that is low on space is suspended (checkDiskSpace).
//   - Slow: a leader with a slow disk transfers leadership (checkDiskLatency).
//   - Stalled: a leader whose append hangs stops sending heartbeats, so that another member
//     is elected (transportAdapter.CheckSend).

var errSuspended = errors.New("raftfsm: replication suspended: the member is low on disk space")

// lowDiskAdvice is the next step given in messages about low disk space.
const lowDiskAdvice = "free disk space there, or start the member with a lower --min-free-disk"

// checkDiskSpace suspends replication to each voter that has less than Options.MinFreeDisk free.
// The voter needs its remaining space to store its term and vote, and to flush its head.
//
// If too few voters have enough space to form a quorum, replication continues and the leader
// rejects new values instead. Commands that free disk space must still pass through the log.
func (n *Node) checkDiskSpace(servers []raft.Server) {
	first, err := n.logStore.FirstIndex()
	if err != nil {
		return // logStore stops the process when it cannot read the log
	}
	short := make(map[raft.ServerID]string)
	var shortages []string
	voters, withSpace := 0, 0
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		h, responding := n.memberHealth.healthOf(s.ID)
		if s.ID == n.localID {
			h.Heartbeat, responding = n.HandleHeartbeat(), true
		}
		needs := cmp.Or(h.MinFreeDisk, n.o.MinFreeDisk)
		if n.memberHealth.isReplicationSuspended(s.ID) && h.AppliedIndex < first {
			// the voter needs a snapshot, which takes as much space as a second state file
			needs += n.db.SizeBytes()
		}
		switch {
		case !responding, n.needsUpgrade(s.ID):
		case h.FreeDiskBytes < 0 || h.FreeDiskBytes >= needs:
			withSpace++
		default:
			const mebibyte = 1 << 20
			short[s.ID] = fmt.Sprintf("has %.1f MiB of disk free and needs %.1f MiB", float64(h.FreeDiskBytes)/mebibyte, float64(needs)/mebibyte)
			shortages = append(shortages, roster.MemberID(s.ID)+" "+short[s.ID])
		}
	}
	var full error
	if len(short) > 0 && withSpace < voters/2+1 {
		full = fmt.Errorf("%w: %s; %s", ErrDiskFull, strings.Join(shortages, ", "), lowDiskAdvice)
	}
	if n.memberHealth.setLowDisk(short, full) {
		n.log.Warn("set of voters low on disk space changed", "voters", shortages, "refuses_values", full != nil)
	}
	if n.memberHealth.isReplicationSuspended(n.localID) {
		n.tryLeadershipTransfer("")
	}
}

// setLowDisk stores the result of checkDiskSpace, and reports whether it has changed. Changes of
// wording alone do not count. The map short lists the voters that are low on disk space. The error
// full is nil unless writes must be rejected.
func (t *memberHealthTable) setLowDisk(short map[raft.ServerID]string, full error) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	same := func(string, string) bool { return true }
	changed = !maps.EqualFunc(t.lowDiskMessages, short, same) || (t.diskFullErr == nil) != (full == nil)
	t.lowDiskMessages, t.diskFullErr = short, full
	return changed
}

// diskFullError returns the error with which writes are rejected for lack of disk space, or nil.
func (t *memberHealthTable) diskFullError() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.diskFullErr
}

// lowDiskMessage describes a voter's shortage of disk space, or returns "" if it has enough.
func (t *memberHealthTable) lowDiskMessage(id raft.ServerID) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lowDiskMessages[id]
}

// isReplicationSuspended reports whether replication to a voter is suspended because it is low on
// disk space.
func (t *memberHealthTable) isReplicationSuspended(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.diskFullErr == nil && t.lowDiskMessages[id] != ""
}

// isLowOnDisk reports whether this member has less than Options.MinFreeDisk free.
func (n *Node) isLowOnDisk() bool {
	free := n.o.freeDiskBytes(n.dir)
	return free >= 0 && free < n.o.MinFreeDisk
}

// isDiskTooFullToBuildTotals reports whether the free disk space is below twice
// Options.MinFreeDisk. Storage then stops building totals (pre-aggregated metrics), so that they
// never push the free space below MinFreeDisk.
func (n *Node) isDiskTooFullToBuildTotals() bool {
	free := n.o.freeDiskBytes(n.dir)
	return free >= 0 && free/2 < n.o.MinFreeDisk
}

// minFreeDiskDivisor caps the default of Options.MinFreeDisk at a quarter of the volume. With a
// larger divisor, more space is left for data, but a burst of writes may fill the disk before the
// leader notices. On a volume of 1 GiB, a quarter still has room for the log and three full heads.
const minFreeDiskDivisor = 4

// defaultMinFreeDisk returns the default of MinFreeDisk for a volume of volumeBytes. A volumeBytes
// of 0 or less means that the size is unknown.
func (o Options) defaultMinFreeDisk(volumeBytes int64) int64 {
	reserve := max(DefaultMinFreeDisk, 3*cmp.Or(o.Storage.HeadLimit, 64<<20)+o.SnapshotBytes)
	if volumeBytes > 0 {
		return min(reserve, volumeBytes/minFreeDiskDivisor)
	}
	return reserve
}

// freeDiskBytes returns the bytes available to this process on the volume of path, or -1.
func freeDiskBytes(path string) int64 {
	free, _ := fileops.DiskSpace(path)
	return free
}

// A slow disk on the leader delays every write, while one slow follower does not. So a leader
// transfers leadership if its log appends take at least slowAppendThreshold, and a quorum of
// followers appends minSpeedup times faster. Larger values keep a slow leader in place; smaller
// values replace a leader whose disk is merely busy.
const (
	slowAppendThreshold = 100 * time.Millisecond
	minSpeedup          = 5
)

// checkDiskLatency transfers leadership if the leader's disk is much slower than the disks of a
// quorum.
func (n *Node) checkDiskLatency(servers []raft.Server) {
	own := n.logStore.AppendLatency()
	voters, faster := 0, 0
	var fastest raft.ServerID
	least := own / minSpeedup
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		h, responding := n.memberHealth.healthOf(s.ID)
		if !responding || h.DiskStalled || n.memberHealth.isReplicationSuspended(s.ID) || n.needsUpgrade(s.ID) || h.AppendTakes == 0 || h.AppendTakes > own/minSpeedup {
			continue
		}
		faster++
		if h.AppendTakes <= least {
			fastest, least = s.ID, h.AppendTakes
		}
	}
	if own < slowAppendThreshold || faster < voters/2+1 {
		return
	}
	id := roster.MemberID(fastest)
	n.log.Warn("leader's disk is slow, transferring leadership", "append", own, "hands_over_to", id, "its_append", least)
	n.tryLeadershipTransfer(id)
}

var errStalled = errors.New("raftfsm: writes to the Raft log are stalled on disk")

// isActiveLeader reports whether this member is the leader and its disk is not stalled.
func (n *Node) isActiveLeader() bool {
	return n.raft.State() == raft.Leader && !n.logStore.IsAppendStalled()
}
