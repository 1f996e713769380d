package server_test

import (
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// One request removes the leader, whichever member receives it, although the leadership changes meanwhile.
func TestRemove_LeaderOfTwoThroughEitherMember(t *testing.T) {
	t.Parallel()
	for _, receiver := range []string{"leader", "follower"} {
		inBubble(t, func(t *testing.T) {
			cluster := startCluster(t, 2)
			leader, follower := cluster.Leader(), cluster.Follower()
			addr := cluster.Addr(leader)
			if receiver == "follower" {
				addr = cluster.Addr(follower)
			}

			req := &dmtv1.RemoveRequest{Id: cluster.Server(leader).Node().ID()}
			if _, err := dial(t, addr).tracker().Remove(t.Context(), req); err != nil {
				t.Fatalf("Remove through the %s: %v", receiver, err)
			}
			if n := cluster.Server(follower).Node(); !n.IsLeader() || len(n.Members()) != 1 {
				t.Errorf("after Remove through the %s, the other member lists %+v, want only itself as the leader", receiver, n.Members())
			}
		})
	}
}
