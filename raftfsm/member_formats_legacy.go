package raftfsm

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
)

// This file supports upgrades from versions 0.1.0 and 0.2.0, which predate cluster formats. A
// cluster stays at format 0 while it has a member of either version.
//
// Version 0.2.0 added four features: coarse values, tokens, stream checkpoints, and idempotency
// keys that are valid on all members. These features must keep working at format 0. So each is
// allowed as soon as all members report that they support it. New features do not belong here.

// legacyFormatKeys are the feature names that versions 0.1.0 and 0.2.0 use as keys of
// Heartbeat.Formats. Members of these versions expect the keys from newer peers too.
var legacyFormatKeys = []string{
	"verify", "delete", "quarantine", "set_clock", "sums",
	"coarse", "token", "marked", sharedRequestIDsKey,
}

// sharedRequestIDsKey is the key in Heartbeat.Formats for replicated idempotency keys. With this
// feature, any member recognises the retry of a request; see storage.PlaceRequest.
const sharedRequestIDsKey = "requests"

// SharesRequests reports whether idempotency keys may be replicated, so that any member recognises
// the retry of a request; see storage.PlaceRequest. It returns false while a member is known to be
// too old for that feature. If such a member became the leader, it would ingest a retried request
// twice.
func (n *Node) SharesRequests() bool {
	return n.FormatEnabled(storage.ClusterFormat1) || !slices.ContainsFunc(n.membersLackingFormat(sharedRequestIDsKey, sharedRequestIDsKey, 1), isMemberTooOld)
}

// membersLackingLegacyFeature returns an error for each member that may lack the named feature of
// version 0.2.0. If the state already needs version 0.2.0, unreachable members are assumed to have
// the feature.
func (n *Node) membersLackingLegacyFeature(name string) []*FormatError {
	list := n.membersLackingFormat(name, name, 1)
	if len(list) > 0 && n.stateNeedsVersion0_2() {
		return slices.DeleteFunc(list, func(e *FormatError) bool { return e.Silent })
	}
	return list
}

// checkLeaderSupportsCoarseValues returns a *FormatError if it is unsafe to send coarse values to
// the leader. The risk is a leader of version 0.2.0. While a member is unreachable, such a leader
// ingests coarse values but silently fails to record their time span. There is no risk once the
// state has recorded any such span.
func (n *Node) checkLeaderSupportsCoarseValues() error {
	if n.FormatEnabled(storage.ClusterFormat1) || len(n.db.Coarse()) > 0 {
		return nil
	}
	// Check every member, not only the leader: another member may be the leader by the time the
	// request arrives.
	if silent := n.membersLackingFormat("coarse", "coarse", 1); len(silent) > 0 && n.hasMemberOnOlderVersion() {
		return silent[0]
	}
	return nil
}

// stateNeedsVersion0_2 reports whether the state contains data that needs version 0.2.0 or later.
func (n *Node) stateNeedsVersion0_2() bool {
	return n.db.MarkCount() > 0 || len(n.db.Tokens()) > 0 || len(n.db.Coarse()) > 0
}

// entryKindUnreadableByJoiner checks whether a joining server with the formats r can read the log.
// It returns "" if so, and otherwise the name of a kind of entry that the server does not support.
func (n *Node) entryKindUnreadableByJoiner(r supportedFormats) string {
	for _, kind := range slices.Sorted(maps.Keys(gatedKinds)) {
		g := gatedKinds[kind]
		if !slices.Contains(legacyFormatKeys, g.name) || r.maxVersionByFormatName[g.name] > 0 {
			continue
		}
		if n.stateNeedsVersion0_2() || !slices.ContainsFunc(n.membersBlockingEntryKind(g), isMemberTooOld) {
			return g.name
		}
	}
	return ""
}
