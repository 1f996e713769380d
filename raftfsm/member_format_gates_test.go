package raftfsm

import (
	"encoding/hex"
	"errors"
	"testing"
	"testing/synctest"
)

// An old member that becomes the leader could not continue the stream.
func TestCheckCheckpoint_EvidenceNeedsEveryMemberToReadIt(t *testing.T) {
	withEvidence, err := hex.DecodeString("4108" + "0000000000000001" + "02" + "20" +
		"1f" + "03" + "040506" + "0b0000010007" + "020801" + "000000000000000a" + "0b0000010007" + "0000000b" + "120201")
	if err != nil {
		t.Fatal(err)
	}

	bubble(t, func(t *testing.T) {
		old := startOldCluster(t, beforePacking).leader().running()
		if err := old.CheckCheckpoint(withEvidence); !errors.As(err, new(*FormatError)) {
			t.Errorf("CheckCheckpoint in an old cluster = %v, want a FormatError", err)
		}

		current := startInmemCluster(t, 1, nil).leader().running()
		if err := current.CheckCheckpoint(withEvidence); err != nil {
			t.Errorf("CheckCheckpoint in a current cluster = %v, want nil", err)
		}
	})
}

// The leader polls again, because an old member may have joined since it decided to raise the format.
func TestRaiseClusterFormat_WritesNothingWhileAMemberIsOld(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startOldCluster(t, beforePacking)
		n := c.leader().running()
		synctest.Wait()
		before := n.raft.LastIndex()

		if err := n.raiseClusterFormat(); err != nil || n.raft.LastIndex() != before {
			t.Errorf("raiseClusterFormat = %v with %d new entries, want nil and none", err, n.raft.LastIndex()-before)
		}
	})
}
