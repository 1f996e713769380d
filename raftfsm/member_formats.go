package raftfsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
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
// member_upgrade.go enables formats. DESIGN.md explains how to add a format.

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

	codec.KindCompressedStreams: {clusterFormatKey, storage.ClusterFormat7},

	codec.KindRetentionRule: {"retention_rule", storage.ClusterFormat8},

	codec.KindDeleteInSteps:     {clusterFormatKey, storage.ClusterFormat9},
	codec.KindQuarantineInSteps: {clusterFormatKey, storage.ClusterFormat9},
	codec.KindRemovalStep:       {clusterFormatKey, storage.ClusterFormat9},
}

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

	holdsUpgrade bool // the member is new enough, but holds the upgrade
}

func (e *FormatError) Error() string {
	switch {
	case e.Member == "":
		return fmt.Sprintf("raftfsm: %q entries are not enabled yet: try again", e.Entry)
	case e.holdsUpgrade:
		return fmt.Sprintf("raftfsm: %q entries: member %q at %s holds the upgrade: start it without --hold-upgrade, "+
			"which ends the way back to the previous release", e.Entry, e.Member, e.Address)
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
	formats := map[string]uint32{stateFileKey: storage.FormatVersion, archiveKey: 1, clusterFormatKey: uint32(storage.LatestClusterFormat())}
	for _, name := range legacyFormatKeys {
		formats[name] = 1
	}

	if n.holdsUpgrade() {
		held := formatOfVersion0_4
		if n.FormatEnabled(formatOfVersion0_5) {
			held = formatOfVersion0_5
		}

		formats[clusterFormatKey] = uint32(held)
		formats[holdsUpgradeKey] = 1
		formats[newestHeldFormatKey] = uint32(formatOfVersion0_5)
		if held == formatOfVersion0_4 && !n.db.HasArchive() {
			delete(formats, archiveKey) // a snapshot with an archive would end the way back
		}
	}

	// This spares a held member the download of a copy that its repair would reject.
	if !n.FormatEnabled(formatOfVersion0_5) && n.db.HasArchive() {
		formats[endsHoldKey] = 1
	}
	return formats
}

// A member that holds the upgrade keeps the cluster at the format of version 0.5.0 if it has that, and
// otherwise at that of version 0.4.0.
const (
	formatOfVersion0_4 = storage.ClusterFormat7
	formatOfVersion0_5 = storage.ClusterFormat8
)

// holdsUpgrade reports whether this member keeps the cluster at the format of an earlier release.
func (n *Node) holdsUpgrade() bool {
	return n.o.Storage.HoldUpgrade && !n.FormatEnabled(formatOfVersion0_5+1)
}

// highestSupportedClusterFormat returns the highest cluster format that this member accepts.
func (n *Node) highestSupportedClusterFormat() storage.ClusterFormat {
	return storage.ClusterFormat(n.reportedFormats()[clusterFormatKey])
}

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
			list = append(list, &FormatError{
				Entry: entry, Member: roster.MemberID(s.ID), Address: string(s.Address), Version: r.programVersion,
				Silent: !known, holdsUpgrade: r.holdsUpgrade(),
			})
		}
	}
	return list
}

func isMemberTooOld(e *FormatError) bool { return !e.Silent && !e.holdsUpgrade }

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
	return n.checkMembersSupportEntryKind(gatedKinds[kind]) // an unlisted kind needs format 0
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
	if c, _ := n.db.Cluster(); r.accepts(c.Format) {
		entry = n.entryKindUnreadableByJoiner(r)
	}
	if entry == "" {
		return nil
	}
	return &FormatError{Entry: entry, Member: j.ID, Address: j.Address, Version: r.programVersion, holdsUpgrade: r.holdsUpgrade()}
}

// HeldBack describes a feature that must wait for an upgrade. Its kind of log entry cannot be
// written while some members are too old or unreachable, or hold the upgrade.
type HeldBack struct {
	Entry   string   // name of the kind; "cluster_format" is the entry that completes an upgrade
	Members []string // sorted IDs of those members
}

// formatUpgradeEntryKind describes the log entry that enables the highest cluster format of this
// program.
func (n *Node) formatUpgradeEntryKind() formatGatedEntryKind {
	if n.o.reportedFormats != nil {
		return formatGatedEntryKind{clusterFormatKey, n.highestSupportedClusterFormat()}
	}
	return formatGatedEntryKind{clusterFormatKey, storage.LatestClusterFormat()}
}

