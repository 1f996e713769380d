package raftfsm

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Every write waits for the leader's disk, but only for the fastest followers. A leader whose
// appends take slowAppend or longer therefore transfers leadership if a quorum of followers is
// faster by a factor of minSpeedup. Larger values keep a slow leader in place; smaller values
// replace a leader whose disk is merely busy.
const (
	slowAppend = 100 * time.Millisecond
	minSpeedup = 5
)

// appendLatency tracks the minimum duration of a log append over periods of two seconds. The
// minimum ignores appends that were delayed by a flush. Raft appends from a single goroutine.
type appendLatency struct {
	periodStart time.Duration // start of the current period
	fastest     time.Duration // minimum in the current period; 0 before its first append
	lastMin     atomic.Int64  // minimum of the previous period in nanoseconds; 0 if unknown
}

func (p *appendLatency) observe(began, ended time.Duration) {
	if p.fastest == 0 {
		p.periodStart, p.fastest = began, ended-began
		return // a single sample may be an outlier
	}
	p.fastest = min(p.fastest, ended-began)
	if ended-p.periodStart >= 2*time.Second {
		p.lastMin.Store(int64(p.fastest))
		p.fastest = 0
	}
}

// checkDiskLatency transfers leadership if the leader's disk is much slower than the disks of a
// quorum.
func (n *Node) checkDiskLatency(servers []raft.Server) {
	own := time.Duration(n.logs.latency.lastMin.Load())
	voters, faster := 0, 0
	var fastest raft.ServerID
	least := own / minSpeedup
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		h, responding := n.members.get(s.ID)
		if !responding || h.DiskStalled || n.members.isSuspended(s.ID) || n.needsUpgrade(s.ID) || h.AppendTakes == 0 || h.AppendTakes > own/minSpeedup {
			continue
		}
		faster++
		if h.AppendTakes <= least {
			fastest, least = s.ID, h.AppendTakes
		}
	}
	if own < slowAppend || faster < voters/2+1 {
		return
	}
	id, _ := splitServerID(fastest)
	n.log.Warn("leader's disk is slow, transferring leadership", "append", own, "hands_over_to", id, "its_append", least)
	n.tryTransfer(id)
}
