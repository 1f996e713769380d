package raftfsm

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// Alarm is a condition that needs an operator's attention.
type Alarm struct {
	Name string // one of AlarmNames
	Text string // details for the operator; may be empty
}

// AlarmNames returns the names of all alarms:
//
//   - disk_full: a voter is low on disk space and receives no entries, or writes are
//     rejected because no quorum has enough space;
//   - disk_stalled: a member's log append is hanging, so it cannot lead;
//   - clock_skew: a member's clock is more than a minute off;
//   - clock_held: the log clock has jumped, and expiry is suspended until the jump is
//     accepted;
//   - members_differ: members have diverging logs, or a verification found different
//     content;
//   - damaged_records: a verification found corrupt records;
//   - acknowledged_missing: acknowledged batches are missing;
//   - old_member: a member does not support the format of this version;
//   - needs_upgrade: a member needs a snapshot that it is too old to read, and stores
//     nothing until it is upgraded;
//   - no_leader: no leader is known;
//   - removed: this member was removed from the cluster;
//   - unreachable: a voter does not respond;
//   - wrong_directory: a voter runs on a different data directory than it joined with,
//     for example after losing its disk;
//   - round_trip: the round-trip time to a voter exceeds the configured maximum;
//   - behind: a voter has not applied entries that were committed 30 s ago.
//
// Package server raises the remaining alarms:
//
//   - certificate: a member's certificate expires soon, or it accepts connections
//     without TLS;
//   - limit: the cluster is close to one of its capacity limits;
//   - expiry: a token or certificate expires soon or has expired.
func AlarmNames() []string {
	return []string{
		"disk_full", "disk_stalled", "clock_skew", "clock_held", alarmDiffer, alarmDamaged, alarmMissing, "old_member", "no_leader", "removed",
		"unreachable", "wrong_directory", "round_trip", "behind", "certificate", "limit", "expiry", alarmNeedsUpgrade,
	}
}

// clockSkewAlarmThreshold is how far a member's wall clock may be from the median of a quorum
// before the alarm clock_skew is raised.
const clockSkewAlarmThreshold = time.Minute

// alarmsExceptVoterHealth returns this member's alarms, without the per-voter alarms of
// checkVoterHealth. An alarm name may appear several times with different texts.
func (n *Node) alarmsExceptVoterHealth(s Status) []Alarm {
	var alarms []Alarm
	raise := func(name, text string) { alarms = append(alarms, Alarm{name, text}) }
	if n.memberHealth.diskFullError() != nil {
		raise("disk_full", "writes are rejected: no quorum of voters has enough free disk space")
	}
	if n.memberHealth.isClockSkewed() {
		raise("clock_skew", "")
	}
	for _, m := range s.Members {
		if skew := time.Duration(m.ClockSkewMs) * time.Millisecond; skew.Abs() > clockSkewAlarmThreshold {
			raise("clock_skew", fmt.Sprintf("%s at %s has a wall clock that is %v off the median of the members: correct it", m.ID, m.Address, skew.Round(time.Second)))
		}
	}
	for _, text := range n.divergence.alarmTexts(n.currentServers()) {
		raise(alarmDiffer, text)
	}
	for _, name := range n.verifier.activeAlarms(n.raft.State() == raft.Leader) {
		raise(name, `"dmt verify" names the members and their faults`)
	}
	if text := n.missingBatches.alarmText(); text != "" && n.raft.State() == raft.Leader {
		raise(alarmMissing, text)
	}
	if n.hasMemberOnOlderVersion() {
		raise("old_member", "")
	}
	if _, held := n.db.ClockHeld(); held {
		raise("clock_held", `compare "dmt clock" with a clock you trust, then "dmt clock accept" or "dmt clock set"`)
	}
	if s.LeaderID == "" {
		raise("no_leader", n.explainNoLeader(s))
	}
	if n.removed.Load() {
		raise("removed", "")
	}
	return alarms
}

// explainNoLeader returns the text of the no_leader alarm: the likely cause, as seen by this
// member.
func (n *Node) explainNoLeader(s Status) string {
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
		return fmt.Sprintf("%s reaches %d of %d voters, which is a quorum: an election is in progress", s.ID, reached, voters)
	}
}
