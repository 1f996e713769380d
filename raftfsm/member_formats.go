package raftfsm

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A member stops if it cannot read a log entry. So a new kind of entry may be written only after
// all members are upgraded. The leader then enables a new cluster format (storage.ClusterFormat) in
// the replicated state. Invariants:
//
//  - The leader enables a format only if every member, voter or not, has just reported support for
//    it. An earlier report does not count: the member may have been downgraded since.
//  - A server joins only if it supports the enabled format.
//  - No server joins while a format is being enabled.
//  - An enabled format may be used even while members are unreachable.
//
// member_formats_legacy.go handles clusters of format 0. DESIGN.md explains how to add a format.

// formatGatedEntryKind is a kind of entry that requires a minimum cluster format.
type formatGatedEntryKind struct {
	name      string // name shown in errors and in the status
	minFormat storage.ClusterFormat
}

// gatedKinds maps kinds of log entry to the cluster format that they require. The kinds of version
// 0.1.0, KindFormat and KindInitFormat require no format and are not listed.
var gatedKinds = map[byte]formatGatedEntryKind{
	codec.KindCoarse: {"coarse", storage.ClusterFormat1},
	codec.KindToken:  {"token", storage.ClusterFormat1},
	codec.KindMarked: {"marked", storage.ClusterFormat1},

	codec.KindStreams: {"streams", storage.ClusterFormat2},
}

// Keys of Heartbeat.Formats.
const (
	clusterFormatKey = "cluster_format"
	stateFileKey     = "state_file"
)

// formatPollInterval is the interval at which members poll each other during an upgrade.
// A longer one delays the new format; a shorter one costs more requests.
const formatPollInterval = 500 * time.Millisecond

// FormatError reports that a member is too old for an entry, or that its version is unknown.
// Nothing was written.
type FormatError struct {
	Entry string // name of the kind of log entry, such as "coarse"
	// Member is the ID of the member that is too old. It is empty if all members are upgraded and
	// the leader has yet to raise the cluster format.
	Member  string
	Address string
	Version string // program version of the member, if known

	// Silent is set if the member does not respond, so that its supported formats are unknown.
	Silent bool
}

func (e *FormatError) Error() string {
	switch {
	case e.Member == "":
		return fmt.Sprintf("raftfsm: %q entries are not enabled yet: try again", e.Entry)
	case e.Silent:
		return fmt.Sprintf("raftfsm: %q entries: member %q at %s has not reported yet whether it supports them; start it, or remove it", e.Entry, e.Member, e.Address)
	}
	return fmt.Sprintf("raftfsm: %q entries: member %q at %s is too old for them (version %q): update it first", e.Entry, e.Member, e.Address, e.Version)
}

// FormatEnabled reports whether the local state has cluster format f or a later one,
// which means that all members support it. It is cheap enough for every request.
func (n *Node) FormatEnabled(f storage.ClusterFormat) bool {
	c, _ := n.db.Cluster()
	return c.Format >= f
}

// reportedFormats returns the formats that this member reports as supported, for Heartbeat.Formats.
func (n *Node) reportedFormats() map[string]uint32 {
	if n.o.reportedFormats != nil {
		return n.o.reportedFormats
	}
	formats := map[string]uint32{stateFileKey: storage.FormatVersion, clusterFormatKey: uint32(storage.LatestClusterFormat())}
	for _, name := range legacyFormatKeys {
		formats[name] = 1
	}
	return formats
}

// highestSupportedClusterFormat returns the highest cluster format that this member supports.
func (n *Node) highestSupportedClusterFormat() storage.ClusterFormat {
	return storage.ClusterFormat(n.reportedFormats()[clusterFormatKey])
}

// supportedFormats lists the formats that a member supports, and its program version.
type supportedFormats struct {
	maxVersionByFormatName map[string]uint32
	programVersion         string
}

func (f supportedFormats) clusterFormat() storage.ClusterFormat {
	return storage.ClusterFormat(f.maxVersionByFormatName[clusterFormatKey])
}

