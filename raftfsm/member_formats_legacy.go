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

// sharedRequestIDsKey is the key in Heartbeat.Formats with which a member reports that it
// deduplicates requests by their idempotency key, using storage.PlaceRequest.
const sharedRequestIDsKey = "requests"

// SharesRequests reports whether idempotency keys may be stored with storage.PlaceRequest. It is
// false while a member is known to be too old for that function: as leader, such a member would
// ingest a retried request twice.
func (n *Node) SharesRequests() bool {
	return n.FormatEnabled(storage.ClusterFormat1) || !slices.ContainsFunc(n.membersLackingFormat(sharedRequestIDsKey, sharedRequestIDsKey, 1), isMemberTooOld)
}

// reasonsLegacyKindIsBlocked returns an error for each member that may be unable to read a kind of
// log entry that was added in version 0.2.0. A member that has not reported its formats is ignored
// if the state already contains data that requires version 0.2.0.
func (n *Node) reasonsLegacyKindIsBlocked(name string) []*FormatError {
	list := n.membersLackingFormat(name, name, 1)
	if len(list) > 0 && n.stateHasVersion020Data() {
		return slices.DeleteFunc(list, func(e *FormatError) bool { return e.Silent })
	}
	return list
}

// checkLeaderSupportsCoarseValues returns a *FormatError if the leader may run version 0.2.0 and
// fail to record that some values are coarse. Version 0.2.0 silently omits that record while a
// member is unreachable, unless the state already has such records.
func (n *Node) checkLeaderSupportsCoarseValues() error {
	if n.FormatEnabled(storage.ClusterFormat1) || len(n.db.Coarse()) > 0 {
		return nil
	}
	// Check all members, because any old member may be the leader by the time that the request is
	// forwarded.
	if silent := n.membersLackingFormat("coarse", "coarse", 1); len(silent) > 0 && n.hasOldMember() {
		return silent[0]
	}
	return nil
}

// stateHasVersion020Data reports whether the state contains data that needs version 0.2.0 or later.
func (n *Node) stateHasVersion020Data() bool {
	return n.db.MarkCount() > 0 || len(n.db.Tokens()) > 0 || len(n.db.Coarse()) > 0
}

// legacyKindUnsupportedBy returns the name of a kind of entry that a joining server cannot read and
// that may be in the log, or "".
func (n *Node) legacyKindUnsupportedBy(r supportedFormats) string {
	for _, kind := range slices.Sorted(maps.Keys(gatedKinds)) {
		g := gatedKinds[kind]
		if !slices.Contains(legacyFormatKeys, g.name) || r.versionByFormat[g.name] > 0 {
			continue
		}
		if n.stateHasVersion020Data() || !slices.ContainsFunc(n.reasonsKindIsBlocked(g), isMemberTooOld) {
			return g.name
		}
	}
	return ""
}
