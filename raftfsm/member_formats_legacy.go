package raftfsm

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
)

// A cluster of format 0 may have members of versions 0.1.0 and 0.2.0. Version 0.2.0 added four
// features that must keep working during an upgrade: coarse values, tokens, stream checkpoints and
// idempotency keys that all members share. Neither version can read the log entry that enables a
// cluster format. So each of these features is allowed when all members report that they support
// it. New features do not belong here.

// legacyFormatKeys are the features that versions 0.1.0 and 0.2.0 report, and expect from their
// peers, in Heartbeat.Formats.
var legacyFormatKeys = []string{
	"verify", "delete", "quarantine", "set_clock", "sums",
	"coarse", "token", "marked", sharedRequestIDsKey,
}

// sharedRequestIDsKey is a key in Heartbeat.Formats. A member reports this key if it can
// deduplicate requests by idempotency keys that all members share (storage.PlaceRequest).
const sharedRequestIDsKey = "requests"

// SharesRequests reports whether idempotency keys may be stored in the form that all members share
// (storage.PlaceRequest). It is false while a member is known to be too old for that form. As
// leader, such a member would ingest a retried request twice.
func (n *Node) SharesRequests() bool {
	return n.FormatEnabled(storage.ClusterFormat1) || !slices.ContainsFunc(n.membersLackingFormat(sharedRequestIDsKey, sharedRequestIDsKey, 1), isMemberTooOld)
}

// membersLackingLegacyFeature returns an error for each member that may not support the named
// feature of version 0.2.0. A member that has not reported its features is assumed to support it if
// the state already contains data that needs version 0.2.0.
func (n *Node) membersLackingLegacyFeature(name string) []*FormatError {
	list := n.membersLackingFormat(name, name, 1)
	if len(list) > 0 && n.stateNeedsRelease020() {
		return slices.DeleteFunc(list, func(e *FormatError) bool { return e.Silent })
	}
	return list
}

// checkLeaderSupportsCoarseValues returns a *FormatError if the leader might ingest coarse values
// without recording their time span. A leader of version 0.2.0 silently does that while a member is
// unreachable, unless the state already has such a span.
func (n *Node) checkLeaderSupportsCoarseValues() error {
	if n.FormatEnabled(storage.ClusterFormat1) || len(n.db.Coarse()) > 0 {
		return nil
	}
	// Check all members, because the leader may change before the request is forwarded to it.
	if silent := n.membersLackingFormat("coarse", "coarse", 1); len(silent) > 0 && n.hasMemberOnOlderVersion() {
		return silent[0]
	}
	return nil
}

// stateNeedsRelease020 reports whether the state contains data that needs version 0.2.0 or later.
func (n *Node) stateNeedsRelease020() bool {
	return n.db.MarkCount() > 0 || len(n.db.Tokens()) > 0 || len(n.db.Coarse()) > 0
}

// entryKindUnreadableByJoiner returns the name of a kind of entry that a joining server cannot read
// and that may be in the log, or "".
func (n *Node) entryKindUnreadableByJoiner(r supportedFormats) string {
	for _, kind := range slices.Sorted(maps.Keys(gatedKinds)) {
		g := gatedKinds[kind]
		if !slices.Contains(legacyFormatKeys, g.name) || r.maxVersionByFormatName[g.name] > 0 {
			continue
		}
		if n.stateNeedsRelease020() || !slices.ContainsFunc(n.membersBlockingEntryKind(g), isMemberTooOld) {
			return g.name
		}
	}
	return ""
}