// entryKindsAwaitingUpgrade returns the kinds of log entry that cannot be written yet because
// members are too old or unreachable. The result is sorted by name.
func (n *Node) entryKindsAwaitingUpgrade() []HeldBack {
	var list []HeldBack
	// A kind without a name of its own holds back no feature, and is listed as part of the upgrade.
	kinds := slices.Collect(maps.Values(gatedKinds))
	kinds = slices.DeleteFunc(kinds, func(g formatGatedEntryKind) bool { return g.name == clusterFormatKey })
	for _, g := range append(kinds, layeredSketch, n.formatUpgradeEntryKind()) {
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

// A metric that exceeds these limits on labels and length needs storage.ClusterFormat2.
const (
	format1MetricBytes = 1024
	format1Labels      = 16
)

// extendedMetric requires cluster format 2 for log entries with certain metrics: those with many
// labels, a long name or a resource label.
var extendedMetric = formatGatedEntryKind{"extended_metric", storage.ClusterFormat2}

// metricNeedsClusterFormat2 reports whether a metric is too long, has too many labels, or has a
// resource label. Members older than storage.ClusterFormat2 would reject or misread such a metric.
// The result is false for an invalid metric.
func metricNeedsClusterFormat2(text string) bool {
	m, err := window.ParseMetric(text)
	if err != nil {
		return false
	}
	labels := m.Labels()
	return len(m) > format1MetricBytes || len(labels) > format1Labels || slices.ContainsFunc(labels, window.Label.IsResource)
}

// CheckMetric returns a *FormatError if a metric may not enter the log until all members
// are upgraded, because it has more than 16 labels, more than 1,024 bytes or a resource
// label. It does not validate the metric. It works on followers too, and parses nothing
// once the upgrade is complete.
func (n *Node) CheckMetric(metric string) error {
	if n.FormatEnabled(extendedMetric.minFormat) || !metricNeedsClusterFormat2(metric) {
		return nil
	}
	return n.checkMembersSupportEntryKind(extendedMetric)
}

// layeredSketch requires cluster format 3 for log entries that contain a layered sketch. Some
// stream checkpoints have the same requirement; see stream.NeedsFormat3.
var layeredSketch = formatGatedEntryKind{"layered_sketch", storage.ClusterFormat3}

// CheckSketch returns a *FormatError if an encoded sketch may not enter the log until all
// members are upgraded, because it is layered. It does not validate the sketch. It works
// on followers too, and reads nothing once the upgrade is complete.
func (n *Node) CheckSketch(encoded []byte) error {
	if n.FormatEnabled(layeredSketch.minFormat) || !isLayeredSketch(encoded) {
		return nil
	}
	return n.checkMembersSupportEntryKind(layeredSketch)
}

// CheckCheckpoint checks that an encoded stream checkpoint may enter the log. It returns a
// *FormatError if the checkpoint needs a cluster format that is not enabled yet. It works
// on followers too.
func (n *Node) CheckCheckpoint(checkpoint []byte) error {
	if !n.FormatEnabled(storage.ClusterFormat7) && stream.NeedsFormat7(checkpoint) {
		return n.checkMembersSupportEntryKind(formatGatedEntryKind{clusterFormatKey, storage.ClusterFormat7})
	}
	if n.FormatEnabled(layeredSketch.minFormat) || !stream.NeedsFormat3(checkpoint) {
		return nil
	}
	return n.checkMembersSupportEntryKind(layeredSketch)
}

// checkBatchFormats returns the first error of CheckMetric for the batches, or else of CheckSketch.
// Batch.Sums needs no check, because its sketches are merged from the same deltas.
func (n *Node) checkBatchFormats(batches []storage.Batch) (sketchErr error) {
	if n.FormatEnabled(max(extendedMetric.minFormat, layeredSketch.minFormat)) {
		return nil
	}
	for i := range batches {
		for _, d := range batches[i].Deltas {
			if err := n.CheckMetric(d.Metric); err != nil {
				return err
			}
			sketchErr = cmp.Or(sketchErr, n.CheckSketch(d.Sketch))
		}
	}
	return sketchErr
}

// checkStreamSketchFormats returns a *FormatError if a delta or checkpoint in list needs cluster
// format 3 and not all members are upgraded yet.
func (n *Node) checkStreamSketchFormats(list []storage.Marked) error {
	needsLayers := func(m storage.Marked) bool {
		return slices.ContainsFunc(m.Deltas, func(d storage.Delta) bool { return isLayeredSketch(d.Sketch) }) ||
			slices.ContainsFunc(m.Marks, func(c storage.Mark) bool { return stream.NeedsFormat3(c.Value) })
	}
	if n.FormatEnabled(layeredSketch.minFormat) || !slices.ContainsFunc(list, needsLayers) {
		return nil
	}
	return n.checkMembersSupportEntryKind(layeredSketch)
}

// isLayeredSketch reports whether encoded is a layered sketch. It is false for invalid input.
func isLayeredSketch(encoded []byte) bool {
	h, err := sketch.ReadHeader(encoded)
	return err == nil && h.Layered
}

// snapshotFormat is the cluster format that a member must support to read this program's snapshots.
const snapshotFormat = storage.ClusterFormat5

// needsUpgrade reports whether a member needs a snapshot from this leader but is too old to read
// it.
func (n *Node) needsUpgrade(id raft.ServerID) bool {
	_, tooOld := n.peersTooOldForSnapshot.Load(peerInTerm{id, n.raft.CurrentTerm()})
	return tooOld && !n.allCanInstallOurSnapshots()
}

// The rest of this file supports upgrades from versions 0.1.0 and 0.2.0, which predate cluster
// formats. A cluster stays at format 0 while it has a member of either version.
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
