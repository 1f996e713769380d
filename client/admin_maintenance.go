package client

import (
	"context"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// Values of Verification.Verdict.
const (
	VerdictRunning    = "running"
	VerdictVerified   = "verified"   // all members have the same content, and no record is corrupt
	VerdictIncomplete = "incomplete" // a member returned no result
	VerdictDamaged    = "damaged"    // a member has corrupt records
	VerdictDiffer     = "differ"     // members have different content
)

// Verification is the progress and result of a consistency check across members; see Client.Verify.
type Verification struct {
	ID      string
	Index   uint64 // log index at which the members' states are compared
	Verdict string // one of the Verdict constants
	Members []MemberVerification
}

// MemberVerification is the progress and result of a verification on one member.
type MemberVerification struct {
	ID, Address string

	// Phase is "waiting", "hashing", "checking", "done", "failed", "skipped" or "silent". A member
	// is "skipped" if it passed the log index without a result, because it restarted or installed a
	// snapshot, and "silent" if it did not respond.
	Phase   string
	Index   uint64
	Hash    string // hash of the member's content in hex; empty until computed
	Differs bool   // Hash differs from the most common hash of all members

	Rows, Records uint64          // number of rows hashed and of records checked
	Steps         uint64          // rises while the member works, even if Rows and Records do not; 0 afterwards
	Damaged       []DamagedRecord // the first corrupt records found
	DamagedCount  uint64          // total number of corrupt records
	Took          time.Duration
	Error         string // reason why the result or the hash is missing
}

// DamagedRecord identifies a corrupt record in a member's state file.
type DamagedRecord struct {
	Table, Key, Error string
}

// Verify starts a consistency check. Every member hashes its state at the same log index and
// verifies all stored checksums, while it keeps serving queries and writes. Verify returns an ID
// for Client.Verification, and the log index. If a check is already running, Verify returns that
// check's ID and index.
func (c *Client) Verify(ctx context.Context) (id string, index uint64, err error) {
	r, err := callUnary(ctx, c, (*member).Verify, &dmtv1.VerifyRequest{})
	return r.GetId(), r.GetIndex(), err
}

// Verification returns the progress and result of the check with the given ID. The cluster keeps
// only the most recent check.
func (c *Client) Verification(ctx context.Context, id string) (*Verification, error) {
	r, err := callUnary(ctx, c, (*member).Verification, &dmtv1.VerificationRequest{Id: id})
	if err != nil {
		return nil, err
	}
	v := &Verification{ID: r.GetId(), Index: r.GetIndex(), Verdict: r.GetVerdict()}
	for _, m := range r.GetMembers() {
		found := MemberVerification{
			ID: m.GetId(), Address: m.GetAddress(), Phase: m.GetPhase(), Index: m.GetIndex(), Hash: m.GetHash(), Differs: m.GetDiffers(),
			Rows: m.GetRows(), Records: m.GetRecords(), Steps: m.GetSteps(), DamagedCount: m.GetDamagedCount(),
			Took: time.Duration(m.GetTookMs()) * time.Millisecond, Error: m.GetError(),
		}
		for _, d := range m.GetDamaged() {
			found.Damaged = append(found.Damaged, DamagedRecord{Table: d.GetTable(), Key: d.GetKey(), Error: d.GetError()})
		}
		v.Members = append(v.Members, found)
	}
	return v, nil
}

// Compaction is the result of Client.Compact.
type Compaction struct {
	ID            string // ID of the compacted member
	Before, After int64  // size of the state file in bytes
	Took          time.Duration

	// Incomplete, if not empty, says why the member may still hold the names of deleted label sets and nodes.
	Incomplete string
}

// Compact rewrites a member's files without their unused space, and without the names of the label sets and
// nodes whose values have all been deleted. It returns when that is done. It acts on the member at
// the first address passed to New, which keeps serving queries and writes meanwhile. It returns
// ErrUnavailable if the member does not respond for 30 s.
func (c *Client) Compact(ctx context.Context) (Compaction, error) {
	return c.CompactWithProgress(ctx, nil)
}

// CompactWithProgress is Compact. While the member works, it calls progress every few seconds with the size of
// the copy so far. progress may be nil.
func (c *Client) CompactWithProgress(ctx context.Context, progress func(copiedBytes int64)) (Compaction, error) {
	r, err := internalClient{c}.Compact(ctx, 0, func(r *dmtv1.CompactResponse) {
		if progress != nil {
			progress(r.GetBytesCopied())
		}
	})
	if err != nil {
		return Compaction{}, err
	}

	return Compaction{
		ID: r.GetId(), Before: r.GetBytesBefore(), After: r.GetBytesAfter(), Took: time.Duration(r.GetTookMs()) * time.Millisecond,
		Incomplete: r.GetIncomplete(),
	}, nil
}

func (c internalClient) Compact(ctx context.Context, run uint64, progress func(*dmtv1.CompactResponse)) (*dmtv1.CompactResponse, error) {
	target := c.conn.members.firstConfigured
	for {
		// The member responds every few seconds while it works. The timeout bounds one poll, and
		// ctx bounds the whole compaction.
		pollCtx, cancel := context.WithTimeout(ctx, callTimeout)
		r, err := callUnaryFunc(pollCtx, c.Client, func(ctx context.Context, _ *member) (*dmtv1.CompactResponse, error) {
			return target.Compact(ctx, &dmtv1.CompactRequest{Run: run})
		})
		cancel()
		if err != nil || r.GetDone() {
			return r, err
		}
		run = r.GetRun()
		progress(r)
	}
}
