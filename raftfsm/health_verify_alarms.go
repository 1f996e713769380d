package raftfsm

import (
	"maps"
	"slices"
	"sync"
)

// Alarms that a verification raises.
const (
	alarmDiffer  = "members_differ"
	alarmDamaged = "damaged_records"
)

// verificationFaults records the faults that verifications have found in each member.
//
// A member's faults are cleared only when a later verification checks the member again, or when the
// member has left the cluster. A member that is merely unreachable keeps its faults.
type verificationFaults struct {
	mu             sync.Mutex
	faultsByMember map[string]memberFaults // keyed by member ID
	// ID of the latest verification that all members have finished; it is no longer polled
	lastFinishedID VerificationID
}

type memberFaults struct{ fileCorrupt, hashDiffers bool }

// watchVerifications fetches the members' results of the latest verification, unless they are
// already final. Alarms are thus raised even if no client waits for the results. Followers fetch
// the results too, because a faulty member may be down by the time a follower becomes the leader.
func (n *Node) watchVerifications() {
	id, _, ok := n.verifications.latestResult()
	if !ok || n.verifications.faults.isVerificationFinished(id) {
		return
	}
	v, err := n.Verification(n.ctx, id)
	if err != nil {
		return // the next call of watchVerifications requests the results again
	}
	before := n.verifications.faults.alarmNames()
	n.verifications.faults.recordResults(&v)
	if alarms := n.verifications.faults.alarmNames(); len(alarms) > 0 && !slices.Equal(alarms, before) {
		n.log.Error("verification found faulty members",
			"verification", id.String(), "index", v.Index, "alarms", alarms, "members", v.Members)
	}
}

func (f *verificationFaults) isVerificationFinished(id VerificationID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.lastFinishedID == id
}

// recordResults updates the faults of all members from the current results of a verification.
func (f *verificationFaults) recordResults(v *Verification) {
	f.mu.Lock()
	defer f.mu.Unlock()
	running := v.Verdict == VerdictRunning
	final := !running
	hashes := 0
	for _, m := range v.Members {
		if m.Phase == PhaseDone && m.Hash != "" {
			hashes++
		}
	}
	compared := hashes > 1 || len(v.Members) == 1
	next := make(map[string]memberFaults, len(v.Members))
	for _, m := range v.Members {
		faults := f.faultsByMember[m.ID]
		// Clear a member's faults only when all members have finished. Until then, another member
		// may still report a different hash.
		if m.Phase == PhaseDone && !running {
			faults = memberFaults{hashDiffers: faults.hashDiffers && !compared}
		}
		faults.fileCorrupt = faults.fileCorrupt || len(m.Damaged) > 0
		faults.hashDiffers = faults.hashDiffers || m.Differs
		next[m.ID] = faults
		final = final && m.Phase != PhaseSilent
	}
	f.faultsByMember = next
	if final {
		f.lastFinishedID = v.ID
	}
}

// alarmNames returns the sorted names of the alarms for the recorded faults.
func (f *verificationFaults) alarmNames() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	raised := make(map[string]bool)
	for _, faults := range f.faultsByMember {
		if faults.fileCorrupt {
			raised[alarmDamaged] = true
		}
		if faults.hashDiffers {
			raised[alarmDiffer] = true
		}
	}
	return slices.Sorted(maps.Keys(raised))
}

// activeAlarms returns the names of the alarms that verifications have raised. A leader returns the
// alarms for all members. A follower returns an alarm only if its own state file is corrupt.
func (t *verificationTracker) activeAlarms(leads bool) []string {
	if leads {
		return t.faults.alarmNames()
	}
	if _, found, ok := t.latestResult(); ok && len(found.Damaged) > 0 {
		return []string{alarmDamaged}
	}
	return nil
}
