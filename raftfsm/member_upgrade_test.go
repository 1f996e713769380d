package raftfsm

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Raft finds these methods by type assertion, and would run without them.
var (
	_ raft.WithPreVote = snapshotGate{}
	_ raft.WithClose   = snapshotGate{}
)

// beforePacking makes a member report the last format of the unpacked layout.
func beforePacking(o *Options) {
	secondRelease(o)
	o.reportedFormats[clusterFormatKey], o.Version = uint32(storage.ClusterFormat4), "0.4"
}

// warnings collects the log messages of level warning and above.
type warnings struct {
	mu   sync.Mutex
	text strings.Builder
}

func (w *warnings) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.Write(p)
}

func (w *warnings) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.String()
}

// watchedPeers counts heartbeat requests, and fails them while mute is set.
type watchedPeers struct {
	Peers
	calls *atomic.Int64
	mute  *atomic.Bool
}

func (p watchedPeers) Heartbeat(ctx context.Context, addr string) (Heartbeat, error) {
	p.calls.Add(1)
	if p.mute.Load() {
		return Heartbeat{}, errors.New("no response")
	}
	return p.Peers.Heartbeat(ctx, addr)
}

// mixedCluster has two upgraded members and a stopped old one, which has the first of
// five batches. The others have truncated their logs.
type mixedCluster struct {
	*testCluster
	old   *testMember
	log   warnings // log output of the upgraded members
	calls atomic.Int64
	mute  atomic.Bool
}

func startMixedCluster(t *testing.T, release func(*Options), tune ...func(*Options)) *mixedCluster {
	c := &mixedCluster{testCluster: newCluster(t, 3, func(o *Options) {
		oneTrailing(o)
		for _, f := range tune {
			f(o)
		}
	})}
	for _, m := range c.members {
		m.start(release)
	}
	c.ready()
	c.old = c.members[2]
	for _, m := range c.members[:2] {
		m.restartAs(c.watch)
	}
	c.ingestMany(1, 1, 1, "n", 1)
	c.awaitCounts(map[string]uint64{"n": 1})
	c.old.stop()
	c.ingestMany(1, 2, 5, "n", 1)
	time.Sleep(time.Second)
	for _, m := range c.members[:2] {
		snapshot(t, m)
	}
	return c
}

// watch makes an upgraded member record its warnings and heartbeat requests.
func (c *mixedCluster) watch(o *Options) {
	o.Logger = slog.New(slog.NewTextHandler(&c.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	o.Peers = watchedPeers{o.Peers, &c.calls, &c.mute}
}

// wantIdle checks that a minute passes without snapshots, warnings or many requests.
func (c *mixedCluster) wantIdle(waiting *testMember) {
	c.t.Helper()
	leader := c.leader().running()
	opened, logged, calls := leader.snapshots.SentCount(), c.log.String(), c.calls.Load()
	time.Sleep(time.Minute)
	if got := leader.snapshots.SentCount() - opened; got > 0 {
		c.t.Errorf("the leader opened %d more snapshots, want none", got)
	}
	if got := strings.TrimPrefix(c.log.String(), logged); got != "" {
		c.t.Errorf("more warnings, want none:\n%s", got)
	}
	// Two members poll up to three others twice a second, and the leader a little more often.
	if got := c.calls.Load() - calls; got > 1100 {
		c.t.Errorf("%d heartbeat requests in a minute, want at most 1100", got)
	}
	if got := waiting.running().Stats().Installs; got > 0 {
		c.t.Errorf("the old member installed %d snapshots, want none", got)
	}
}

func TestWithhold_OldMemberGetsItsSnapshotOnceUpgraded(t *testing.T) {
	testenv.Long(t)
	for name, release := range map[string]func(*Options){"format 0": firstRelease, "format 4": beforePacking} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startMixedCluster(t, release)
				c.old.start(release)
				c.awaitVoter(c.old, "old_member, needs_upgrade c", 0, true)
				c.wantIdle(c.old)
				c.awaitVoter(c.old, "old_member, needs_upgrade c", 0, true)
				if got := strings.Count(c.log.String(), "too old to read"); got != 1 {
					t.Errorf("%d warnings about the old member, want 1:\n%s", got, &c.log)
				}
				if got, want := countsByNode(t, c.old.running().db), map[string]uint64{"*": 1, "n": 1}; !maps.Equal(got, want) {
					t.Errorf("the old member holds %v, want %v", got, want)
				}
				if got := c.old.running().Status().LeaderID; got != c.leader().id {
					t.Errorf("the old member follows %q, want %q", got, c.leader().id)
				}
				c.ingestMany(1, 6, 6, "n", 1)

				began := time.Now()
				c.old.restartAs()
				c.awaitCounts(map[string]uint64{"n": 6})
				if took := time.Since(began); took > 3*time.Second {
					t.Errorf("the upgraded member caught up after %v, want no back-off", took)
				}
				c.wantFormat(storage.LatestClusterFormat())
				c.awaitVoter(c.old, "", 1, true)
			})
		})
	}
}

