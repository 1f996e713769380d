package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The backup is at index 100 and at the time 1000. A token is printed with the first bytes of its secrets.
func TestChooseTokens_RevivesNoneAndOpensNothing(t *testing.T) {
	token := func(name string, createdMs int64, secrets ...byte) storage.Token {
		token := storage.Token{Name: name, CreatedMs: createdMs}
		for _, b := range secrets {
			token.Secrets = append(token.Secrets, storage.Secret{Hash: [32]byte{b}})
		}
		return token
	}
	member := func(index uint64, clockMs int64, tokens ...storage.Token) *memberTokens {
		return &memberTokens{clusterID: "ours", flushed: &tokenState{tokens, index, clockMs}}
	}
	logging := func(m *memberTokens, index uint64, change storage.Token) *memberTokens {
		m.last = storage.Entry{Index: index, Token: &change}
		m.changes = append(m.changes, m.last)
		return m
	}
	f := func(name string, backup []storage.Token, replaced *memberTokens, want string) {
		t.Helper()
		tokens, _ := chooseTokens(tokenState{backup, 100, 1000}, "ours", replaced)
		var got []string
		for _, token := range tokens {
			got = append(got, fmt.Sprint(token.Name, token.Secrets[len(token.Secrets)-1].Hash[0]))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: tokens %q, want %q", name, got, want)
		}
	}

	admin, ci := token("admin", 10, 1), token("ci", 20, 1)
	both := []storage.Token{admin, ci}
	f("empty directory", both, &memberTokens{}, "admin1 ci1")
	f("revoked", both, member(200, 2000, admin), "admin1")
	f("revoked in the log", both, logging(member(90, 900, admin, ci), 101, token("ci", 0)), "admin1")
	f("rotated and created", both, member(200, 2000, token("admin", 10, 1, 2), ci, token("new", 1500, 1)), "admin2 ci1 new1")
	f("secured later", nil, member(200, 2000, token("admin", 1500, 1)), "admin1")
	f("opened later", both, member(200, 2000), "")
	f("unreadable state file", both, logging(&memberTokens{clusterID: "ours"}, 101, token("ci", 0)), "admin1")
	f("unreadable state file of an unknown cluster", both, logging(&memberTokens{}, 101, token("ci", 0)), "admin1")
	f("unreadable state file of another cluster", both, logging(&memberTokens{clusterID: "theirs"}, 101, token("ci", 0)), "admin1 ci1")
	f("the same, and an open backup", nil, logging(&memberTokens{clusterID: "theirs"}, 5, token("other", 5, 1)), "other1")

	restored := logging(&memberTokens{clusterID: "ours"}, 55, token("ci", 0))
	restored.changes[0].ClockMs = 2000
	f("unreadable state file, after the restore of an earlier backup", both, restored, "admin1")

	f("a lagging member has missed a revocation", both[:1], member(50, 500, admin, ci), "admin1")
	f("a lagging member has missed a creation", both, member(5, 15, admin), "admin1 ci1")
	f("a lagging member has missed a rotation", []storage.Token{token("admin", 10, 1, 2)}, member(50, 500, admin), "admin2")
	f("restored from an earlier backup", both, member(50, 2000, token("admin", 10, 1, 2), token("new", 1500, 1)), "admin2 new1")

	open := member(200, 2000)
	open.epoch = newEpoch("")
	f("restored from an open backup", both, open, "admin1 ci1")

	stranger := member(200, 2000, token("other", 1500, 1))
	stranger.clusterID = "theirs"
	f("another cluster", both, stranger, "admin1 ci1")
	f("another cluster, and an open backup", nil, stranger, "other1")
}

// Without a state file, the cluster's ID is in the log, or else in member.json before the log is truncated.
func TestReadMemberTokens_KnowsTheClusterWithoutAStateFile(t *testing.T) {
	dir, cluster := testenv.MemoryDir(t), storage.Cluster{ID: "c", Precision: 7, Tiers: window.ForeverTiers()}
	file, err := OpenMemberFile(dir, "a", storage.FlushedState{})
	must(t, err, os.MkdirAll(GroupDir(dir), 0o700))
	log, err := raftlog.Open(GroupDir(dir), raftlog.Options{})
	must(t, err)
	must(t, log.StoreLogs([]*raft.Log{{Index: 1, Term: 1, Type: raft.LogCommand, Data: codec.EncodeInit(1, cluster)}}), log.Close())

	if m, err := readMemberTokens(GroupDir(dir), file.Identity()); err != nil || m.clusterID != "c" {
		t.Errorf("readMemberTokens finds the cluster %q, %v; want c", m.clusterID, err)
	}

	must(t, file.SetLogBase(storage.FlushedState{Index: 1, Cluster: cluster}))
	if ident, err := ReadIdentity(dir); err != nil || ident.ClusterID != "c" {
		t.Errorf("after SetLogBase, ReadIdentity = %+v, %v; want the cluster c", ident, err)
	}
}

// An interrupted restore has moved the member's files away, and its repetition must still find their tokens.
func TestRestore_KeepsTokensAfterAnInterruption(t *testing.T) {
	dir := newMember(t, 5)
	err := errors.Join(
		storage.SetTokens(StatePath(dir), []storage.Token{{Name: "admin", Role: "admin", Secrets: make([]storage.Secret, 1)}}),
		os.Rename(GroupDir(dir), filepath.Join(dir, replacedDirName)),
		os.Mkdir(filepath.Join(dir, stagingDirName), 0o700),
	)
	if err != nil {
		t.Fatal(err)
	}

	if _, err := Restore(t.Context(), writeBackup(t, 5), dir, RestoreOptions{}); err != nil {
		t.Fatal(err)
	}
	if _, tokens, err := storage.ReadState(StatePath(dir)); err != nil || len(tokens) != 1 {
		t.Errorf("tokens of the restored member: %v, %v; want admin", tokens, err)
	}
}
