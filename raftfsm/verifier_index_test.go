package raftfsm

import (
	"testing"
	"testing/synctest"
)

// Hashes of different indexes would differ between healthy members.
func TestVerifier_HashesOnlyTheStateOfItsEntry(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.leader().running()
		synctest.Wait()
		applied := appliedIndex(n.db)

		for _, index := range []uint64{applied - 1, applied} {
			n.verifier.beginVerification(VerificationID{byte(index)}, index)
			synctest.Wait()

			_, got, _ := n.verifier.latestResult()
			if wantFailed := index != applied; (got.Phase == PhaseFailed) != wantFailed {
				t.Errorf("verification of index %d at index %d = %+v, want a failure: %v", index, applied, got, wantFailed)
			}
		}
	})
}