// supportedFormatsByMember holds the formats that each member has last reported. A published map is
// never modified; an update replaces it.
type supportedFormatsByMember = map[raft.ServerID]supportedFormats

func (n *Node) supportedFormatsOf(server raft.ServerID) (r supportedFormats, known bool) {
	if server == n.localID {
		return supportedFormats{n.reportedFormats(), n.o.Version}, true
	}
	if reports := n.peerFormats.Load(); reports != nil {
		r, known = (*reports)[server]
	}
	return r, known
}

// membersLackingFormat returns an error for each member whose reported Heartbeat.Formats[key] is
// missing or below version. The argument entry is copied to FormatError.Entry.
func (n *Node) membersLackingFormat(entry, key string, version uint32) (list []*FormatError) {
	for _, s := range n.currentServers() {
		if r, known := n.supportedFormatsOf(s.ID); r.maxVersionByFormatName[key] < version {
			id := roster.MemberID(s.ID)
			list = append(list, &FormatError{Entry: entry, Member: id, Address: string(s.Address), Version: r.programVersion, Silent: !known})
		}
	}
	return list
}

func isMemberTooOld(e *FormatError) bool { return !e.Silent }

// membersBlockingEntryKind returns nil if log entries of the kind g may be written. Otherwise it
// returns an error for each member that is too old or unreachable.
func (n *Node) membersBlockingEntryKind(g formatGatedEntryKind) []*FormatError {
	if n.FormatEnabled(g.minFormat) {
		return nil
	}
	if slices.Contains(legacyFormatKeys, g.name) {
		return n.membersLackingLegacyFeature(g.name)
	}
	if list := n.membersLackingFormat(g.name, clusterFormatKey, uint32(g.minFormat)); len(list) > 0 {
		return list
	}
	return []*FormatError{{Entry: g.name, Silent: true}}
}

// checkEntryKindAllowed returns a *FormatError if a kind of entry cannot be written now.
func (n *Node) checkEntryKindAllowed(kind byte) error {
	if g, gated := gatedKinds[kind]; gated {
		return n.checkMembersSupportEntryKind(g)
	}
	return nil
}

// CheckStreams returns a *FormatError until storage.ClusterFormat2 is enabled. Stream updates need
// that format for their optional fields, such as the sender's record.
func (n *Node) CheckStreams() error { return n.checkEntryKindAllowed(codec.KindStreams) }

// checkMembersSupportEntryKind returns a *FormatError unless all members are known to support the
// given kind of log entry.
func (n *Node) checkMembersSupportEntryKind(g formatGatedEntryKind) error {
	if list := n.membersBlockingEntryKind(g); len(list) > 0 {
		return list[0]
	}
	return nil
}

// checkJoinerFormats rejects a server that could not read the log or a snapshot.
func (n *Node) checkJoinerFormats(j Join, r supportedFormats) error {
	entry := clusterFormatKey
	if c, _ := n.db.Cluster(); r.clusterFormat() >= c.Format {
		entry = n.entryKindUnreadableByJoiner(r)
	}
	if entry == "" {
		return nil
	}
	return &FormatError{Entry: entry, Member: j.ID, Address: j.Address, Version: r.programVersion}
}

// HeldBack describes a feature that must wait for an upgrade. Its kind of log entry cannot be
// written while some members are too old or unreachable.
type HeldBack struct {
	Entry   string   // name of the kind; "cluster_format" is the entry that completes an upgrade
	Members []string // sorted IDs of the members that are too old or do not respond
}

// formatUpgradeEntryKind describes the log entry that enables the highest cluster format of this
// program.
func (n *Node) formatUpgradeEntryKind() formatGatedEntryKind {
	return formatGatedEntryKind{clusterFormatKey, n.highestSupportedClusterFormat()}
}

