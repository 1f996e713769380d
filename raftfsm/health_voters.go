package raftfsm

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// behindAfter is how long ago an entry was committed that every voter should have
// applied by now. Under load a healthy member is thousands of entries behind what the
// leader commits while it answers, and has them applied milliseconds later: so age
// counts, not number. Less would take a member that was just started again for one
// that cannot follow, more hides one for longer.
const behindAfter = 30 * time.Second

// commitMark is how far the log was committed at some time.
type commitMark struct {
	index uint64
	at    time.Time
}

// committed notes how far the log is committed now.
func (t *memberTable) committed(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if k := len(t.commits); k > 0 && now.Sub(t.commits[k-1].at) < heartbeatEvery/2 {
		return // a member catches up, and is asked often
	}
	t.commits = append(t.commits, commitMark{index, now})
	for len(t.commits) > 1 && now.Sub(t.commits[1].at) >= behindAfter {
		t.commits = t.commits[1:]
	}
}

// due is the index that was committed behindAfter ago; 0 while that is not known.
func (t *memberTable) due() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.commits) == 0 || time.Since(t.commits[0].at) < behindAfter {
		return 0
	}
	return t.commits[0].index
}

// checkVoters returns an alarm for each voter that is of no use to a quorum or too far
// away, what members say is wrong with themselves, and how many more may fail while the cluster goes on. That is -1 where this
// member does not know: on others than the leader, and there until every voter has
// answered or counts as unreachable.
func (n *Node) checkVoters(s *Status) (alarms []Alarm, tolerated int) {
	hears := s.State == "leader" || s.LeaderID == "" // else it asks nobody
	voters, healthy, known := 0, 0, s.State == "leader"
	due := n.members.due()
	for _, server := range n.servers() {
		h, answers := n.members.get(server.ID)
		if server.ID == n.server {
			h.DiskStalled, h.AppliedIndex, answers = n.logs.stalled(), s.AppliedIndex, true
		} else if !hears {
			continue
		}
		if answers {
			alarms = append(alarms, h.Alarms...)
		}
		id, _ := splitServerID(server.ID)
		useful := answers && !n.differences.has(server.ID)
		raise := func(name, why string) {
			useful = false
			alarms = append(alarms, Alarm{name, fmt.Sprintf("%s at %s %s", id, server.Address, why)})
		}
		voter := server.Suffrage == raft.Voter
		switch {
		case answers && n.needsUpgrade(server.ID):
			raise(alarmNeedsUpgrade, fmt.Sprintf("needs a snapshot, which its version %q cannot read: upgrade this member first; until then it stores no new values", h.Version))
		case answers && h.DiskStalled:
			raise("disk_stalled", "waits for its disk: an append to its log hangs")
		case answers && n.members.shortOf(server.ID) != "":
			raise("disk_full", n.members.shortOf(server.ID)+": "+makeRoom)
		case !voter:
		case h.stranger && h.missed <= missedMost:
			raise("wrong_directory", fmt.Sprintf("runs on another data directory than the one that has its vote: start it on that one, or if that is lost, run \"dmt remove %s\", and it joins again", shell.Quote(id)))
		case h.unreachable(), s.LeaderID == "" && !answers && h.missed > 0:
			raise("unreachable", fmt.Sprintf("does not answer: start it, or look at the network; if it is lost for good, run \"dmt remove %s\"", shell.Quote(id)))
		case answers && h.AppliedIndex < due:
			raise("behind", fmt.Sprintf("has not applied %d log entries that were committed %v ago: it catches up, or its disk or its network is too slow", due-h.AppliedIndex, behindAfter))
		}
		if most := n.o.roundTrip(); voter && answers && h.trip > most {
			need := min((h.trip*6/5).Truncate(50*time.Millisecond)+50*time.Millisecond, MaxRoundTrip)
			alarms = append(alarms, Alarm{"round_trip", fmt.Sprintf("%s at %s answers after %v, and leaders may not last beyond %v: start all members with --max-round-trip %v",
				id, server.Address, h.trip.Round(time.Millisecond), most, need)})
		}
		if voter {
			voters++
			known = known && (answers || h.stranger || h.unreachable())
		}
		if voter && useful {
			healthy++
		}
	}
	if !known {
		return alarms, -1
	}
	return alarms, max(0, healthy-(voters/2+1))
}
