package raftfsm

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
)

// A cluster of format 0 may have members of two releases. The second added coarse spans,
// tokens, stream checkpoints and shared request IDs, which must keep working while it
// is upgraded. Neither release reads an entry that enables a format, so for these four
// features the members' reports decide. New features do not belong here.

// legacyFormatKeys are the features that these releases report, and expect from their
// peers, in Heartbeat.Formats.
var legacyFormatKeys = []string{
	"verify", "delete", "quarantine", "set_clock", "sums",
	"coarse", "token", "marked", requestsKey,
}

// requestsKey is reported by members that look up request IDs with storage.PlaceRequest.
const requestsKey = "requests"

// SharesRequests reports whether request IDs may be stored with storage.PlaceRequest.
// It is false while a member is known not to look there: as leader, that member would
// count a retry again.
func (n *Node) SharesRequests() bool {
	return n.FormatEnabled(storage.ClusterFormat1) || !slices.ContainsFunc(n.membersLacking(requestsKey, requestsKey, 1), isTooOld)
}

// legacyBlockers is blockers for a kind of the second release. A member without a
// report is no obstacle if the state already requires that release.
func (n *Node) legacyBlockers(name string) []*FormatError {
	list := n.membersLacking(name, name, 1)
	if len(list) > 0 && n.requiresSecondRelease() {
		return slices.DeleteFunc(list, func(e *FormatError) bool { return e.Silent })
	}
	return list
}

// checkOldLeaderCoarsens returns a *FormatError if the leader may be of the second release
// and drop a coarse span. It does so while a member is silent, unless it has stored one before.
func (n *Node) checkOldLeaderCoarsens() error {
	if n.FormatEnabled(storage.ClusterFormat1) || len(n.db.Coarse()) > 0 {
		return nil
	}
	// Any old member may lead by the time that the request is forwarded.
	if silent := n.membersLacking("coarse", "coarse", 1); len(silent) > 0 && n.oldMember() {
		return silent[0]
	}
	return nil
}

// requiresSecondRelease reports whether the first release cannot read the state.
func (n *Node) requiresSecondRelease() bool {
	return n.db.MarkCount() > 0 || len(n.db.Tokens()) > 0 || len(n.db.Coarse()) > 0
}

// missingLegacyKind returns the name of a kind that a newcomer does not read and that
// may be in the log, or "" if there is none.
func (n *Node) missingLegacyKind(r formatReport) string {
	for _, kind := range slices.Sorted(maps.Keys(gatedKinds)) {
		g := gatedKinds[kind]
		if !slices.Contains(legacyFormatKeys, g.name) || r.formats[g.name] > 0 {
			continue
		}
		if n.requiresSecondRelease() || !slices.ContainsFunc(n.blockers(g), isTooOld) {
			return g.name
		}
	}
	return ""
}
