package datadir

import (
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestMemberFile_SavesLaterEpochs(t *testing.T) {
	dir := newMember(t, 5)
	f, err := OpenMemberFile(dir, "a", storage.FlushedState{})
	must(t, err)

	want := []LaterEpoch{{History: "later", Member: "b", Address: "b:1"}}
	must(t, f.SetLaterEpochs(want))
	if got, err := readMemberFile(dir); !slices.Equal(got.LaterEpochs, want) || err != nil {
		t.Errorf("the file has the epochs %v (%v), want %v", got.LaterEpochs, err, want)
	}
}

func TestRestore_FollowsAnEpochFromAClockThatWasAhead(t *testing.T) {
	const ahead = "99990101T000000Z-00000000"
	dir := newMember(t, 5)
	m, err := readMemberFile(dir)
	must(t, err)
	m.History = ahead
	must(t, m.save(dir))

	f := func(file, into string, o RestoreOptions) {
		t.Helper()
		_, err := Restore(t.Context(), file, into, o)
		must(t, err)
		if got, err := ReadIdentity(into); got.History <= ahead || err != nil {
			t.Errorf("the restore has the epoch %q (%v), want one after %q", got.History, err, ahead)
		}
	}
	f(StatePath(dir), testenv.MemoryDir(t), RestoreOptions{AcceptDamage: true})
	f(writeBackup(t, 7), dir, RestoreOptions{Force: true})
}
