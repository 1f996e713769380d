package raftfsm

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/proposer"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Defaults for Options, and fixed intervals and timeouts.
const (
	// DefaultTimeoutScale scales Raft's default heartbeat, election and lease timeouts to 300 ms. A
	// smaller value fails over faster, but is quicker to mistake a busy machine for a dead one.
	DefaultTimeoutScale = 0.3

	// RoundTrip is the longest round-trip time between members that a TimeoutScale of 1 tolerates.
	// At that scale the leader lease is one second, and heartbeats are up to 250 ms apart. The
	// lease must outlast a round trip and a heartbeat interval, even if one heartbeat is late.
	RoundTrip = 200 * time.Millisecond

	// MaxRoundTrip is the longest supported round-trip time between members. Opening a Raft
	// connection takes two round trips and times out after 2 s.
	MaxRoundTrip = 500 * time.Millisecond

	// DefaultSnapshotEntries and DefaultSnapshotBytes are the log sizes that trigger a truncation.
	// Larger values let a member be absent longer without needing a snapshot, but use more disk and
	// slow down a restart.
	DefaultSnapshotEntries = 8192
	DefaultSnapshotBytes   = 64 << 20

	// DefaultTrailingLogs is the number of entries kept after a truncation, so that a slightly
	// lagging member needs no snapshot. The kept entries are limited to half of SnapshotBytes.
	DefaultTrailingLogs = 500

	// DefaultSnapshotInterval is how often the size of the log is checked.
	DefaultSnapshotInterval = 5 * time.Second

	// DefaultHoldLog is how long log entries are kept for an absent member. Under load they are
	// dropped earlier, because their total size is limited too.
	DefaultHoldLog = 24 * time.Hour

	// DefaultMinFreeDisk is the disk space kept free on a volume of 4 GiB or more.
	DefaultMinFreeDisk = 1 << 30

	defaultPrecision = 7

	// defaultMaxUnappliedBytes limits the bytes of committed entries that a follower queues for its
	// state machine. A larger value lets writes continue during a longer flush, but uses more
	// memory.
	defaultMaxUnappliedBytes = 32 << 20

	// longest gap between log entries; an idle leader then commits an entry that only advances the
	// log clock
	tickInterval         = 5 * time.Second
	healthCheckInterval  = 2 * time.Second        // interval of the leader's health checks of clocks, disks and lag
	catchUpCheckInterval = 100 * time.Millisecond // interval of the health checks while a member is catching up
	joinRetryInterval    = 200 * time.Millisecond // time between attempts to bootstrap or join
	peerTimeout          = time.Second            // timeout of one RPC to another member
	// timeout for changes of membership or leader, and the default timeout for reads
	readDeadline = 5 * time.Second
)

