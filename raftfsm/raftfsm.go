// Package raftfsm is one member of the cluster: a replicated log (hashicorp/raft
// on raft-boltdb), the state machine that storage keeps, and what holds members
// together.
//
// It promises:
//
//   - A batch that Ingest acknowledged is on the disks of a quorum and is
//     counted once, over leader changes, crashes and snapshot installs. A batch
//     whose outcome is unknown (ErrIndeterminate) may be sent again under its
//     producer and sequence.
//   - A linearizable read sees every write acknowledged before it began, on any
//     member, or fails with ErrNoLeader inside its deadline.
//   - Members at one applied index hold the same content: nothing but the log
//     reaches the state machine, not the clock either.
//   - What cannot be read or written stops the process (Options.OnFatal); it is
//     never skipped.
//   - Shutdown and Kill end every goroutine and connection that Open started.
//
// It leaves to others: what a batch may contain and how old it may be (the
// server checks that on the leader before Ingest), how rows are stored and
// merged (storage), and how members reach each other outside Raft (Peers).
//
// DESIGN.md draws the log entry and the protocols and lists the crash cases.
package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/hclogslog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Node is one member. Its methods are safe for concurrent use.
type Node struct {
	o   Options
	dir string // of the Raft group
	log *slog.Logger

	db     *storage.DB
	logs   *logStore
	snaps  *snapshotStore
	fsm    *fsm
	trans  silentTransport
	quiet  *quietTransport
	inbox  *inbox
	terms  termStore
	stream *transport.Layer // nil under Options.Transport
	raft   *raft.Raft
	clock  *quorumClock
	prop   *proposer
	rounds readRounds
	asking inquiries
	holder logHolder

	identity
	membership
	lifecycle

	verify verifications
	orders orderBook
	acked  ackedMissing
	tally  tally

	appliedTerm uint64 // owned by the state machine's goroutine
	initialised bool   // owned by the state machine's goroutine
	clockTerm   uint64 // owned by the proposer's goroutine

	ticks   chan struct{} // asks the proposer for a Tick
	changed broadcast     // fires when the leader, the configuration or the applied term changes
}

// identity holds the IDs of this member and the content of member.json. The lock
// order is saving, then identMu.
type identity struct {
	server raft.ServerID // ident.ServerID(), constant after Open
	life   string        // random ID of this incarnation, constant after Open

	saving  sync.Mutex // serialises writes of member.json and guards logEnds
	logEnds []uint64   // see memberFile.LogEnds

	identMu sync.Mutex // guards the fields of ident that are set on joining
	ident   Identity
}

// membership is this member's view of its peers and of its own place in the cluster.
// Each field synchronises itself.
type membership struct {
	members     memberTable
	reports     atomic.Pointer[formatReports] // updated only during an upgrade
	admission   chan struct{}                 // see lockAdmission
	addresses   addressBook
	differences differences
	withheld    withheldSnapshots
	room        atomic.Pointer[snapshotRoom] // see migrateSnapshot

	suspects atomic.Pointer[string] // address of a leader whose log may have diverged from ours
	invited  atomic.Pointer[string] // address of a leader that was asked to add this server
	forming  atomic.Pointer[string] // status text while bootstrap or join is waiting

	removed      atomic.Bool
	founder      atomic.Bool   // this process bootstrapped the cluster
	transferTerm atomic.Uint64 // last term in which this member tried to transfer leadership
}

// lifecycle tracks startup, background goroutines and shutdown.
type lifecycle struct {
	up        atomic.Bool // Node.raft is set; the transport may call in before that
	ready     chan struct{}
	readyOnce sync.Once

	ctx    context.Context // cancelled to stop the background loops
	cancel context.CancelFunc
	loops  sync.WaitGroup
	calls  tracker // goroutines that wait for Raft

	closing atomic.Bool
	killed  atomic.Bool
	stopped sync.Once
	stopErr error
	fatal   sync.Once
}

// Open starts the member that lives in o.Dir, or a new one. It returns once the
// files are open and Raft runs; forming or joining a cluster goes on behind it
// (see Ready). On an error nothing is left open.
func Open(o Options) (*Node, error) {
	o, err := o.check()
	if err != nil {
		return nil, err
	}
	n := &Node{
		o: o, dir: filepath.Join(o.Dir, "group-0"),
		ticks: make(chan struct{}, 1), clock: newQuorumClock(o.Now),
		identity: identity{life: randomHex(8)}, lifecycle: lifecycle{ready: make(chan struct{})},
	}
	n.inbox = newInbox(n)
	n.admission = make(chan struct{}, 1)
	n.verify.asking = make(chan struct{}, 1)
	n.ctx, n.cancel = context.WithCancel(context.Background())
	if err := n.open(); err != nil {
		n.cancel()
		return nil, errors.Join(n.withCure(err), n.closeFiles(false))
	}
	n.start()
	return n, nil
}

