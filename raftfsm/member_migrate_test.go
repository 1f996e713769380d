package raftfsm

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/storage"
)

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
