package raftfsm

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A verification compares the content of all members at one log index. On applying a Verify entry,
// each member opens a consistent view of its state, which costs as much as starting a query. In the
// background the member hashes that view and then checks its state file for corruption. Each member
// keeps its result in memory, and any member can collect and compare the results.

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
	UUID        string // ID of the data directory; empty if the member is too old to report it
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

// verificationTracker holds this member's latest verification, and the faults that verifications
// have found on any member.
type verificationTracker struct {
	startSem chan struct{} // semaphore held while Verify starts a verification
	faults   verificationFaults

	mu     sync.Mutex // guards latest and latest.result
	latest *verification
}

// verification is the local state of one verification.
type verification struct {
	id        VerificationID
	startedAt time.Time
	cancel    context.CancelFunc
	result    MemberVerification
}

// Verify starts a verification on all members and returns its ID and log index. If a verification
// is already running, Verify returns that verification's ID and index instead. Followers return a
// NotLeaderError.
func (n *Node) Verify(ctx context.Context) (VerificationID, uint64, error) {
	select {
	case n.verifications.startSem <- struct{}{}:
		defer func() { <-n.verifications.startSem }()
	case <-ctx.Done():
		return VerificationID{}, 0, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	}
	if id, found, ok := n.verifications.latestResult(); ok && found.Phase.isRunning() && n.isActiveLeader() {
		return id, found.Index, nil
	}
	var id VerificationID
	_, _ = rand.Read(id[:]) // crypto/rand.Read never returns an error
	err := n.commitCommand(ctx, codec.KindVerify, func(clockMs int64) []byte { return codec.EncodeVerify(clockMs, id) })
	if err != nil {
		return id, 0, err
	}
	got, found, ok := n.verifications.latestResult()
	if !ok || got != id {
		return id, 0, fmt.Errorf("%w: a later verification has replaced the requested one", ErrUnknownVerification)
	}
	return id, found.Index, nil
}

// beginVerification opens a consistent view of the state and starts checking it in the background.
// The state machine calls it right after applying the Verify entry at index.
func (n *Node) beginVerification(id VerificationID, index uint64) {
	ctx, cancel := context.WithCancel(n.ctx)
	v := &verification{id: id, startedAt: time.Now(), cancel: cancel}
	v.result = MemberVerification{Phase: PhaseHashing, Index: index}
	n.verifications.mu.Lock()
	if old := n.verifications.latest; old != nil {
		old.cancel()
	}
	n.verifications.latest = v
	n.verifications.mu.Unlock()
	pin, err := n.db.Pin(ctx)
	if err == nil && pin.Index() != index {
		pin.Close()
		err = fmt.Errorf("raftfsm: cannot verify the state as of the Verify entry: the state is at index %d instead", pin.Index())
	}
	if err != nil {
		n.verifications.updateResult(v, markFailedWith(err))
		cancel()
		return
	}
	n.log.Info("verification begins", "verification", id.String(), "index", index)
	started := n.goroutinesUsingRaft.start(func() {
		defer cancel()
		n.runVerification(ctx, v, pin)
	})
	if !started { // the member is shutting down
		cancel()
		pin.Close()
	}
}

func markFailedWith(err error) func(*MemberVerification) {
	return func(m *MemberVerification) { m.Phase, m.Error = PhaseFailed, err.Error() }
}

