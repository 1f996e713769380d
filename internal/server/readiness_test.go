package server

import (
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/server/auth"
)

// A load balancer must not send requests to a member that would delay or reject them.
func TestCheckReady_NeedsTokensAndNoShutdown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		running, _ := startSingleMember(t)
		<-running.auth.SyncDone()
		f := func(desc string, s *Server, requireLeader, wantReady bool) {
			t.Helper()
			if err := s.checkReady(t.Context(), requireLeader); (err == nil) != wantReady {
				t.Errorf("%s: checkReady(requireLeader: %v) = %v, want ready: %v", desc, requireLeader, err, wantReady)
			}
		}
		f("synced", running, true, true)

		s := &Server{raftNode: running.raftNode, auth: auth.New(auth.Config{})}
		f("not synced", s, true, false)
		f("not synced", s, false, true)

		s.shuttingDown.Store(true)
		f("shutting down", s, false, false)
	})
}
