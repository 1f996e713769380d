// Package raftfsm runs one member of the cluster: the replicated log (hashicorp/raft on
// raft-boltdb), the state machine of package storage, and membership. Its exported names are
// stable, but it is not meant for applications; they use package client.
//
// Guarantees:
//
//   - A batch that Ingest has acknowledged is on the disks of a quorum and is
//     ingested exactly once, across leader changes, crashes and snapshot installs.
//     A batch whose outcome is unknown (ErrIndeterminate) may be retried with the
//     same producer and sequence number.
//   - A linearizable read on any member sees every write acknowledged before it
//     began, or fails with ErrNoLeader within its deadline.
//   - Members at the same applied index have the same content. The log is the only
//     input of the state machine, even for the time.
//   - An unreadable entry or a failed write stops the process (Options.OnFatal).
//     Entries are never skipped.
//   - Shutdown and Kill end every goroutine and connection that Open started.
//
// The server validates the content and age of a batch on the leader, before it calls Ingest.
// Package storage stores and merges rows. The caller provides the RPCs between members outside Raft
// (Peers).
//
// DESIGN.md describes the log entry, the protocols and the crash cases.
package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/hclogslog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/logstore"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/proposer"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftshim"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/snapshots"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Node is one member of the cluster. Its methods are safe for concurrent use.
//
// Node has no global lock. These locks may be held while another is acquired, outermost first:
//
//   - membershipChangeSem, held across a change of membership or cluster format. The holder
//     waits for the state machine, so the state machine must never acquire it. The same
//     applies to verifyStartSem.
//   - fsm.applySem, held while entries are applied. It comes before the locks of
//     storage, commandCache.mu, verifier.mu and goroutinesUsingRaft.mu.
//   - the lock that logStore holds during a deletion, before divergence.mu and the locks of
//     memberFile and storage.
//   - readIndexBatcher.mu and the lock of shim, each before goroutinesUsingRaft.mu.
//   - missingBatches.mu, before the locks of storage.
//   - the lock of raftshim.StableStore, held while Raft handles a heartbeat.
//
// The other mutexes guard only the fields of their own struct and are held briefly.
type Node struct {
	o   Options
	dir string // directory of the log and the state file: group-0 in Options.Dir
	log *slog.Logger

	memberFile       *datadir.MemberFile
	db               *storage.DB
	logStore         *logstore.Store
	snapshots        *snapshots.Store
	fsm              *fsm
	shim             *raftshim.Transport
	stopShim         func()
	streamLayer      *transport.Layer // accepts and dials Raft connections; nil if Options.Transport is set
	clock            *quorumClock
	proposer         *proposer.Proposer
	readIndexBatcher readIndexBatcher
	truncator        *truncator

	// These IDs are constant after Open.
	id, uuid    string
	incarnation string // random ID of this run of the process

	clusterView
	membership
	lifecycle
	tasks

	verifier       verifier
	verifyStartSem chan struct{} // held while Verify starts a verification
	commandCache   commandCache
	missingBatches missingBatchTable
	counters       eventCounters

	// applied term at the last call of onApplied; only the state machine's goroutine uses it
	lastSeenAppliedTerm uint64
	// the cluster was initialised at the last call of onApplied; only the state machine's goroutine
	// uses this field
	wasClusterInitialised bool
	// term in which the log clock was last reset; only the proposer's goroutine uses it
	lastClockResetTerm uint64

	stateChanged broadcast // fires when the leader, the configuration or the applied term changes
}

// membership is this member's view of its peers and of its own place in the cluster.
// Each field synchronises itself.
type membership struct {
	memberHealth           memberHealthTable
	peerFormats            atomic.Pointer[supportedFormatsByMember] // formats that the peers support; updated only during an upgrade
	membershipChangeSem    chan struct{}                            // semaphore for changes of membership; see lockMembershipChanges
	divergence             divergenceDetector
	peersTooOldForSnapshot outdatedPeerSet
	// migrationDiskRequirement is nil unless this member lacked the disk space to convert the
	// leader's last snapshot to the current file layout; see migrateSnapshot.
	migrationDiskRequirement atomic.Pointer[migrationDiskRequirement]

	// address of a leader whose log may have diverged from this member's; the next eviction check
	// compares the logs
	possiblyDivergedLeader atomic.Pointer[string]
	// address of a leader that an operator has instructed to add this server
	leaderAddressToJoin atomic.Pointer[string]
	// the condition that bootstrap or join is waiting for; nil once joined
	joinStatus atomic.Pointer[string]
	// beforeStepDown holds the argument of BeforeStepDown.
	beforeStepDown atomic.Pointer[func(context.Context) func()]

	removed      atomic.Bool
	bootstrapped atomic.Bool // set if this process bootstrapped the cluster
}

