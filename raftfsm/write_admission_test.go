package raftfsm

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
)

// Raft itself rejects only a follower's proposal. A leader with a suspended state machine would commit
// the entry, but could not report its outcome.
func TestPropose_OnlyOnAWorkingLeader(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		f := func(desc string, n *Node, want error) {
			t.Helper()
			if err := n.Admits(); !errors.Is(err, want) {
				t.Errorf("%s: Admits = %v, want %v", desc, err, want)
			}
			if err := n.checkCanPropose(codec.KindTick); !errors.Is(err, want) {
				t.Errorf("%s: checkCanPropose = %v, want %v", desc, err, want)
			}

			synctest.Wait()
			before := n.raft.LastIndex()
			err := n.commitCommand(t.Context(), codec.KindTick, codec.EncodeTick)
			if isWritten := n.raft.LastIndex() > before; !errors.Is(err, want) || isWritten != (want == nil) {
				t.Errorf("%s: commitCommand = %v, with a log entry: %v, want %v", desc, err, isWritten, want)
			}
		}

		leader := c.leader()
		n := leader.running()
		f("leader", n, nil)
		f("follower", c.followers()[0].running(), NotLeaderError{Leader: leader.addr})

		n.fsm.suspend()
		f("suspended leader", n, NotLeaderError{})
		n.fsm.resume(t.Context())
		f("resumed leader", n, nil)

		leader.stop()
		f("stopped leader", n, ErrClosed)
	})
}
