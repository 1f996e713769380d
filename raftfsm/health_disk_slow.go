package raftfsm

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Every write waits for the disk of the leader, but only for the faster ones of the
// others. A leader whose appends take slowAppend or longer hands over if a quorum of the
// others is muchFaster. A larger value of either leaves writers with a slow leader, a
// smaller one changes the leader for a disk that is merely busy.
const (
	slowAppend = 100 * time.Millisecond
	muchFaster = 5
)

// pace is how long an append to the log takes: the fastest one of two seconds, so that a
// flush in between is not taken for a slow disk. Raft appends from one goroutine.
type pace struct {
	since   time.Duration // when the first append of these two seconds began
	fastest time.Duration // of them; 0 before the first
	last    atomic.Int64  // fastest of the two seconds before, 0 while not known
}

func (p *pace) took(began, ended time.Duration) {
	if p.fastest == 0 {
		p.since, p.fastest = began, ended-began
		return // one alone may be an accident
	}
	p.fastest = min(p.fastest, ended-began)
	if ended-p.since >= 2*time.Second {
		p.last.Store(int64(p.fastest))
		p.fastest = 0
	}
}

// guardPace hands leadership over if the disk of this leader is slow.
func (n *Node) guardPace(servers []raft.Server) {
	own := time.Duration(n.logs.pace.last.Load())
	voters, faster := 0, 0
	var fastest raft.ServerID
	least := own / muchFaster
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		h, answers := n.members.get(s.ID)
		if !answers || h.DiskStalled || n.members.isAside(s.ID) || n.needsUpgrade(s.ID) || h.AppendTakes == 0 || h.AppendTakes > own/muchFaster {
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
	n.log.Warn("the disk of this leader is slow", "append", own, "hands_over_to", id, "its_append", least)
	n.handOver(id)
}