// lifecycle tracks startup, background goroutines and shutdown.
type lifecycle struct {
	raftStarted atomic.Bool // set once Node.raft is assigned; the transport may call the Node before that
	ready       chan struct{}
	readyOnce   sync.Once

	closing              atomic.Bool
	killed               atomic.Bool
	stopOnce             sync.Once
	stopErr              error
	reportFatalErrorOnce sync.Once
}

// Open starts the member stored in o.Dir, or a new member if the directory is empty. It returns
// once the files are open and Raft is running; bootstrapping or joining continues in the background
// (see Ready). On error nothing is left open.
func Open(o Options) (*Node, error) {
	o, err := o.validateAndSetDefaults()
	if err != nil {
		return nil, err
	}
	n := &Node{
		o: o, dir: datadir.GroupDir(o.Dir),
		clock: newQuorumClock(o.Now), clusterView: clusterView{localAddress: o.Address, peers: o.Peers},
		incarnation: roster.RandomHex(8), lifecycle: lifecycle{ready: make(chan struct{})},
	}
	n.membershipChangeSem = make(chan struct{}, 1)
	n.verifyStartSem = make(chan struct{}, 1)
	n.ctx, n.cancel = context.WithCancel(context.Background())
	if err := n.open(); err != nil {
		n.cancel()
		return nil, errors.Join(n.addOperatorAdvice(err), n.closeFiles(false))
	}
	n.start()
	return n, nil
}

// open opens the member's files. The state file comes first, because its lock keeps a second
// process out of the directory.
func (n *Node) open() error {
	if err := datadir.ResumeRestore(n.o.Dir); err != nil {
		return err
	}
	if err := os.MkdirAll(n.dir, 0o700); err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	if err := datadir.Migrate(n.ctx, n.o.Dir, n.o.ID, n.o.Logger); err != nil {
		return err
	}
	var err error
	if n.db, err = storage.Open(datadir.StatePath(n.o.Dir), n.storageOptions()); err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	if n.o.onOpened != nil {
		n.o.onOpened(n.db)
	}
	state, _ := n.db.FlushedState()
	if n.memberFile, err = datadir.OpenMemberFile(n.o.Dir, n.o.ID, state); err != nil {
		return err
	}
	identity := n.Identity()
	n.id, n.uuid, n.localID = identity.ID, identity.UUID, identity.ServerID()
	n.log = n.o.Logger.With("member", n.id)
	if n.logStore, err = logstore.Open(n.dir, n.stopProcess, n.o.beforeAppend); err != nil {
		return err
	}
	// Make the group directory durable in case it was just created. logstore.Open has synced the files
	// inside it.
	if err := fileops.SyncDir(n.o.Dir); err != nil {
		return err
	}
	if err := n.memberFile.CheckAndRepairLog(n.logStore.Store, n.logStore, state); err != nil {
		return err
	}
	if state.Index > 0 {
		if err := n.logStore.ReconcileWithSnapshot(state.Index, state.Term); err != nil {
			return fmt.Errorf("raftfsm: %w", err)
		}
	}
	n.logStore.AdvanceCommitted(state.Index)
	n.logStore.Attach(logOwner{n})
	if err := n.buildParts(); err != nil {
		return err
	}
	return n.openRaft()
}

