package raftfsm

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// maxApplyLag is how long a voter may take to apply a committed entry before the alarm "behind" is
// raised. Lag is measured in time, because under load a healthy member trails by thousands of
// entries for a few milliseconds. A smaller value flags a member that has just restarted; a larger
// value hides a slow member for longer.
const maxApplyLag = 30 * time.Second

// commitIndexSample is the commit index at a point in time.
type commitIndexSample struct {
	index     uint64
	sampledAt time.Time
}

// recordCommitIndex adds a sample of the current commit index, and drops samples that are no longer
// needed.
func (t *memberHealthTable) recordCommitIndex(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if k := len(t.commitIndexHistory); k > 0 && now.Sub(t.commitIndexHistory[k-1].sampledAt) < healthCheckInterval/2 {
		return // the previous sample is recent enough; health checks are frequent while a member catches up
	}
	t.commitIndexHistory = append(t.commitIndexHistory, commitIndexSample{index, now})
	for len(t.commitIndexHistory) > 1 && now.Sub(t.commitIndexHistory[1].sampledAt) >= maxApplyLag {
		t.commitIndexHistory = t.commitIndexHistory[1:]
	}
}

// minHealthyAppliedIndex returns the index that a healthy member must have applied by now, which is
// the commit index of maxApplyLag ago. It returns 0 if that index is unknown.
func (t *memberHealthTable) minHealthyAppliedIndex() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.commitIndexHistory) == 0 || time.Since(t.commitIndexHistory[0].sampledAt) < maxApplyLag {
		return 0
	}
	return t.commitIndexHistory[0].index
}

// checkVoterHealth returns alarms for voters that are unhealthy or too far away. It includes the
// alarms that members report about themselves.
//
// The second result is the number of further voters that may fail without loss of quorum, or -1 if
// unknown. Only the leader knows that number, once it has found each voter either reachable or
// unreachable.
func (n *Node) checkVoterHealth(s *Status) (alarms []Alarm, tolerated int) {
	polls := s.State == "leader" || s.LeaderID == "" // a follower with a leader does not poll its peers
	voters, healthy, known := 0, 0, s.State == "leader"
	due := n.memberHealth.minHealthyAppliedIndex()
	for _, server := range n.currentServers() {
		h, responding := n.memberHealth.healthOf(server.ID)
		if server.ID == n.localID {
			h.DiskStalled, h.AppliedIndex, responding = n.logStore.IsAppendStalled(), s.AppliedIndex, true
		} else if !polls {
			continue
		}
		if responding {
			alarms = append(alarms, h.Alarms...)
		}
		id := roster.MemberID(server.ID)
		useful := responding && !n.divergence.has(server.ID)
		raise := func(name, why string) {
			useful = false
			alarms = append(alarms, Alarm{name, fmt.Sprintf("%s at %s %s", id, server.Address, why)})
		}
		voter := server.Suffrage == raft.Voter
		switch {
		case responding && n.needsUpgrade(server.ID):
			raise(alarmNeedsUpgrade, fmt.Sprintf("needs a snapshot, which its version %q cannot read: upgrade this member first; until then it stores no new values", h.Version))
		case responding && h.DiskStalled:
			raise("disk_stalled", "waits for its disk: an append to its log hangs")
		case responding && n.memberHealth.lowDiskMessage(server.ID) != "":
			raise("disk_full", n.memberHealth.lowDiskMessage(server.ID)+": "+lowDiskAdvice)
		case !voter:
		case h.hasWrongDataDir && h.missedCheckCount <= maxMissedChecks:
			raise("wrong_directory", fmt.Sprintf("runs on another data directory than the one it joined with: start it on the original directory, or if that is lost, run \"dmt remove %s\", and it joins again", shell.Quote(id)))
		case h.isUnreachable(), s.LeaderID == "" && !responding && h.missedCheckCount > 0:
			raise("unreachable", fmt.Sprintf("does not answer: start it, or check the network; if it is lost for good, run \"dmt remove %s\"", shell.Quote(id)))
		case responding && h.AppliedIndex < due:
			raise("behind", fmt.Sprintf("has not applied %d log entries that were committed %v ago: it is catching up, or its disk or network is too slow", due-h.AppliedIndex, maxApplyLag))
		}
		if most := n.o.maxRoundTrip(); voter && responding && h.roundTrip > most {
			need := min((h.roundTrip*6/5).Truncate(50*time.Millisecond)+50*time.Millisecond, MaxRoundTrip)
			alarms = append(alarms, Alarm{"round_trip", fmt.Sprintf("%s at %s answers after %v, and leadership is unstable above %v: start all members with --max-round-trip %v",
				id, server.Address, h.roundTrip.Round(time.Millisecond), most, need)})
		}
		if voter {
			voters++
			known = known && (responding || h.hasWrongDataDir || h.isUnreachable())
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