func TestWithhold_OldMemberIsNoUsableVoter(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		var disks testDisks
		c := startMixedCluster(t, beforePacking, disks.tune)
		c.old.start(beforePacking)
		for range 2 { // the next leader detects the old member again
			c.awaitVoter(c.old, "old_member, needs_upgrade c", 0, true)
			leader, began := c.leader(), time.Now()
			if err := leader.running().Transfer(t.Context(), c.old.id); !errors.Is(err, ErrQuorum) || !strings.Contains(err.Error(), "upgrade it first") {
				t.Errorf("Transfer to the old member = %v, want ErrQuorum and the reason", err)
			}
			if err := leader.running().Transfer(t.Context(), ""); err != nil || c.leader() == leader || time.Since(began) > time.Second {
				t.Fatalf("Transfer to any member = %v after %v, leader %s", err, time.Since(began), c.leader().id)
			}
		}
		c.awaitVoter(c.old, "old_member, needs_upgrade c", 0, true)
		leader, other := c.leader().running(), c.followers()[0]
		if err := leader.Remove(t.Context(), other.id); !errors.Is(err, ErrQuorum) {
			t.Errorf("Remove of the other upgraded member = %v, want ErrQuorum", err)
		}
		disks.set(0, other)
		if err := leader.Admits(); !errors.Is(err, ErrDiskFull) {
			t.Errorf("Admits while the other upgraded member is short of disk = %v, want ErrDiskFull", err)
		}
		disks.set(1<<40, other)
		if err := leader.Remove(t.Context(), c.old.id); err != nil {
			t.Fatalf("Remove of the old member: %v", err)
		}
		c.old.stop()
		c.wantFormat(storage.LatestClusterFormat())
	})
}

func TestWithhold_UnknownFormatGetsNoSnapshot(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startMixedCluster(t, beforePacking)
		c.mute.Store(true)
		c.old.start()
		time.Sleep(15 * time.Second)
		c.wantIdle(c.old)
		if got := alarmSummary(c.leader()); strings.Contains(got, alarmNeedsUpgrade) {
			t.Errorf("alarms %q for a member of unknown format, want no needs_upgrade", got)
		}

		// The leader does not know why this member is lagging, so it attempts the transfer.
		leader, began := c.leader().running(), time.Now()
		if err := leader.Transfer(t.Context(), c.old.id); err == nil || time.Since(began) > 2*time.Second {
			t.Errorf("Transfer = %v after %v, want an error within 2s", err, time.Since(began))
		}
		c.ingestMany(1, 6, 6, "n", 1)
		c.mute.Store(false)
		c.awaitCounts(map[string]uint64{"n": 6})
	})
}

func TestWithhold_OldNewcomerWaitsWithoutAVote(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		c := startMixedCluster(t, beforePacking)
		newcomer := c.add("d")
		newcomer.start(joins(c.leader()), beforePacking)
		c.awaitVoter(newcomer, "old_member, unreachable c, needs_upgrade d", 0, true)

		// An upgraded member gets its snapshot although the format is not enabled.
		c.old.start()
		c.awaitVoter(newcomer, "old_member, needs_upgrade d", 1, true)
		time.Sleep(2 * time.Second)
		c.wantIdle(newcomer)
		if got := newcomer.running().Status().WaitingFor; !strings.Contains(got, `(version "0.4"): update it first`) {
			t.Errorf("the newcomer is %s, want the request to update it", got)
		}
		if got := c.old.running(); got.Stats().Installs != 1 || got.FormatEnabled(snapshotFormat) {
			t.Errorf("%d installs at format %d, want 1 at format 4", got.Stats().Installs, got.Status().ClusterFormat)
		}

		newcomer.restartAs(joins(c.leader()))
		c.ready()
		c.awaitCounts(map[string]uint64{"n": 5})
		c.wantFormat(storage.LatestClusterFormat())
	})
}

func TestWithhold_LogIsNotHeldForTheOldMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startMixedCluster(t, beforePacking, func(o *Options) { o.SnapshotEntries, o.SnapshotInterval = 10, time.Second })
		c.old.start(beforePacking)
		c.ingestMany(1, 6, 40, "n", 1)
		time.Sleep(3 * time.Second)
		for _, m := range c.members[:2] {
			if s := m.running().Status(); len(s.LogHolds) > 0 || s.LogEntries > 12 {
				t.Errorf("member %s has %d entries and holds %v, want at most 12 and none", m.id, s.LogEntries, s.LogHolds)
			}
		}
	})
}