// buildParts creates the parts that Raft may call as soon as it starts.
func (n *Node) buildParts() (err error) {
	n.verifier = verifier{tasks: &n.tasks, log: n.log, db: n.db, logStore: n.logStore, view: &n.clusterView, self: n.Identity()}
	n.divergence = divergenceDetector{
		id: n.id, log: n.log, db: n.db, logStore: n.logStore, disconnect: n.disconnect, alarmTextByMember: make(map[raft.ServerID]string),
	}
	n.missingBatches = missingBatchTable{db: n.db, log: n.log}
	n.readIndexBatcher = readIndexBatcher{goroutines: &n.goroutinesUsingRaft, confirm: n.confirmReadIndex}
	n.commandCache = commandCache{clockMs: n.db.ClockMs, recordingStartedAt: time.Now()}
	n.fsm = &fsm{
		db: n.db, logStore: n.logStore, memberFile: n.memberFile, commandCache: &n.commandCache, applySem: make(chan struct{}, 1),
		onFatal: n.stopProcess, onApplied: n.onApplied, onVerifyEntry: n.verifier.beginVerification,
		onSnapshotInstalled: func() { n.counters.snapshotsInstalled.Add(1) }, onSnapshotLacksBatches: n.onLeaderSnapshotLacksBatches,
	}
	n.proposer = proposer.New(proposer.Config{
		NextClockMs: n.nextEntryClockMs, NewClusterSettings: n.newClusterSettings, OnApplied: n.recordAppliedEntry,
		Log: n.log, Stopping: n.ctx.Done(), TickInterval: tickInterval, SharedEntryBytes: n.o.sharedEntryBytes,
	})
	hooks := snapshots.Hooks{AdvanceAppliedIndex: n.fsm.advanceAppliedIndex, Migrate: n.migrateSnapshot, RequestTick: n.proposer.RequestTick}
	n.snapshots, err = snapshots.NewStore(n.dir, n.db, hooks)
	return err
}

// storageOptions returns Options.Storage with this member's callbacks and defaults.
func (n *Node) storageOptions() storage.Options {
	so := n.o.Storage
	so.DiskLow = n.isDiskTooFullToBuildTotals
	so.OnFatal = n.stopProcess
	if so.Logger == nil {
		so.Logger = n.o.Logger
	}
	if so.Stagger == 0 && so.FlushEvery >= 0 {
		// Stagger the flushes, so that members on one machine do not compete for disk and CPU.
		every := so.FlushEvery
		setDefault(&every, 5*time.Second)
		so.Stagger = time.Duration(crc32.ChecksumIEEE([]byte(n.o.Address))) % every
	}
	return so
}

func (n *Node) openRaft() error {
	trans, err := n.newTransport()
	if err != nil {
		return err
	}
	network, ok := trans.(raftshim.Network)
	if !ok {
		return errors.Join(fmt.Errorf("raftfsm: transport: %T does not support pre-vote", trans), transport.Close(trans))
	}
	machine := raft.FSM(n.fsm)
	if n.o.wrapFSM != nil {
		machine = n.o.wrapFSM(machine)
	}
	config := n.raftConfig()
	stable := &raftshim.StableStore{StableStore: n.logStore}
	n.shim = raftshim.NewTransport(network, raftshim.Config{
		Member: transportAdapter{n}, Log: n.logStore, State: n.db, Stable: stable, Stopping: n.ctx.Done(),
		LocalID: n.localID, HeartbeatInterval: config.HeartbeatTimeout / 4, MaxUnappliedBytes: n.o.maxUnappliedBytes,
	})
	if err := n.replayCommittedLog(machine); err != nil {
		return errors.Join(err, n.shim.Close())
	}
	n.raft, err = raft.NewRaft(config, machine, n.logStore, stable, n.snapshots, snapshotGate{n.shim, n})
	if err != nil {
		return errors.Join(fmt.Errorf("raftfsm: start raft: %w", err), n.shim.Close())
	}
	n.raftStarted.Store(true)
	n.logStore.SetRaftRunning()
	n.stopShim = n.shim.Start(n.raft)
	return nil
}