// Options configure a member. Dir and Address are required.
type Options struct {
	// Dir is the data directory. It holds the member's identity in member.json and the files of the
	// Raft group in group-0.
	Dir string

	// ID names the member with 1 to 64 characters of A-Z a-z 0-9 . _ -. If empty, the ID stored in
	// Dir is used, or a random ID is generated and stored.
	ID string

	// Address is the host:port at which others reach this member, for the API
	// and for Raft.
	Address string

	// Join lists the addresses of members. To bootstrap a cluster, it must include this member's
	// address. If both Join and Dir are empty, the member bootstraps a single-member cluster.
	Join []string

	// BootstrapExpect is the number of members that bootstrap a new cluster together. A value of 2
	// or more must equal the length of Join. With a smaller value, a member that has a join list
	// never bootstraps, and only joins an existing cluster.
	BootstrapExpect int

	// Precision and Tiers are fixed at bootstrap and have no effect afterwards. They default to 7
	// and window.StandardTiers.
	Precision int
	Tiers     window.Tiers

	// Peers sends RPCs to other members. It may be nil only in a single-member cluster.
	Peers Peers

	// Transport replaces Raft's transport, for simulation. Nil selects Raft over HTTP upgrade (see
	// UpgradeHandler). The transport must implement raft.WithPreVote. Node closes it if it has a
	// Close method.
	Transport func(Identity) (raft.Transport, error)

	// Dial replaces the TCP dialer for Raft connections. Nil selects net.Dialer.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	// TokensRequireTLS permits Raft connections in plain text only while the cluster has no tokens.
	TokensRequireTLS bool

	// TimeoutScale multiplies Raft's default timeouts. The value 0 selects DefaultTimeoutScale.
	// Members with a long round-trip time between them need a larger value; see RoundTrip.
	TimeoutScale float64

	// Storage configures the state machine. Open fills in its Logger, DiskLow, OnFatal,
	// OnHealthChange and IsLost.
	Storage storage.Options

	// These fields control log truncation; zero values select the defaults. The log is truncated
	// when it exceeds SnapshotEntries or SnapshotBytes, which is checked every SnapshotInterval. A
	// truncation keeps up to TrailingLogs entries.
	SnapshotEntries  uint64
	SnapshotBytes    int64
	TrailingLogs     uint64
	SnapshotInterval time.Duration

	// HoldLog is how long log entries are kept for a member that is absent or low on disk space.
	// Within that time, the member can catch up without a snapshot. The value 0 selects
	// DefaultHoldLog, and a negative value keeps no such entries.
	HoldLog time.Duration

	// MinFreeDisk is the free disk space, in bytes, that this member needs to receive log entries.
	// Reusable pages of the state file count for up to three quarters of it. A negative value
	// disables the check.
	//
	// The value 0 selects the default: SnapshotBytes plus three times the size limit of the head.
	// That default is raised to at least 1 GiB, and then capped at a quarter of the volume.
	MinFreeDisk int64

	// Version is the program version, reported in every heartbeat. It must begin with release.Current, its default.
	Version string

	// HoldUpgrade keeps the cluster at its format, so that it can return to the previous release. Open then rejects
	// a directory whose format is too old for writes.
	HoldUpgrade bool

	// Logger receives log messages for operators. Nil discards them.
	Logger *slog.Logger

	// Now is the wall clock. Nil is time.Now.
	Now func() time.Time

	// OnEntry, if not nil, is called for every entry that this member proposed, once it is applied
	// locally. It must not block on the Node.
	OnEntry func(EntryInfo)

	// OnDelete, if not nil, is called for every delete that this member applies. It is called with nil for a
	// snapshot or repair, which may include any delete. It must not block on the Node.
	OnDelete func(*storage.Deletion)

	// OnFatal is called once, from any goroutine, when the member must stop: after a failed write,
	// an unreadable log entry, or ErrRemoved. It should exit the process and must not block on the
	// Node. The default panics.
	OnFatal func(error)

	hasExplicitLimits bool              // SnapshotBytes or Storage.HeadLimit was given, so neither limit grows
	requiredPrecision int               // Precision before its default is applied; with 0, the member may join any cluster
	formats           *formatRange      // test hook: the formats of another release; nil selects those of this one
	onOpened          func(*storage.DB) // test hook: called before any entry is applied, to inject faults

	wrapFSM          func(raft.FSM) raft.FSM // test hook: wraps the state machine that Raft calls
	beforeAppend     func()                  // test hook: called before every log append, to simulate a slow disk
	logOptions       raftlog.Options         // test hook: replaces the files of the log
	sharedEntryBytes int                     // benchmark hook: 1 gives each write its own log entry

	wrapStableStore func(raft.StableStore) raft.StableStore // test hook: wraps the store of the term and the vote

	freeDiskBytes     func(dir string) int64 // test hook: returns the free disk space in bytes
	maxUnappliedBytes int64                  // limit on committed but unapplied entries; 0 means defaultMaxUnappliedBytes
}

// validateAndSetDefaults validates the options and returns them with defaults filled in. Every
// error names the invalid option.
func (o Options) validateAndSetDefaults() (Options, error) {
	if o.Dir == "" {
		return o, fmt.Errorf("raftfsm: dir: empty")
	}
	if _, _, err := net.SplitHostPort(o.Address); err != nil {
		return o, fmt.Errorf("raftfsm: address %q: %w", o.Address, err)
	}
	if err := roster.CheckOptionalID(o.ID); err != nil {
		return o, err
	}
	o.Join = normaliseJoinAddresses(o.Join)
	if o.BootstrapExpect > 1 && o.BootstrapExpect != len(o.Join) {
		return o, fmt.Errorf("raftfsm: bootstrap-expect %d, but join lists %d different addresses: list every member once, this one too", o.BootstrapExpect, len(o.Join))
	}
	if len(o.Join) > 0 && o.Peers == nil {
		return o, fmt.Errorf("raftfsm: join: Options.Peers is not set")
	}
	o.requiredPrecision, o.Precision = o.Precision, cmp.Or(o.Precision, defaultPrecision)
	if o.Precision < 5 || o.Precision > 8 {
		return o, fmt.Errorf("raftfsm: precision %d: want 5 to 8", o.Precision)
	}
	if o.Tiers == nil {
		o.Tiers = window.StandardTiers()
	}
	if err := o.Tiers.Check(); err != nil {
		return o, fmt.Errorf("raftfsm: tiers: %w", err)
	}
	return o.withDefaults(), nil
}

