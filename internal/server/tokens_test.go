package server_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// A member that begins to lead has not applied yet what was acknowledged last. The second of
// two admins must not be revoked by a list that still has the first.
func TestToken_NewLeaderKnowsTheLastChange(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		first := newAuthClient(t, c.Addr(0), nil)
		admin := first.makeToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		c.WaitEqual()
		for i := range testenv.Rounds(9, 25) {
			leader := c.Leader()
			next := (leader + 1) % c.Len()
			from, to := newAuthClient(t, c.Addr(leader), nil).as(admin), newAuthClient(t, c.Addr(next), nil).as(admin)
			var handing sync.WaitGroup
			handing.Go(func() {
				if _, err := from.tracker().Transfer(t.Context(), connect.NewRequest(&dmtv1.TransferRequest{Id: c.Server(next).Node().ID()})); err != nil {
					t.Error(err)
				}
			})
			name := fmt.Sprint("t", i)
			from.makeToken(t, &dmtv1.Token{Name: name, Role: "read"})
			for range 10 {
				res, err := to.tracker().Tokens(t.Context(), connect.NewRequest(&dmtv1.TokensRequest{}))
				if err != nil {
					t.Errorf("round %d: %v", i, err)
					break
				}
				if !slices.ContainsFunc(res.Msg.GetTokens(), func(t *dmtv1.Token) bool { return t.GetName() == name }) {
					t.Errorf("round %d: the token that was made before is not listed", i)
					break
				}
			}
			handing.Wait()
		}
	})
}

func TestToken_FirstEndsStreamsWithoutOne(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		nobody := newAuthClient(t, c.Addr(0), nil)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		stream, err := nobody.tracker().Watch(ctx, connect.NewRequest(&dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: "m"}}))
		if err != nil {
			t.Fatal(err)
		}
		nobody.makeToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		for stream.Receive() {
		}
		if connect.CodeOf(stream.Err()) != connect.CodeUnauthenticated {
			t.Errorf("the watch ended with %v", stream.Err())
		}
	})
}

// A member that joins knows of no tokens yet, and passes on what it is asked to the leader.
func TestToken_JoiningMemberLetsNobodyIn(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		newAuthClient(t, c.Addr(0), nil).makeToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		srv, err := startServer(t, server.Options{Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Join: []string{c.Addr(0)}}})
		if err != nil {
			t.Fatal(err)
		}
		defer srv.Kill()
		nobody, hash := newAuthClient(t, srv.Addr(), nil).tracker(), make([]byte, 32)
		for deadline := time.Now().Add(20 * time.Second); ; hash[0]++ {
			token := &dmtv1.Token{Name: fmt.Sprint("t", hash[0]), Role: "admin"}
			_, err := nobody.SetToken(t.Context(), connect.NewRequest(&dmtv1.SetTokenRequest{Token: token, SecretSha256: hash}))
			if err == nil {
				t.Fatal("nobody has made the token of an admin")
			}
			if len(srv.Node().Store().Tokens()) > 0 {
				return
			}
			if time.Now().After(deadline) {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
		}
	})
}

func TestToken_ConcurrentChanges(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		anonymous := newAuthClient(t, c.Addr(c.Leader()), nil)
		admin := anonymous.as(anonymous.makeToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		var changes sync.WaitGroup
		for i := range 4 {
			changes.Go(func() { admin.makeToken(t, &dmtv1.Token{Name: fmt.Sprint("t", i), Role: "read"}) })
		}
		changes.Wait()
		if got := len(c.Server(c.Leader()).Node().Store().Tokens()); got != 5 {
			t.Errorf("%d tokens, want 5", got)
		}
	})
}