// releasedSample returns a directory with the "member" and the "backup.db" written by version
// 0.2.0.
func releasedSample(t *testing.T) string {
	return testenv.Unpack(t, "../client/testdata/released/0ed33a2.tar.gz")
}

func TestMigrate_SkippedIfRejectedOrCancelled(t *testing.T) {
	dir := filepath.Join(releasedSample(t), "member")
	o := Options{Dir: dir, ID: "other", Address: "127.0.0.1:1"}
	if _, err := Open(o); err == nil || !strings.Contains(err.Error(), `belongs to member "m1"`) || !NeedsMigration(dir) {
		t.Fatalf("Open with another id = %v, unmigrated %t, want a refusal and true", err, NeedsMigration(dir))
	}
	o.ID = "m1"
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Migrate(ctx, o); !errors.Is(err, context.Canceled) || !NeedsMigration(dir) {
		t.Fatalf("cancelled Migrate = %v, unmigrated %t, want context.Canceled and true", err, NeedsMigration(dir))
	}
	leftovers := []string{"state.db.migrate", "state.db.123.migrate", "install-9-1.tmp", "install-9-1.tmp.migrate"}
	for _, name := range leftovers {
		if err := os.WriteFile(filepath.Join(dir, "group-0", name), []byte("torn"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := Migrate(t.Context(), o); err != nil || NeedsMigration(dir) {
		t.Fatalf("Migrate = %v, unmigrated %t, want nil and false", err, NeedsMigration(dir))
	}
	for _, name := range leftovers {
		if _, err := os.Lstat(filepath.Join(dir, "group-0", name)); err == nil {
			t.Errorf("%s was not removed", name)
		}
	}
}

// receiveOldSnapshot sends a member a state file of version 0.2.0 as a snapshot, as Raft would.
func receiveOldSnapshot(t *testing.T, n *Node) (sizeBytes int64, err error) {
	t.Helper()
	path := filepath.Join(releasedSample(t), "backup.db")
	state, verifyErr := storage.VerifyFile(path)
	data, readErr := os.ReadFile(path)
	sink, createErr := n.snapshots.Create(1, state.Index, state.Term, n.raft.GetConfiguration().Configuration(), 1, nil)
	if err := errors.Join(verifyErr, readErr, createErr); err != nil {
		t.Fatal(err)
	}
	if _, err := sink.Write(data); err != nil {
		t.Fatal(err)
	}
	return int64(len(data)), sink.Close()
}

func receivedFiles(n *Node) []string {
	files, _ := filepath.Glob(filepath.Join(n.dir, datadir.ReceivedSnapshotPrefix+"*")) // the pattern is valid
	return files
}

func TestMigrate_ReceivedSnapshotIsConverted(t *testing.T) {
	var log warnings
	tune := func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) }
	inBubble(t, 1, tune, func(t *testing.T, c *testCluster) {
		m := c.members[0]
		if _, err := receiveOldSnapshot(t, m.running()); err != nil {
			t.Fatal(err)
		}
		files := receivedFiles(m.running())
		if len(files) != 1 || storage.MigrationBytes(files[0]) != 0 || !strings.Contains(log.String(), "migrated the state file") {
			t.Fatalf("received %v, want one converted file and a log message:\n%s", files, &log)
		}
		if err := os.WriteFile(files[0]+".migrate", nil, 0o600); err != nil {
			t.Fatal(err)
		}
		m.kill()
		if files := receivedFiles(m.start()); len(files) > 0 {
			t.Errorf("%v are left after a restart, want none", files)
		}
	})
}

func TestMigrate_SnapshotWithoutDiskSpace(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disks testDisks
		c := startInmemCluster(t, 3, func(o *Options) {
			disks.tune(o)
			o.MinFreeDisk = 1
		})
		m := c.followers()[0]
		const free = 1 << 20
		disks.set(free, m)
		c.awaitVoter(m, "", 1, true)
		size, err := receiveOldSnapshot(t, m.running())
		if files := receivedFiles(m.running()); !errors.Is(err, storage.ErrNoRoom) || len(files) > 0 {
			t.Fatalf("snapshot without room for its copy = %v and leaves %v, want ErrNoRoom and nothing", err, files)
		}
		disks.set(free+size, m)
		c.awaitVoter(m, "disk_full "+m.id, 0, true)

		// The next leader may send a snapshot that needs no copy.
		if err := c.leader().running().Transfer(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * healthCheckInterval)
		c.awaitVoter(m, "", 1, true)
	})
}
