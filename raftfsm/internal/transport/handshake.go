package transport

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// Handshake is the state that two members compare before they exchange Raft messages.
// It reveals a peer that has lost data, which Raft itself assumes never happens.
type Handshake struct {
	Epoch     string        // changes when the cluster is recovered or restored; empty for the first epoch
	Committed Fingerprint   // index, term and checksum of an entry known to be committed
	Tail      []Fingerprint // index, term and checksum of up to MaxTail entries after the last committed entry
}

// MaxTail limits the length of Handshake.Tail. A leader has no more uncommitted entries in flight
// than this.
const MaxTail = 64

// Fingerprint distinguishes a log entry from a different one at the same index. The
// zero value stands for an unknown entry.
type Fingerprint struct {
	Index, Term uint64
	Sum         uint32 // CRC-32C of the data
}

// String formats the fingerprint as it appears in headers.
func (f Fingerprint) String() string { return fmt.Sprintf("%d %d %08x", f.Index, f.Term, f.Sum) }

func parseFingerprint(text string) (f Fingerprint, err error) {
	_, err = fmt.Sscanf(text, "%d %d %x", &f.Index, &f.Term, &f.Sum)
	return f, err
}

// headers encodes the handshake as HTTP header names and values.
func (hs Handshake) headers() [][2]string {
	tail := lists.Map(hs.Tail, Fingerprint.String)
	return [][2]string{{headerEpoch, hs.Epoch}, {headerCommitted, hs.Committed.String()}, {headerTail, strings.Join(tail, ",")}}
}

func parseHandshake(h http.Header) (hs Handshake, err error) {
	hs.Epoch = h.Get(headerEpoch)
	if text := h.Get(headerCommitted); text != "" {
		hs.Committed, err = parseFingerprint(text)
	}
	if text := h.Get(headerTail); text != "" && err == nil {
		for part := range strings.SplitSeq(text, ",") {
			f, perr := parseFingerprint(part)
			if err = perr; err != nil || len(hs.Tail) == MaxTail {
				break
			}
			hs.Tail = append(hs.Tail, f)
		}
	}
	return hs, err
}

// checkRelease returns a *release.TooOldError unless the peer's headers state a supported release.
func checkRelease(peer raft.ServerID, h http.Header) error {
	return release.CheckPeer("member "+roster.MemberID(peer), h.Get(release.Header))
}
