package raftfsm

import (
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"
)

// VerificationID identifies a verification.
type VerificationID [16]byte

// String returns the id in hex.
func (id VerificationID) String() string { return hex.EncodeToString(id[:]) }

// ParseVerificationID parses the 32 hex digits that VerificationID.String returns.
func ParseVerificationID(s string) (id VerificationID, err error) {
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != len(id) {
		return id, fmt.Errorf("invalid verification id %q: want %d hex digits", s, 2*len(id))
	}
	return VerificationID(b), nil
}

// Phase is the progress of a verification on one member.
type Phase string

// Phases of a verification.
const (
	PhaseWaiting  Phase = "waiting"  // the member has not applied the Verify entry yet
	PhaseHashing  Phase = "hashing"  // the member is hashing its content as of the Verify entry
	PhaseChecking Phase = "checking" // the member is checking its state file
	PhaseDone     Phase = "done"
	PhaseFailed   Phase = "failed"  // the check could not run; see MemberVerification.Error
	PhaseSkipped  Phase = "skipped" // the member has no result, because it restarted or installed a later snapshot
	PhaseSilent   Phase = "silent"  // the member did not respond
)

// isRunning reports whether the member has yet to finish the verification.
func (p Phase) isRunning() bool {
	return p == PhaseWaiting || p == PhaseHashing || p == PhaseChecking
}

// Damage describes a corrupt record.
type Damage struct{ Table, Key, Error string }

// MemberVerification is one member's result of a verification.
type MemberVerification struct {
	ID, Address string
	UUID        string // ID of the data directory
	Phase       Phase
	// Index is the log index of the Verify entry. In PhaseWaiting and PhaseSkipped it is the
	// member's applied index instead.
	Index uint64
	Hash  string // hash of the logical content in hex; empty until computed
	// Differs is set if Hash differs from the most common hash among the members. If there is a tie
	// for the most common hash, Differs is set for every member that has a hash.
	Differs     bool
	Rows        uint64        // rows hashed so far
	Records     uint64        // records of the state file checked so far
	Steps       uint64        // rises while the member works, even if Rows and Records do not; 0 afterwards
	Damaged     []Damage      // the first corrupt records found
	MoreDamaged int           // number of corrupt records not listed in Damaged
	Took        time.Duration // time spent so far
	Error       string
}

// Verdict is the overall result of a verification.
type Verdict string

// Verdicts in order of precedence: the first that applies is reported.
const (
	VerdictRunning    Verdict = "running"
	VerdictDiffer     Verdict = "differ"     // members hold different content
	VerdictDamaged    Verdict = "damaged"    // a member has corrupt records
	VerdictIncomplete Verdict = "incomplete" // the available hashes match, but some members have no result
	VerdictVerified   Verdict = "verified"   // all hashes match and no record is corrupt
)

// Verification holds the results of all members.
type Verification struct {
	ID      VerificationID
	Index   uint64 // log index at which the members are compared
	Verdict Verdict
	Members []MemberVerification // sorted by member ID
}

// ErrUnknownVerification means that no reachable member has a result for the ID: the ID is wrong, a
// later verification has replaced it, or all members have restarted.
var ErrUnknownVerification = errors.New("raftfsm: no member has a verification with this id")

// computeVerdict compares the members' results and sets Verdict and each member's Differs.
func (v *Verification) computeVerdict() {
	hashes := make(map[string]int)
	most := 0
	for i := range v.Members {
		m := &v.Members[i]
		if m.Phase == PhaseWaiting && m.Index >= v.Index {
			m.Phase = PhaseSkipped
		}
		if m.Phase == PhaseDone && m.Index != v.Index { // the member's result belongs to a different Verify entry
			m.Phase = PhaseSkipped
		}
		if m.Hash != "" && m.Phase != PhaseSkipped {
			hashes[m.Hash]++
			most = max(most, hashes[m.Hash])
		}
	}
	tiedHashCount := 0 // number of distinct hashes that are tied for most common
	for _, count := range hashes {
		if count == most {
			tiedHashCount++
		}
	}
	v.Verdict = VerdictVerified
	worst := func(verdict Verdict) {
		order := []Verdict{VerdictRunning, VerdictDiffer, VerdictDamaged, VerdictIncomplete, VerdictVerified}
		if slices.Index(order, verdict) < slices.Index(order, v.Verdict) {
			v.Verdict = verdict
		}
	}
	for i := range v.Members {
		m := &v.Members[i]
		m.Differs = m.Hash != "" && m.Phase != PhaseSkipped && len(hashes) > 1 && (tiedHashCount > 1 || hashes[m.Hash] < most)
		switch {
		case m.Phase.isRunning():
			worst(VerdictRunning)
		case m.Differs:
			worst(VerdictDiffer)
		case len(m.Damaged) > 0:
			worst(VerdictDamaged)
		case m.Phase != PhaseDone:
			worst(VerdictIncomplete)
		}
	}
}
