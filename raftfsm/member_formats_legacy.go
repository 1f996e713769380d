package raftfsm

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
)

// A cluster of format 0 may have members of versions 0.1.0 and 0.2.0. Version 0.2.0 added coarse
// spans, tokens, stream checkpoints and shared request IDs, which must keep working during an
// upgrade. Neither version can read a Format entry, so these four features are gated by the
// members' reports instead. New features do not belong here.

// legacyFormatKeys are the features that versions 0.1.0 and 0.2.0 report, and expect from their
// peers, in Heartbeat.Formats.
var legacyFormatKeys = []string{
	"verify", "delete", "quarantine", "set_clock", "sums",
	"coarse", "token", "marked", requestsKey,
}

// requestsKey is reported by members that look up request IDs with storage.PlaceRequest.
const requestsKey = "requests"

// SharesRequests reports whether request IDs may be stored with storage.PlaceRequest. It is false
// while a member is known not to support that: as leader, it would ingest a retry twice.
func (n *Node) SharesRequests() bool {
	return n.FormatEnabled(storage.ClusterFormat1) || !slices.ContainsFunc(n.membersLackingFormat(requestsKey, requestsKey, 1), isMemberTooOld)
}

// reasonsLegacyKindIsBlocked is blockers for a kind added in version 0.2.0. A member that has not reported its
// formats is ignored if the state already requires that version.
func (n *Node) reasonsLegacyKindIsBlocked(name string) []*FormatError {
	list := n.membersLackingFormat(name, name, 1)
	if len(list) > 0 && n.requiresSecondRelease() {
		return slices.DeleteFunc(list, func(e *FormatError) bool { return e.Silent })
	}
	return list
}

// checkLeaderSupportsCoarseValues returns a *FormatError if the leader may run version 0.2.0 and drop a
// coarse span. That version drops the span while a member is unreachable, unless the state already
// has coarse spans.
func (n *Node) checkLeaderSupportsCoarseValues() error {
	if n.FormatEnabled(storage.ClusterFormat1) || len(n.db.Coarse()) > 0 {
		return nil
	}
	// Any old member may lead by the time that the request is forwarded.
	if silent := n.membersLackingFormat("coarse", "coarse", 1); len(silent) > 0 && n.hasOldMember() {
		return silent[0]
	}
	return nil
}

// requiresSecondRelease reports whether the state contains data that needs version 0.2.0 or later.
func (n *Node) requiresSecondRelease() bool {
	return n.db.MarkCount() > 0 || len(n.db.Tokens()) > 0 || len(n.db.Coarse()) > 0
}

// missingLegacyKind returns the name of a kind of entry that a joining server cannot read and that
// may be in the log, or "".
func (n *Node) missingLegacyKind(r supportedFormats) string {
	for _, kind := range slices.Sorted(maps.Keys(gatedKinds)) {
		g := gatedKinds[kind]
		if !slices.Contains(legacyFormatKeys, g.name) || r.formats[g.name] > 0 {
			continue
		}
		if n.requiresSecondRelease() || !slices.ContainsFunc(n.reasonsKindIsBlocked(g), isMemberTooOld) {
			return g.name
		}
	}
	return ""
}
