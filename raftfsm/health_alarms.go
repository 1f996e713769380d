package raftfsm

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// Alarm is something that an operator should look at.
type Alarm struct {
	Name string // one of AlarmNames
	Text string // what it is about; empty where the name says it all
}

// AlarmNames are all the alarms there are, one word each:
//
//   - disk_full: a voter is short of disk and gets no values, or fewer than a quorum have
//     room and values are refused;
//   - disk_stalled: an append to the log of a member hangs, so that it cannot lead;
//   - clock_skew: a member's clock is more than a minute off;
//   - clock_held: the log clock has jumped, nothing expires until that is accepted;
//   - members_differ: members hold different log entries, or a verification found that
//     they hold something else;
//   - damaged_records: one found records that are not what was written;
//   - acknowledged_missing: producers were acknowledged batches that are not there;
//   - old_member: a member cannot read what the others would write;
//   - needs_upgrade: a member needs a snapshot that it is too old to read, and stores
//     nothing until it is upgraded;
//   - no_leader: no leader is known;
//   - removed: this member is none any more;
//   - unreachable: a voter does not answer;
//   - wrong_directory: a voter runs on another data directory than the one that has
//     its vote, as it does when its disk was lost;
//   - round_trip: a voter is further away than the members were started for;
//   - behind: a voter has not applied what was committed half a minute ago;
//   - certificate: that of a member ends soon, or it takes connections without TLS.
//     Package server raises it;
//   - limit: the cluster remembers nearly as much as it may. Package server raises it;
//   - expiry: a token or certificate expires soon, or has expired. Package server raises it.
func AlarmNames() []string {
	return []string{
		"disk_full", "disk_stalled", "clock_skew", "clock_held", alarmDiffer, alarmDamaged, alarmMissing, "old_member", "no_leader", "removed",
		"unreachable", "wrong_directory", "round_trip", "behind", "certificate", "limit", "expiry", alarmNeedsUpgrade,
	}
}

// clockSkewAlarm is how far a member's wall clock may be off the median of a quorum.
const clockSkewAlarm = time.Minute

// alarms lists what is wrong, as far as this member knows, beside what checkVoters
// finds. A name may stand there more than once, each time with another text.
func (n *Node) alarms(s Status) []Alarm {
	var alarms []Alarm
	raise := func(name, text string) { alarms = append(alarms, Alarm{name, text}) }
	if n.members.diskFull() != nil {
		raise("disk_full", "values are refused: fewer voters than a quorum have room on their disks")
	}
	if n.members.clockSkewed() {
		raise("clock_skew", "")
	}
	for _, m := range s.Members {
		if skew := time.Duration(m.ClockSkewMs) * time.Millisecond; skew.Abs() > clockSkewAlarm {
			raise("clock_skew", fmt.Sprintf("%s at %s has a wall clock that is %v off the median of the members: set it right", m.ID, m.Address, skew.Round(time.Second)))
		}
	}
	for _, text := range n.differences.all(n.servers()) {
		raise(alarmDiffer, text)
	}
	for _, name := range n.verify.raised(n.raft.State() == raft.Leader) {
		raise(name, `"dmt verify" names the members and what is wrong`)
	}
	if text := n.missing(); text != "" && n.raft.State() == raft.Leader {
		raise(alarmMissing, text)
	}
	if n.oldMember() {
		raise("old_member", "")
	}
	if _, held := n.db.ClockHeld(); held {
		raise("clock_held", `compare "dmt clock" with a clock you trust, then "dmt clock accept" or "dmt clock set"`)
	}
	if s.LeaderID == "" {
		raise("no_leader", n.whyNoLeader(s))
	}
	if n.removed.Load() {
		raise("removed", "")
	}
	return alarms
}

// whyNoLeader says what keeps the cluster from having a leader, as far as this member
// can tell.
func (n *Node) whyNoLeader(s Status) string {
	voters, reached := 0, 0
	for _, m := range s.Members {
		if m.Voter {
			voters++
			if m.Reachable {
				reached++
			}
		}
	}
	switch quorum := voters/2 + 1; {
	case voters == 0:
		return fmt.Sprintf("%s at %s belongs to no cluster yet: %s", s.ID, s.Address, s.WaitingFor)
	case reached < quorum:
		return fmt.Sprintf("no quorum: %s reaches %d of %d voters, itself included, and %d are needed; start the others, or if they are lost for good, see \"dmt recover --help\"", s.ID, reached, voters, quorum)
	default:
		return fmt.Sprintf("%s reaches %d of %d voters, which are enough: they elect one", s.ID, reached, voters)
	}
}
