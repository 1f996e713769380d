package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestIdentity_IsKept(t *testing.T) {
	dir := testenv.MemoryDir(t)
	first, err := loadOrCreateMemberFile(dir, "")
	if err != nil || !roster.ValidID(first.ID) || !roster.ValidUUID(first.UUID) {
		t.Fatalf("loadMember = %+v, %v", first, err)
	}
	for _, id := range []string{"", first.ID} {
		if again, err := loadOrCreateMemberFile(dir, id); err != nil || again.Identity != first.Identity {
			t.Errorf("loadMember(%q) again = %+v, %v, want %+v", id, again, err, first)
		}
	}
	if _, err := loadOrCreateMemberFile(dir, "other"); err == nil || !strings.Contains(err.Error(), first.ID) {
		t.Errorf("loadMember under another id = %v, want a refusal that names %s", err, first.ID)
	}
	if names, _ := filepath.Glob(filepath.Join(dir, identityFile+".*")); len(names) != 0 {
		t.Errorf("leftover files: %v", names)
	}
}

func TestIdentity_DamagedIsRejected(t *testing.T) {
	for _, text := range []string{"", "{", `{"id":"","uuid":"00"}`, `{"id":"a b","uuid":"000102030405060708090a0b0c0d0e0f"}`, `{"id":"a"}`} {
		dir := testenv.MemoryDir(t)
		if err := os.WriteFile(filepath.Join(dir, identityFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := loadOrCreateMemberFile(dir, ""); err == nil {
			t.Errorf("identity %q was read as %+v", text, got)
		}
	}
}

func TestVolumeSize_OfADirectoryThatDoesNotExistYet(t *testing.T) {
	if free, _ := fileops.DiskSpace("."); free < 0 {
		t.Skip("this system does not report disk space")
	}
	for _, dir := range []string{filepath.Join(testenv.MemoryDir(t), "a", "b"), "missing/relative/"} {
		if got := VolumeSizeBytes(dir); got <= 0 {
			t.Errorf("volumeSize(%q) = %d, want the size of its parent's volume", dir, got)
		}
	}
}

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// A log may end before the state file only between a snapshot install and the next append.
func TestMemberFile_ShortLogNeedsARecord(t *testing.T) {
	dir, log := testenv.MemoryDir(t), raft.NewInmemStore()
	old, installed := storage.FlushedState{}, storage.FlushedState{Index: 9, Term: 2}
	f, err := OpenMemberFile(dir, "a", old)
	must(t, err)
	must(t, f.BindToCluster("c", ""), log.SetUint64(raftlog.CurrentTermKey, 2))
	check := func(desc string, state storage.FlushedState, want error) {
		t.Helper()
		stored, err := readMemberFile(dir)
		must(t, err)
		if _, err := checkDataDirConsistent(log, stored, state); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", desc, err, want)
		}
	}
	check("without an install", installed, ErrIncomplete)
	must(t, f.AllowShortLog(installed.Index, old))
	check("crash before the state is replaced", old, nil)
	check("crash after the state is replaced", installed, nil)
	must(t, f.ForbidShortLog())
	check("after an append", installed, ErrIncomplete)
}
