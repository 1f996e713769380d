package raftshim

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// The faster follower confirms the first call, and then hangs. The slower one is still busy with its first probe when
// the second call begins. Only its response to a new probe may decide that call.
func TestConfirmLeader_ProbesAPeerThatBecomesReadyDuringTheCall(t *testing.T) {
	for name, isStillLeader := range map[string]bool{"accepted": true, "deposed": false} {
		t.Run(name, func(t *testing.T) {
			withFake(t, raft.Leader, func(t *testing.T, f *fake, shim *Transport) {
				var fastProbes, slowProbes atomic.Int64
				f.respond = func(id raft.ServerID, _ *request) (bool, error) {
					if id == "slow" {
						time.Sleep(10 * time.Millisecond)
						return slowProbes.Add(1) == 1 || isStillLeader, nil
					}
					if fastProbes.Add(1) > 1 {
						time.Sleep(time.Minute)
					}
					return true, nil
				}
				others := []raft.Server{{ID: "fast"}, {ID: "slow"}}

				if !shim.ConfirmLeader(term, others, time.Second) {
					t.Error("the first ConfirmLeader = false, want true")
				}
				if got := shim.ConfirmLeader(term, others, time.Second); got != isStillLeader {
					t.Errorf("the second ConfirmLeader = %v, want %v", got, isStillLeader)
				}

				f.goroutines.Wait()
				if got := slowProbes.Load(); got != 2 {
					t.Errorf("the slow peer got %d probes, want one for each call", got)
				}
			})
		})
	}
}