// open opens the files in the order that keeps a second process out: the state
// file's lock first.
func (n *Node) open() error {
	if err := endRestore(n.o.Dir); err != nil {
		return err
	}
	if err := os.MkdirAll(n.dir, 0o700); err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	if err := migrateDir(n.ctx, &n.o); err != nil {
		return err
	}
	so := n.o.Storage
	so.DiskLow = n.lacksRoomForTotals
	so.OnFatal = n.stopProcess
	if so.Logger == nil {
		so.Logger = n.o.Logger
	}
	if so.Stagger == 0 && so.FlushEvery >= 0 {
		// Members that flush at once take the disk and the cores from each other.
		every := so.FlushEvery
		setDefault(&every, 5*time.Second)
		so.Stagger = time.Duration(crc32.ChecksumIEEE([]byte(n.o.Address))) % every
	}
	var err error
	if n.db, err = storage.Open(filepath.Join(n.dir, "state.db"), so); err != nil {
		return fmt.Errorf("raftfsm: %w", err)
	}
	if n.o.opened != nil {
		n.o.opened(n.db)
	}
	state, _ := n.db.FlushedState()
	if err := checkIdentity(n.o.Dir, state); err != nil {
		return err
	}
	member, err := loadMember(n.o.Dir, n.o.ID)
	if err != nil {
		return err
	}
	n.ident, n.logEnds = member.Identity, member.LogEnds
	n.ident.Address = n.o.Address
	n.server = n.ident.ServerID()
	n.log = n.o.Logger.With("member", n.ident.ID)
	if n.logs, err = openLog(n.dir, n.stopProcess); err != nil {
		return err
	}
	// The directory of the group is a new name in it, the first time. openLog has
	// synced the names within.
	if err := fileops.SyncDir(n.o.Dir); err != nil {
		return err
	}
	n.logs.writing = n.o.writing
	if err := n.checkLog(state); err != nil {
		return err
	}
	if state.Index > 0 {
		if err := n.logs.installed(state.Index, state.Term); err != nil {
			return fmt.Errorf("raftfsm: %w", err)
		}
	}
	n.logs.AdvanceCommitted(state.Index)
	n.logs.member = n
	n.logs.mayEnd.Store(len(n.logEnds) > 0)
	if n.snaps, err = newSnapshotStore(n.dir, n.db); err != nil {
		return err
	}
	n.orders.begin()
	n.fsm = &fsm{
		db: n.db, logs: n.logs, fatal: n.stopProcess, moved: n.applied, orders: &n.orders, verify: n.beginVerification,
		installed: func() { n.tally.installs.Add(1); n.orders.begin() }, replacing: n.logMayEnd, forgotten: n.forgotten, moving: make(chan struct{}, 1),
	}
	n.snaps.raise, n.snaps.move, n.snaps.migrate = n.fsm.raise, n.askTick, n.migrateSnapshot
	return n.openRaft()
}

func (n *Node) openRaft() error {
	trans, err := n.newTransport()
	if err != nil {
		return err
	}
	preVote, ok := trans.(raft.WithPreVote)
	if !ok {
		return errors.Join(fmt.Errorf("raftfsm: transport: a %T knows no pre-vote", trans), closeTransport(trans))
	}
	n.trans = silentTransport{trans, preVote, n}
	machine := raft.FSM(n.fsm)
	if n.o.machine != nil {
		machine = n.o.machine(machine)
	}
	config := n.raftConfig()
	n.quiet = &quietTransport{silentTransport: n.trans, every: config.HeartbeatTimeout / 4, peers: make(map[raft.ServerID]*told)}
	if err := n.replay(machine); err != nil {
		return errors.Join(err, closeTransport(n.trans))
	}
	n.terms.StableStore = singleVoteStore{n.logs}
	n.raft, err = raft.NewRaft(config, machine, n.logs, &n.terms, n.snaps, n.quiet)
	if err != nil {
		return errors.Join(fmt.Errorf("raftfsm: start raft: %w", err), closeTransport(n.trans))
	}
	n.up.Store(true)
	n.logs.raftRuns.Store(true)
	n.inbox.start(trans.Consumer())
	return nil
}

// replay applies what the log holds and is known to be committed. Raft would wait for
// a leader to say so, and then give it to the state again, which skips it. This member
// has to know before it talks to anybody, to tell whether they have forgotten it.
func (n *Node) replay(machine raft.FSM) error {
	applied, _ := n.db.Applied()
	for i := applied + 1; i <= n.logs.Committed(); i++ {
		var entry raft.Log
		if err := n.logs.GetLog(i, &entry); err != nil {
			return fmt.Errorf("raftfsm: replay entry %d: %w", i, err)
		}
		if entry.Type == raft.LogCommand || entry.Type == raft.LogConfiguration {
			machine.(raft.BatchingFSM).ApplyBatch([]*raft.Log{&entry})
		}
		if n.fsm.broken != nil {
			return n.fsm.broken
		}
	}
	return nil
}