// entryKindsAwaitingUpgrade returns the kinds of log entry that cannot be written yet because
// members are too old or unreachable. The result is sorted by name.
func (n *Node) entryKindsAwaitingUpgrade() []HeldBack {
	var list []HeldBack
	for _, g := range append(slices.Collect(maps.Values(gatedKinds)), layeredSketch, n.formatUpgradeEntryKind()) {
		held := HeldBack{Entry: g.name}
		for _, e := range n.membersBlockingEntryKind(g) {
			if e.Member != "" {
				held.Members = append(held.Members, e.Member)
			}
		}
		if len(held.Members) > 0 {
			slices.Sort(held.Members)
			list = append(list, held)
		}
	}
	slices.SortFunc(list, func(a, b HeldBack) int { return strings.Compare(a.Entry, b.Entry) })
	return list
}

// hasMemberOnOlderVersion reports whether a member is known not to support the cluster format of
// this program version.
func (n *Node) hasMemberOnOlderVersion() bool {
	return slices.ContainsFunc(n.membersBlockingEntryKind(n.formatUpgradeEntryKind()), isMemberTooOld)
}

// upgradeFormatLoop polls the members for the cluster formats that they support. On the leader, it
// enables the highest format that all members support. It returns once the format of this program
// version is enabled.
func (n *Node) upgradeFormatLoop() {
	for !n.FormatEnabled(storage.LatestClusterFormat()) {
		changed := n.stateChanged.wait()
		if c, ok := n.db.Cluster(); ok && n.pollFormats(c.Format) > c.Format && n.isActiveLeader() {
			if err := n.raiseClusterFormat(); err != nil && n.ctx.Err() == nil {
				n.log.Info("cluster format not enabled, will retry", "error", err)
			}
		}
		if n.pause(n.ctx, formatPollInterval, changed) != nil {
			return
		}
	}
}

// raiseClusterFormat enables the highest cluster format that all members support. It polls the
// members under the membership lock, so that no older server can join meanwhile.
func (n *Node) raiseClusterFormat() error {
	term := n.raft.CurrentTerm()
	unlock, err := n.lockMembershipChanges(n.ctx)
	if err != nil {
		return err
	}
	defer unlock()
	c, _ := n.db.Cluster()
	format := n.pollFormats(c.Format)
	if format <= c.Format {
		return nil
	}
	// if the term has changed, another leader may have added a member that was not polled
	if n.raft.CurrentTerm() != term {
		return n.notLeaderError()
	}
	// The commit has no deadline, because the membership lock must be held until the entry is
	// applied or the term is over.
	if err := n.commitCommand(n.ctx, codec.KindFormat, func(clockMs int64) []byte { return codec.EncodeFormat(clockMs, format) }); err != nil {
		return err
	}
	n.log.Info("cluster format enabled: older versions can no longer run as members", "format", format)
	return nil
}

// pollFormats requests the supported formats from all members, stores the responses, and returns
// the highest cluster format that all members support. The result exceeds the enabled format only
// if every member has responded.
func (n *Node) pollFormats(enabled storage.ClusterFormat) storage.ClusterFormat {
	ctx, cancel := context.WithTimeout(n.ctx, n.o.quorumRPCTimeout())
	defer cancel()
	servers := n.currentServers()
	reports := pollOthers(&n.clusterView, servers, func(s raft.Server) (supportedFormats, bool) {
		if h, err := n.fetchHeartbeat(ctx, s); err == nil {
			return supportedFormats{h.Formats, h.Version}, true
		}
		// The member did not respond, and may be down for a downgrade. So reuse its previous response
		// only if that response cannot raise the cluster format.
		r, known := n.supportedFormatsOf(s.ID)
		return r, known && r.clusterFormat() <= enabled
	})
	common := n.highestSupportedClusterFormat()
	for _, s := range servers {
		if s.ID != n.localID {
			common = min(common, reports[s.ID].clusterFormat())
		}
	}
	n.peerFormats.Store(&reports)
	return common
}
