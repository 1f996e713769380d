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
	"github.com/distributed-median-tracker/dmt/storage"
)

// A verification is an entry in the log. A member that applies it pins its content
// at that index, which takes as long as a query takes to begin, and goes on; beside
// it, it hashes what is pinned and then checks its file. Each keeps what it found,
// and whoever is asked asks all of them and compares.

// VerificationID names a verification.
type VerificationID [16]byte

// String returns the id in hex.
func (id VerificationID) String() string { return hex.EncodeToString(id[:]) }

// ParseVerificationID is the reverse of String.
func ParseVerificationID(s string) (id VerificationID, err error) {
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != len(id) {
		return id, fmt.Errorf("verification %q: want %d hex digits", s, 2*len(id))
	}
	return VerificationID(b), nil
}

// Phase is how far a member has come with a verification.
type Phase string

// The phases.
const (
	PhaseWaiting  Phase = "waiting"  // has not applied the entry yet
	PhaseHashing  Phase = "hashing"  // its content at the index
	PhaseChecking Phase = "checking" // its file
	PhaseDone     Phase = "done"
	PhaseFailed   Phase = "failed"  // could not be carried out, Error says why
	PhaseSkipped  Phase = "skipped" // is past the entry without a result: it was started again, or got a snapshot
	PhaseSilent   Phase = "silent"  // did not answer
)

// running says whether there is something to wait for.
func (p Phase) running() bool {
	return p == PhaseWaiting || p == PhaseHashing || p == PhaseChecking
}

// Damage is a record that is not what was written.
type Damage struct{ Table, Key, Error string }

// MemberVerification is what one member found.
type MemberVerification struct {
	ID, Address string
	UUID        string // of the data directory; empty for a member from before it was said
	Phase       Phase
	Index       uint64        // of the entry; while waiting or skipped, what the member has applied
	Hash        string        // hex, of the logical content; empty while there is none
	Differs     bool          // from the hash that most members have, or from any where none has most
	Rows        uint64        // that were hashed, so far
	Records     uint64        // of the file that were checked, so far
	Damaged     []Damage      // the first ones
	MoreDamaged int           // beyond those
	Took        time.Duration // so far
	Error       string
}

// Verdict is what a verification amounts to.
type Verdict string

// The verdicts, the worse before the better.
const (
	VerdictRunning    Verdict = "running"
	VerdictDiffer     Verdict = "differ"     // members hold different content
	VerdictDamaged    Verdict = "damaged"    // a member holds damaged records
	VerdictIncomplete Verdict = "incomplete" // those that answered hold the same, others did not answer
	VerdictVerified   Verdict = "verified"   // all hold the same, and no record is damaged
)

// Verification is what all members found.
type Verification struct {
	ID      VerificationID
	Index   uint64 // at which members compare
	Verdict Verdict
	Members []MemberVerification // sorted by id
}

// ErrUnknownVerification says that no member that answers knows a verification: it
// never was, another one took its place, or they were all started again.
var ErrUnknownVerification = errors.New("raftfsm: no member knows this verification")

// verifications is the latest one here, and what its members found.
type verifications struct {
	asking chan struct{} // holds a token while a call starts one
	faults verifyFaults

	mu     sync.Mutex // guards latest and its field found
	latest *verification
}

// verification is one, on this member.
type verification struct {
	id     VerificationID
	began  time.Time
	cancel context.CancelFunc
	found  MemberVerification
}

// Verify begins a verification on every member, and returns its name and index. While
// one is under way it returns that one. Only the leader accepts; others return a
// NotLeaderError.
func (n *Node) Verify(ctx context.Context) (VerificationID, uint64, error) {
	select {
	case n.verify.asking <- struct{}{}:
		defer func() { <-n.verify.asking }()
	case <-ctx.Done():
		return VerificationID{}, 0, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	}
	if id, found, ok := n.verify.last(); ok && found.Phase.running() && n.leads() {
		return id, found.Index, nil
	}
	var id VerificationID
	_, _ = rand.Read(id[:]) // never fails: it ends the process instead
	err := n.command(ctx, codec.KindVerify, func(clockMs int64) []byte { return codec.EncodeVerify(clockMs, id) })
	if err != nil {
		return id, 0, err
	}
	got, found, ok := n.verify.last()
	if !ok || got != id {
		return id, 0, fmt.Errorf("%w: another one took its place", ErrUnknownVerification)
	}
	return id, found.Index, nil
}

// beginVerification is called by the state machine when it has applied the entry at
// index, and nothing after it.
func (n *Node) beginVerification(id VerificationID, index uint64) {
	ctx, cancel := context.WithCancel(n.ctx)
	v := &verification{id: id, began: time.Now(), cancel: cancel}
	v.found = MemberVerification{Phase: PhaseHashing, Index: index}
	n.verify.mu.Lock()
	if old := n.verify.latest; old != nil {
		old.cancel()
	}
	n.verify.latest = v
	n.verify.mu.Unlock()
	pin, err := n.db.Pin(ctx)
	if err == nil && pin.Index() != index {
		pin.Close()
		err = fmt.Errorf("raftfsm: the state is at %d", pin.Index())
	}
	if err != nil {
		n.verify.update(v, failed(err))
		cancel()
		return
	}
	n.log.Info("verification begins", "verification", id.String(), "index", index)
	started := n.calls.start(func() {
		defer cancel()
		n.runVerification(ctx, v, pin)
	})
	if !started { // closing
		cancel()
		pin.Close()
	}
}