func (n *Node) raftConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = n.server
	c.Logger = hclogslog.New(n.log, "raft")
	scale := func(d time.Duration) time.Duration { return time.Duration(float64(d) * n.o.TimeoutScale) }
	c.HeartbeatTimeout = scale(c.HeartbeatTimeout)
	c.ElectionTimeout = scale(c.ElectionTimeout)
	c.LeaderLeaseTimeout = c.HeartbeatTimeout // reads do not rely on it, see confirmLeader
	c.CommitTimeout = time.Second             // quietTransport is faster
	c.BatchApplyCh = true
	// The state file is opened where it ended; Raft only learns its index.
	c.NoSnapshotRestoreOnStart = true
	// Snapshots are triggered by size, in truncate.go, which also sets how much
	// of the log stays. Raft's own trigger counts entries only.
	c.SnapshotThreshold = 1 << 62
	c.SnapshotInterval = time.Hour
	c.TrailingLogs = n.o.TrailingLogs
	// A removed leader becomes a follower without a vote. The process stays up
	// and says so, instead of answering nothing.
	c.ShutdownOnRemove = false
	c.NoLegacyTelemetry = true
	return c
}

// start begins the background loops.
func (n *Node) start() {
	n.prop = newProposer(n.raft, n.log, n.entryClock, n.initialCluster)
	n.prop.ticks, n.prop.applied = n.ticks, n.entry
	n.prop.refuse = n.o.refuse
	n.loops.Go(func() { n.prop.run(n.ctx) })
	n.loops.Go(n.watch)
	n.loops.Go(n.lead)
	n.loops.Go(n.upgradeFormat)
	n.loops.Go(func() { n.every(heartbeatEvery, n.watchVerifications) })
	n.loops.Go(n.form)
	n.loops.Go(n.discoverAddresses)
	n.loops.Go(n.truncate)
	n.loops.Go(n.watchStanding)
}

// Ready is closed once the member is a voter of a cluster that has a leader and
// is initialised.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// WaitReady waits for Ready. Its error says what was missing.
func (n *Node) WaitReady(ctx context.Context) error {
	select {
	case <-n.ready:
		return nil
	case <-n.ctx.Done():
		return ErrClosed
	case <-ctx.Done():
		return fmt.Errorf("%w: %s: %w", ErrNoLeader, n.waitingFor(), ctx.Err())
	}
}

// Ingest commits batches and returns one outcome per batch, in order. Batches
// of concurrent calls share log entries. Only the leader accepts; others return
// a NotLeaderError. See ErrIndeterminate for what an error may leave behind, and
// CheckMetric and CheckSketch for a *FormatError.
//
// Sketches must have been validated: they are not decoded here.
func (n *Node) Ingest(ctx context.Context, batches []storage.Batch) ([]storage.Outcome, error) {
	if err := n.Admits(); err != nil || len(batches) == 0 {
		return nil, err
	}
	if err := n.checkBatchMetrics(batches); err != nil {
		return nil, err
	}
	if err := n.checkBatchSketches(batches); err != nil {
		return nil, err
	}
	return n.prop.submit(ctx, n.ctx.Done(), batches)
}

// IngestMarked commits values that count only if their marks are as they were, and
// returns one outcome for each: storage.Applied, Moved or TotalOverflow. Errors are those
// of Ingest, and a *FormatError while a member does not know of marks. After an
// ErrIndeterminate the same list may be sent again: what was counted is Moved then, if one
// of its marks has changed by it.
func (n *Node) IngestMarked(ctx context.Context, list []storage.Marked) ([]storage.Outcome, error) {
	if err := n.Admits(); err != nil || len(list) == 0 {
		return nil, err
	}
	if err := n.checkKind(codec.KindMarked); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(list, func(m storage.Marked) bool { return m.Format() >= storage.ClusterFormat2 }) {
		if err := n.CheckStreams(); err != nil {
			return nil, err
		}
	}
	if err := n.checkMarkedSketches(list); err != nil {
		return nil, err
	}
	cluster, _ := n.db.Cluster()
	return n.prop.submitMarked(ctx, n.ctx.Done(), list, cluster.Format)
}

// Admits returns the error with which Ingest would refuse any batch now, so that
// nobody checks what is refused anyway.
func (n *Node) Admits() error {
	full := n.members.diskFull()
	switch {
	case n.closing.Load():
		return ErrClosed
	case !n.leads() || !n.isInitialised():
		return n.notLeader()
	case full != nil:
		return full
	case n.members.clockSkewed():
		return ErrClockSkew
	case n.db.Overloaded():
		return ErrOverloaded
	}
	return nil
}

func (n *Node) isInitialised() bool {
	_, ok := n.db.Cluster()
	return ok
}

// Store is the state, for tests and for verification.
func (n *Node) Store() *storage.DB { return n.db }

// Now is the wall clock of this member.
func (n *Node) Now() time.Time { return n.o.Now() }

// ClockMs is the log clock of the local state, unix milliseconds.
func (n *Node) ClockMs() int64 { return n.db.ClockMs() }