// replayCommittedLog applies the log entries that are known to be committed, before Raft starts. A
// new Raft connection compares the applied entries of both members, so this lets even the first
// connection detect a peer that has lost data. Raft later passes the same entries to the state
// machine again, which skips them.
func (n *Node) replayCommittedLog(machine raft.FSM) error {
	applied, _ := n.db.Applied()
	for i := applied + 1; i <= n.logStore.Committed(); i++ {
		var entry raft.Log
		if err := n.logStore.GetLog(i, &entry); err != nil {
			return fmt.Errorf("raftfsm: replay entry %d: %w", i, err)
		}
		if entry.Type == raft.LogCommand || entry.Type == raft.LogConfiguration {
			machine.(raft.BatchingFSM).ApplyBatch([]*raft.Log{&entry})
		}
		if n.fsm.fatalErr != nil {
			return n.fsm.fatalErr
		}
	}
	return nil
}

func (n *Node) raftConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = n.localID
	c.Logger = hclogslog.New(n.log, "raft")
	scale := func(d time.Duration) time.Duration { return time.Duration(float64(d) * n.o.TimeoutScale) }
	c.HeartbeatTimeout = scale(c.HeartbeatTimeout)
	c.ElectionTimeout = scale(c.ElectionTimeout)
	// Reads do not rely on the leader lease (see ConfirmLeader), so it may be as long as Raft
	// allows.
	c.LeaderLeaseTimeout = c.HeartbeatTimeout
	// Raft need not send the commit index to idle followers often, because raftshim.Transport
	// sends it when it changes.
	c.CommitTimeout = time.Second
	c.BatchApplyCh = true
	// Raft need not restore a snapshot at startup, because the state file is the snapshot and is
	// already open.
	c.NoSnapshotRestoreOnStart = true
	// Disable Raft's snapshot trigger, which only counts entries. truncate.go triggers snapshots by
	// size and decides how much of the log to keep.
	c.SnapshotThreshold = 1 << 62
	c.SnapshotInterval = time.Hour
	c.TrailingLogs = n.o.TrailingLogs
	// A removed leader becomes a non-voting follower, so that it can still respond to requests and
	// report its removal.
	c.ShutdownOnRemove = false
	c.NoLegacyTelemetry = true
	return c
}

// start launches the background loops.
func (n *Node) start() {
	n.truncator = &truncator{
		tasks: &n.tasks, o: n.o, dir: n.dir, log: n.log, db: n.db, logStore: n.logStore, raft: n.raft,
		view: &n.clusterView, memberHealth: &n.memberHealth,
		canInstallOurSnapshots: n.canInstallOurSnapshots, onSnapshot: func() { n.counters.snapshotsTaken.Add(1) },
	}
	n.backgroundLoops.Go(func() { n.proposer.Run(n.raft) })
	n.backgroundLoops.Go(n.observeRaft)
	n.backgroundLoops.Go(n.monitorMembers)
	n.backgroundLoops.Go(n.upgradeFormatLoop)
	n.backgroundLoops.Go(func() { n.runEvery(healthCheckInterval, n.verifier.watchVerifications) })
	n.backgroundLoops.Go(n.bootstrapOrJoin)
	n.backgroundLoops.Go(n.discoverAddresses)
	n.backgroundLoops.Go(n.truncator.run)
	n.backgroundLoops.Go(n.stopWhenEvicted)
}

// Ready returns a channel that is closed once the member is a voter in an initialised cluster with
// a leader.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// WaitReady blocks until the member is ready. If ctx ends first, the error names the condition that
// is still unmet.
func (n *Node) WaitReady(ctx context.Context) error {
	select {
	case <-n.ready:
		return nil
	case <-n.ctx.Done():
		return ErrClosed
	case <-ctx.Done():
		return fmt.Errorf("%w: %s: %w", ErrNoLeader, n.notReadyReason(), ctx.Err())
	}
}

func (n *Node) isInitialised() bool {
	_, ok := n.db.Cluster()
	return ok
}

// Store returns the local state machine, for tests and verification.
func (n *Node) Store() *storage.DB { return n.db }

// Now returns the wall-clock time of this member.
func (n *Node) Now() time.Time { return n.o.Now() }

// ClockMs returns the log clock of the local state in Unix milliseconds.
func (n *Node) ClockMs() int64 { return n.db.ClockMs() }

func (n *Node) clockSkewMsOf(server raft.ServerID) (ms int64, known bool) {
	if server == n.localID {
		server = ""
	}
	return n.clock.skewMsOf(string(server), n.otherVoterIDs())
}
