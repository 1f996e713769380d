package raftfsm

import (
	"slices"

	"github.com/hashicorp/raft"
)

// watchVerifications raises, while this member leads, an alarm for what a
// verification found, whoever asked for it and whether or not they waited. It
// stands until the next verification.
func (n *Node) watchVerifications() {
	id, _, ok := n.verify.last()
	if !ok || n.raft.State() != raft.Leader || n.verify.isSettled(id) {
		return
	}
	v, err := n.Verification(n.ctx, id)
	if err != nil {
		return // asked again
	}
	if changed, alarms := n.verify.settle(&v); changed && len(alarms) > 0 {
		n.log.Error("verification found members that are not right", "verification", id.String(), "index", v.Index, "alarms", alarms, "members", v.Members)
	}
}

func (t *verifications) isSettled(id VerificationID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.settled == id
}

// settle adds to the alarms of a verification, and keeps those of the one before it while
// members are at work. It is not settled while a member may still answer.
func (t *verifications) settle(v *Verification) (changed bool, alarms []string) {
	open := v.Verdict == VerdictRunning
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.judged != v.ID {
		t.judged, t.found = v.ID, make(map[string]bool)
	}
	if open {
		alarms = slices.Clone(t.alarms)
	}
	for _, m := range v.Members {
		open = open || m.Phase == PhaseSilent
		t.found[alarmDiffer] = t.found[alarmDiffer] || m.Differs
		t.found[alarmDamaged] = t.found[alarmDamaged] || len(m.Damaged) > 0
	}
	for _, alarm := range []string{alarmDamaged, alarmDiffer} {
		if t.found[alarm] && !slices.Contains(alarms, alarm) {
			alarms = append(alarms, alarm)
		}
	}
	slices.Sort(alarms)
	changed = !slices.Equal(t.alarms, alarms)
	t.alarms = alarms
	if !open {
		t.settled = v.ID
	}
	return changed, alarms
}

// Alarms that a verification raises.
const (
	alarmDiffer  = "members_differ"
	alarmDamaged = "damaged_records"
)

// raised are the alarms of the latest verification: on the leader of all members,
// on others what they found themselves.
func (t *verifications) raised(leads bool) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if leads {
		return t.alarms
	}
	if t.latest != nil && len(t.latest.found.Damaged) > 0 {
		return []string{alarmDamaged}
	}
	return nil
}
