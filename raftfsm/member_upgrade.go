package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftshim"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// formatPollInterval is the interval at which members poll each other during an upgrade.
// A longer one delays the new format; a shorter one costs more requests.
const formatPollInterval = 500 * time.Millisecond

// upgradeFormatLoop polls the members for the cluster formats that they support. On the leader, it
// enables the highest format that all members support. It returns once the format of this program
// version is enabled.
func (n *Node) upgradeFormatLoop() {
	defer func() {
		if n.o.Storage.HoldUpgrade && !n.holdsUpgrade() {
			n.log.Warn("the upgrade is not held: the new cluster format is already enabled")
		}
	}()

	for !n.FormatEnabled(storage.LatestClusterFormat()) {
		changed := n.stateChanged.wait()
		if c, ok := n.db.Cluster(); ok && n.pollFormats(c.Format) > c.Format && n.IsLeader() {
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

// During an upgrade, an old member may be unable to read a new leader's snapshot. The snapshot is
// the leader's state file, which was converted to the new file layout at startup. The old member
// would download and reject it again and again. Invariants:
//
//  - Until snapshotFormat is enabled, a snapshot is sent only to a member that has just
//    reported support for that format. The same holds for a snapshot with an archive.
//  - Heartbeats continue, so the old member keeps its data, its leader and its vote in elections.
//  - The old member stores no entries until it is upgraded. The leader excludes it from write
//    quorums and leadership transfers, and raises alarmNeedsUpgrade.
//
// Returning an error to Raft would be expensive: Raft retries a failed snapshot for ever, and each
// attempt flushes the state. So the transport blocks Raft's replication goroutine until the member
// can read a snapshot. Raft then opens a new snapshot.

const alarmNeedsUpgrade = "needs_upgrade"

var (
	errSnapshotWithheld = errors.New("raftfsm: snapshot withheld: the member has not reported support for its format")
	errSnapshotOutdated = errors.New("raftfsm: snapshot is outdated after waiting for the member's upgrade; retrying with a new snapshot")
)

// canInstallOurSnapshots reports whether a member with the given formats can install this member's
// snapshots.
func (n *Node) canInstallOurSnapshots(formats map[string]uint32) bool {
	if n.allCanInstallOurSnapshots() {
		return true
	}
	if n.db.HasArchive() {
		// Every release that has the format of version 0.5.0 reads an archive.
		return formats[archiveKey] > 0 || formats[newestHeldFormatKey] > 0 && n.FormatEnabled(formatOfVersion0_5)
	}
	return supportedFormats{maxVersionByFormatName: formats}.clusterFormat() >= snapshotFormat
}

// allCanInstallOurSnapshots reports whether every member is known to be able to read this member's
// snapshots. If so, the leader need not ask a member for its supported formats before sending it a
// snapshot.
func (n *Node) allCanInstallOurSnapshots() bool {
	if n.o.Peers == nil {
		return true
	}
	return !n.db.HasArchive() && (n.FormatEnabled(snapshotFormat) || n.highestSupportedClusterFormat() < snapshotFormat)
}

// checkSnapshotReceiver reports whether the member s can read this leader's snapshot. It fetches
// the member's supported formats if necessary, and updates peersTooOldForSnapshot.
func (n *Node) checkSnapshotReceiver(s raft.Server, term uint64) bool {
	if n.allCanInstallOurSnapshots() {
		return true
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.o.quorumRPCTimeout())
	defer cancel()
	h, err := n.fetchHeartbeat(ctx, s)
	switch {
	case err != nil:
		return false
	case n.canInstallOurSnapshots(h.Formats):
		n.peersTooOldForSnapshot.Delete(peerInTerm{s.ID, term})
		return true
	}

	if _, logged := n.peersTooOldForSnapshot.LoadOrStore(peerInTerm{s.ID, term}, nil); logged {
		return false
	}

	isHeld := h.Formats[holdsUpgradeKey] > 0
	log := n.log.With("id", roster.MemberID(s.ID), "address", string(s.Address), "version", h.Version, "holds_upgrade", isHeld)
	if isHeld {
		log.Warn("member needs a snapshot that would end its way back to version 0.4.0: start it without --hold-upgrade")
	} else {
		log.Warn("member needs a snapshot that it is too old to read: upgrade it")
	}
	return false
}

// snapshotGate is the transport that Raft calls. It withholds the snapshots that their receiver would reject.
type snapshotGate struct {
	*raftshim.Transport
	node *Node
}

// InstallSnapshot sends a snapshot, unless it is damaged or the member is too old to read it. In that
// case InstallSnapshot blocks, and returns an error once that has changed, the member is removed, or
// the term ends.
func (t snapshotGate) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	n := t.node
	receives := func() bool {
		s := raft.Server{ID: id, Address: to}
		// use the current address: the member may have restarted elsewhere
		if current, ok := n.storedServer(id); ok {
			s.Address = n.currentAddress(current)
		}
		return n.db.Health().Damage == nil && n.checkSnapshotReceiver(s, req.Term)
	}
	if n.raftStarted.Load() && receives() {
		err := t.Transport.InstallSnapshot(id, to, req, resp, data)
		// Check records the damage if it is ours.
		if textmatch.IsDamagedSnapshot(err) {
			_, checkErr := n.db.Check(n.ctx, nil)
			return errors.Join(err, checkErr)
		}
		return err
	}
	if stream, ok := data.(io.Closer); ok {
		_ = stream.Close() // closing ends the read transaction and cannot fail; Raft closes the reader again later
	}
	for t.MayBlockReplication(id, req.Term) && n.pause(n.ctx, formatPollInterval, nil) == nil {
		if receives() {
			return errSnapshotOutdated
		}
	}
	return errSnapshotWithheld
}

// migrateSnapshot converts a received snapshot if it has the file layout of an earlier release.
//
// The conversion needs disk space for a second copy. If the space is lacking, the leader would
// resend the snapshot for ever. To prevent that, this member reports a larger MinFreeDisk for the
// rest of the term. The leader then suspends replication until the member has room for that amount
// and the snapshot.
func (n *Node) migrateSnapshot(path string, sizeBytes int64) error {
	need := storage.MigrationBytes(path)
	if free := n.o.freeDiskBytes(n.dir); need > 0 && free >= 0 && free < need {
		if n.raftStarted.Load() {
			// Require at least sizeBytes more than the conversion needs. Removing the rejected
			// snapshot frees that much, which alone must not make the leader resume replication.
			n.migrationDiskRequirement.Store(&migrationDiskRequirement{n.raft.CurrentTerm(), max(n.o.MinFreeDisk, sizeBytes) + need})
		}
		return fmt.Errorf("%w: migrating the received snapshot needs up to %d MiB, and %d MiB are free", storage.ErrNoRoom, need>>20+1, free>>20)
	}
	n.migrationDiskRequirement.Store(nil)
	if need == 0 {
		return nil
	}
	return storage.Migrate(n.ctx, path, n.log)
}