// runVerification performs this member's part of a verification. It hashes the state as of the
// Verify entry, which it reads through pin. Then it checks the state file for corruption.
func (n *Node) runVerification(ctx context.Context, v *verification, pin *storage.Pin) {
	sum, rows, err := pin.Hash(ctx, func(rows uint64) {
		n.verifications.updateResult(v, func(m *MemberVerification) { m.Rows = rows })
	})
	pin.Close()
	var damaged *storage.DamagedError
	if err != nil && !errors.As(err, &damaged) {
		n.verifications.updateResult(v, markFailedWith(err))
		return
	}
	n.verifications.updateResult(v, func(m *MemberVerification) {
		m.Phase, m.Rows = PhaseChecking, rows
		if err == nil {
			m.Hash = hex.EncodeToString(sum[:])
		} else {
			m.Error = "no hash: " + err.Error()
		}
	})
	report, err := n.db.Check(ctx, func(records uint64) {
		n.verifications.updateResult(v, func(m *MemberVerification) { m.Records = records })
	})
	if err != nil {
		n.verifications.updateResult(v, markFailedWith(err))
		return
	}
	if damaged != nil && len(report.Damaged) == 0 {
		report.Damaged = append(report.Damaged, damaged)
	}
	n.verifications.updateResult(v, func(m *MemberVerification) {
		m.Phase, m.Records, m.MoreDamaged = PhaseDone, report.Records, report.More
		for _, d := range report.Damaged {
			m.Damaged = append(m.Damaged, Damage{d.Table, d.Key, d.Err.Error()})
		}
	})
	for _, d := range report.Damaged {
		n.log.Error("damaged record", "verification", v.id.String(), "error", d)
	}
	n.log.Info("verification done", "verification", v.id.String(), "rows", rows, "records", report.Records, "damaged", len(report.Damaged)+report.More)
}

func (t *verificationTracker) updateResult(v *verification, change func(*MemberVerification)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change(&v.result)
	v.result.Took = time.Since(v.startedAt)
}

// latestResult returns the ID and a copy of the result of the latest local verification.
func (t *verificationTracker) latestResult() (id VerificationID, found MemberVerification, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.latest == nil {
		return id, found, false
	}
	v := t.latest
	found = v.result
	if found.Phase.isRunning() {
		found.Took = time.Since(v.startedAt)
	}
	found.Damaged = slices.Clone(found.Damaged)
	return v.id, found, true
}

// HandleVerification responds to a peer that requests this member's result of a verification. If
// the ID is unknown, the response has PhaseWaiting and this member's applied index.
func (n *Node) HandleVerification(id VerificationID) MemberVerification {
	// Read the index before the result. If the caller sees an index after the Verify entry but no
	// result, it concludes that this member skipped the verification. Storage's applied index would
	// be wrong here, because it advances before the verification is registered.
	index := n.logStore.Committed()
	last, found, ok := n.verifications.latestResult()
	if !ok || last != id {
		found = MemberVerification{Phase: PhaseWaiting, Index: index}
	}
	found.ID, found.UUID, found.Address = n.id, n.uuid, n.o.Address
	return found
}

// Verification collects the results of the verification id from all members and compares them. It
// works on any member, also while the verification is running.
func (n *Node) Verification(ctx context.Context, id VerificationID) (Verification, error) {
	servers := n.currentServers()
	found := make([]MemberVerification, len(servers))
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for i, s := range servers {
		wg.Go(func() { found[i] = n.fetchVerification(ctx, s, id) })
	}
	wg.Wait()
	v := Verification{ID: id, Members: found}
	for _, m := range found {
		if m.Phase != PhaseSilent && m.Phase != PhaseWaiting {
			v.Index = m.Index
		}
	}
	if v.Index == 0 {
		return v, ErrUnknownVerification
	}
	slices.SortFunc(v.Members, func(a, b MemberVerification) int { return strings.Compare(a.ID, b.ID) })
	v.computeVerdict()
	return v, nil
}

func (n *Node) fetchVerification(ctx context.Context, s raft.Server, id VerificationID) MemberVerification {
	if s.ID == n.localID {
		return n.HandleVerification(id)
	}
	member, uuid := roster.Split(s.ID)
	m, err := MemberVerification{}, errors.New("raftfsm: cannot reach members: Options.Peers is not set")
	if n.o.Peers != nil {
		m, err = n.o.Peers.Verification(ctx, string(s.Address), id)
	}
	switch {
	case err != nil:
	case m.ID != member:
		err = fmt.Errorf("a different member, %q, responded at the member's address", m.ID)
	case m.UUID != "" && m.UUID != uuid:
		err = errors.New("the member runs on another data directory than the one it joined with")
	}
	if err != nil {
		return MemberVerification{ID: member, Address: string(s.Address), Phase: PhaseSilent, Error: err.Error()}
	}
	m.Address = string(s.Address)
	return m
}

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