func failed(err error) func(*MemberVerification) {
	return func(m *MemberVerification) { m.Phase, m.Error = PhaseFailed, err.Error() }
}

// runVerification hashes what is pinned, then checks the file.
func (n *Node) runVerification(ctx context.Context, v *verification, pin *storage.Pin) {
	sum, rows, err := pin.Hash(ctx, func(rows uint64) {
		n.verify.update(v, func(m *MemberVerification) { m.Rows = rows })
	})
	pin.Close()
	var damaged *storage.DamagedError
	if err != nil && !errors.As(err, &damaged) {
		n.verify.update(v, failed(err))
		return
	}
	n.verify.update(v, func(m *MemberVerification) {
		m.Phase, m.Rows = PhaseChecking, rows
		if err == nil {
			m.Hash = hex.EncodeToString(sum[:])
		} else {
			m.Error = "no hash: " + err.Error()
		}
	})
	report, err := n.db.Check(ctx, func(records uint64) {
		n.verify.update(v, func(m *MemberVerification) { m.Records = records })
	})
	if err != nil {
		n.verify.update(v, failed(err))
		return
	}
	if damaged != nil && len(report.Damaged) == 0 {
		report.Damaged = append(report.Damaged, damaged)
	}
	n.verify.update(v, func(m *MemberVerification) {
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

func (t *verifications) update(v *verification, change func(*MemberVerification)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change(&v.found)
	v.found.Took = time.Since(v.began)
}

// last returns the latest verification here.
func (t *verifications) last() (id VerificationID, found MemberVerification, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.latest == nil {
		return id, found, false
	}
	v := t.latest
	found = v.found
	if found.Phase.running() {
		found.Took = time.Since(v.began)
	}
	found.Damaged = slices.Clone(found.Damaged)
	return v.id, found, true
}

// HandleVerification tells another member what this one found. Of a verification
// that it knows nothing of it says how far it is, as waiting.
func (n *Node) HandleVerification(id VerificationID) MemberVerification {
	// A member past the entry without a verification counts as skipped. So the index is read
	// first, and is not that of the state, which moves before the verification begins.
	index := n.logs.Committed()
	last, found, ok := n.verify.last()
	if !ok || last != id {
		found = MemberVerification{Phase: PhaseWaiting, Index: index}
	}
	found.ID, found.UUID, found.Address = n.ident.ID, n.ident.UUID, n.o.Address
	return found
}

// Verification asks all members what they found, and compares. Any member can be
// asked, at any time.
func (n *Node) Verification(ctx context.Context, id VerificationID) (Verification, error) {
	servers := n.servers()
	found := make([]MemberVerification, len(servers))
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for i, s := range servers {
		wg.Go(func() { found[i] = n.askVerification(ctx, s, id) })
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
	v.judge()
	return v, nil
}

func (n *Node) askVerification(ctx context.Context, s raft.Server, id VerificationID) MemberVerification {
	if s.ID == n.server {
		return n.HandleVerification(id)
	}
	member, uuid := splitServerID(s.ID)
	m, err := MemberVerification{}, errors.New("raftfsm: no way to reach members")
	if n.o.Peers != nil {
		m, err = n.o.Peers.Verification(ctx, string(s.Address), id)
	}
	switch {
	case err != nil:
	case m.ID != member:
		err = fmt.Errorf("member %q answered", m.ID)
	case m.UUID != "" && m.UUID != uuid:
		err = errors.New("it runs on another data directory than the one that has its vote")
	}
	if err != nil {
		return MemberVerification{ID: member, Address: string(s.Address), Phase: PhaseSilent, Error: err.Error()}
	}
	m.Address = string(s.Address)
	return m
}

// judge compares what the members found.
func (v *Verification) judge() {
	hashes := make(map[string]int)
	most := 0
	for i := range v.Members {
		m := &v.Members[i]
		if m.Phase == PhaseWaiting && m.Index >= v.Index {
			m.Phase = PhaseSkipped
		}
		if m.Phase == PhaseDone && m.Index != v.Index { // not the same entry
			m.Phase = PhaseSkipped
		}
		if m.Hash != "" && m.Phase != PhaseSkipped {
			hashes[m.Hash]++
			most = max(most, hashes[m.Hash])
		}
	}
	leaders := 0 // hashes that as many members have as any other
	for _, count := range hashes {
		if count == most {
			leaders++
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
		m.Differs = m.Hash != "" && m.Phase != PhaseSkipped && len(hashes) > 1 && (leaders > 1 || hashes[m.Hash] < most)
		switch {
		case m.Phase.running():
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