func (o Options) withDefaults() Options {
	o.hasExplicitLimits = o.SnapshotBytes != 0 || o.Storage.HeadLimit != 0
	o.TimeoutScale = cmp.Or(o.TimeoutScale, DefaultTimeoutScale)
	o.SnapshotEntries = cmp.Or(o.SnapshotEntries, DefaultSnapshotEntries)
	o.SnapshotBytes = cmp.Or(o.SnapshotBytes, DefaultSnapshotBytes)
	o.TrailingLogs = cmp.Or(o.TrailingLogs, DefaultTrailingLogs)
	o.SnapshotInterval = cmp.Or(o.SnapshotInterval, DefaultSnapshotInterval)
	o.sharedEntryBytes = cmp.Or(o.sharedEntryBytes, proposer.DefaultSharedEntryBytes)
	o.HoldLog = cmp.Or(o.HoldLog, DefaultHoldLog)
	o.maxUnappliedBytes = cmp.Or(o.maxUnappliedBytes, defaultMaxUnappliedBytes)
	o.Version = cmp.Or(o.Version, release.Current)
	o.formats = cmp.Or(o.formats, &formatRange{previous: previousReleaseFormat, newest: storage.LatestClusterFormat()})
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.freeDiskBytes == nil {
		o.freeDiskBytes = freeDiskBytes
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.OnFatal == nil {
		o.OnFatal = func(err error) { panic("raftfsm: " + err.Error()) }
	}
	if o.MinFreeDisk == 0 {
		o.MinFreeDisk = o.defaultMinFreeDisk(datadir.VolumeSizeBytes(o.Dir))
	}
	return o
}

// electionTimeout returns Raft's election timeout, which is also its heartbeat timeout and its lease.
func (o Options) electionTimeout() time.Duration {
	return time.Duration(float64(time.Second) * o.TimeoutScale)
}

// quorumRPCTimeout returns the timeout for an RPC that takes several round trips, such as a
// ReadIndex request, for which the leader must contact a quorum.
func (o Options) quorumRPCTimeout() time.Duration {
	return time.Duration(float64(peerTimeout) * max(1, o.TimeoutScale))
}

// maxRoundTrip returns the longest round-trip time between members that the configured timeouts
// tolerate.
func (o Options) maxRoundTrip() time.Duration {
	return time.Duration(float64(RoundTrip) * o.TimeoutScale).Round(time.Millisecond)
}

// normaliseJoinAddresses drops empty and repeated addresses and keeps the order.
func normaliseJoinAddresses(addrs []string) []string {
	var list []string
	for _, a := range addrs {
		if a = strings.TrimSpace(a); a != "" && !slices.Contains(list, a) {
			list = append(list, a)
		}
	}
	return list
}

// minFreeDiskDivisor caps the default of Options.MinFreeDisk at a quarter of the volume. With a
// larger divisor, more space is left for data, but a burst of writes may fill the disk before the
// leader notices. On a volume of 1 GiB, a quarter still has room for the log and three full heads.
const minFreeDiskDivisor = 4

// defaultMinFreeDisk returns the default of MinFreeDisk for a volume of volumeBytes. A volumeBytes
// of 0 or less means that the size is unknown.
func (o Options) defaultMinFreeDisk(volumeBytes int64) int64 {
	reserve := max(DefaultMinFreeDisk, 3*cmp.Or(o.Storage.HeadLimit, defaultHeadLimitBytes)+o.SnapshotBytes)
	if volumeBytes > 0 {
		return min(reserve, volumeBytes/minFreeDiskDivisor)
	}
	return reserve
}

// freeDiskBytes returns the bytes available to this process on the volume of path, or -1.
func freeDiskBytes(path string) int64 {
	free, _ := fileops.DiskSpace(path)
	return free
}
